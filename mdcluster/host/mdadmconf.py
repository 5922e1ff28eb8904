"""Parser for mdadm.conf(5). As in mdadm's config.c, three letters of a keyword are enough."""

import codecs
import os
import re
from collections.abc import Collection, Iterator, Mapping
from functools import cache
from glob import iglob
from pathlib import Path
from typing import Final, NamedTuple
from uuid import UUID

from mdcluster.errors import MdclusterError
from mdcluster.host.devnames import array_name_of
from mdcluster.host.files import read_bounded

FILES: Final = ("/etc/mdadm/mdadm.conf", "/etc/mdadm.conf")
FILE_BYTES_MAX: Final = 1 << 20
CONFIG_KEYWORDS: Final = ("none", "partitions", "containers")
_KEYWORDS: Final = ("mailaddr", "mailfrom", "program", "monitordelay", "array", "devices", "auto")
_AUTO_WORDS: Final = {
    **dict.fromkeys(("yes", "+all", "+1.x", "+1", "+1.2", "homehost"), True),
    **dict.fromkeys(("no", "-all", "-1.x"), False),
}
"""Whether a word of the AUTO line may admit an array with 1.2 metadata. The first one counts."""
_WORD: Final = re.compile(r"""(?:"[^"]*"|'[^']*'|[^\s"'])+""")
_QUOTED: Final = re.compile(r""""([^"]*)"|'([^']*)'""")


class ConfError(MdclusterError):
    """mdadm.conf is unreadable, too large or not a text file."""


class ArrayLine(NamedTuple):
    """One ARRAY line. `device`, `uuid` and `name` are verbatim, or "" if the line omits them."""

    device: str
    uuid: str
    name: str
    spares: int | None = None
    devices: tuple[str, ...] = ()

    def matches_device(self, device: str) -> bool:
        """Compare names like mdadm's devname_matches(): /dev/md0, /dev/md/0, md0 and 0 match."""
        return bool(self.device) and _short_name(self.device) == _short_name(device)


def _short_name(device: str) -> str:
    return re.sub(r"^md(?=[0-9])", "", array_name_of(device).removeprefix("/dev/"))


class MonitorConf(NamedTuple):
    mail: str = ""
    mail_from: str = ""
    program: str = ""
    delay_s: int = 0  # MONITORDELAY, the poll interval; 0 if unset
    spares: Mapping[str, int] = {}  # expected spare counts, by array name or UUID


def read_arrays(path: str | None) -> list[ArrayLine]:
    return parse_arrays(_read_config(path))


def parse_arrays(text: str) -> list[ArrayLine]:
    found = (
        _parse_array_line(words) for keyword, words in _keyword_lines(text) if keyword == "array"
    )
    return [line for line in found if line.device.lower() != "<ignore>"]


def may_assemble(uuid: UUID, set_name: str, members: Collection[str]) -> bool:
    """Return whether mdadm on this host could assemble this plain array without being told to.

    That happens from udev's rules and from `--assemble --scan` at boot. An ARRAY line for the array
    decides, and without one, the AUTO line (Incremental.c). `members` are the devices' paths.
    """
    lines = [*_keyword_lines(_read_config(None))]
    arrays = [_parse_array_line(words) for keyword, words in lines if keyword == "array"]
    own = [line for line in arrays if _identifies(line, uuid, set_name, members)]
    if any(line.device.lower() != "<ignore>" for line in own):
        return True
    if any(line.uuid and not line.devices for line in own):
        return False
    words = next((words for keyword, words in lines if keyword == "auto"), [])
    verdicts = (_AUTO_WORDS[x] for x in map(str.lower, words) if x in _AUTO_WORDS)
    return next(verdicts, True)


def _identifies(line: ArrayLine, uuid: UUID, set_name: str, members: Collection[str]) -> bool:
    """Return whether the array fits all that the line says of it (config.c, conf_match)."""
    if line.uuid and re.sub(r"[:. -]", "", line.uuid).lower() != uuid.hex:
        return False
    if line.name and line.name not in (set_name, set_name.rpartition(":")[2]):
        return False
    listed = {os.path.realpath(path) for pattern in line.devices for path in iglob(pattern)}
    return bool(line.uuid or line.name or listed.intersection(map(os.path.realpath, members)))


def load_monitor_conf(path: str | None) -> MonitorConf:
    """Read the `--monitor` settings from `path`, or from the default mdadm.conf if it is None."""
    return parse_monitor_conf(_read_config(path))


def device_patterns(path: str | None) -> list[str]:
    """Return the glob patterns and keywords (such as "partitions") of all DEVICE lines."""
    found = (words for keyword, words in _keyword_lines(_read_config(path)) if keyword == "devices")
    return [word if "/" in word else word.lower() for words in found for word in words]


def _read_config(path: str | None) -> str:
    if path in CONFIG_KEYWORDS:
        return ""
    if path:
        return _read_file_or_dir(path)
    file = next((file for file in FILES if os.access(file, os.R_OK)), FILES[0])
    return "\n".join(
        _read_file_or_dir(one) for one in (file, f"{file}.d") if os.access(one, os.R_OK)
    )


def parse_monitor_conf(text: str) -> MonitorConf:
    """Parse MAILADDR, PROGRAM and other `--monitor` settings. A keyword's first value wins."""
    found: dict[str, str] = {}
    spares: dict[str, int] = {}
    for keyword, words in _keyword_lines(text):
        if keyword == "array":
            spares |= _spare_counts(_parse_array_line(words))
        elif words:
            found.setdefault(keyword, " ".join(words) if keyword == "mailfrom" else words[0])
    return MonitorConf(
        found.get("mailaddr", ""),
        found.get("mailfrom", ""),
        found.get("program", ""),
        _parse_number(found.get("monitordelay", ""), 6) or 0,
        spares,
    )


def _read_file_or_dir(path: str) -> str:
    """Read a file, or a directory's *.conf files in name order (config.c, conf_file_or_dir)."""
    try:
        if os.path.isdir(path):
            names = sorted(name for name in os.listdir(path) if re.fullmatch(r"[^.].*\.conf", name))
            files = (os.path.join(path, name) for name in names)
            return "\n".join(_read_file_or_dir(file) for file in files if os.path.isfile(file))
        raw = (_read_pipe if Path(path).is_fifo() else read_bounded)(path, FILE_BYTES_MAX)
    except (OSError, ValueError) as error:
        why = error.strerror if isinstance(error, OSError) else str(error)
        raise ConfError(f"{path} cannot be read: {why}") from None
    if len(raw) > FILE_BYTES_MAX:
        raise ConfError(f"{path} is larger than {FILE_BYTES_MAX >> 20} MiB")
    utf16 = raw.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    text = raw.decode("utf-16" if utf16 else "utf-8-sig", "replace")
    if text.count("\0") > len(text) // 4:  # Tolerate a few NULs, which affect only their lines.
        raise ConfError(f"{path} contains NUL bytes (UTF-16, or not a text file); save it as UTF-8")
    return text.lstrip()  # An indented first line must not continue the previous file's last line.


_read_pipe = cache(read_bounded)
"""A cached reader, because a pipe such as `--config=<(...)` can be read only once."""


def _keyword_lines(text: str) -> Iterator[tuple[str, list[str]]]:
    """Yield (keyword, arguments) per known line. An indented line continues the previous line."""
    lines: list[list[str]] = []
    for line in text.splitlines():
        words: list[str] = []
        for word in _WORD.findall(line):
            if word.startswith("#"):
                break
            words.append(_QUOTED.sub(lambda quoted: quoted[1] or quoted[2] or "", word))
        if words and line[:1].isspace() and lines:
            lines[-1] += words
        elif words:
            lines.append(words)
    for first, *rest in lines:
        for keyword in _KEYWORDS:
            if len(first) >= 3 and keyword.startswith(first.lower()):
                yield keyword, rest
                break


def _parse_array_line(words: list[str]) -> ArrayLine:
    device, given = "", {}
    for word in words:
        key, equals, value = word.partition("=")
        if equals:
            given[key.lower()] = value
        elif not device:
            device = word
    spares = _parse_number(given.get("spares", ""), 4)
    devices = tuple(filter(None, given.get("devices", "").split(",")))
    return ArrayLine(device, given.get("uuid", ""), given.get("name", ""), spares, devices)


def _spare_counts(line: ArrayLine) -> dict[str, int]:
    if line.spares is None:
        return {}
    names = [array_name_of(line.device).rpartition("/")[2].lower()] if line.device else []
    hexes = "".join(c for c in line.uuid.lower() if c in "0123456789abcdef")
    if len(hexes) == 32:
        names.append("-".join((hexes[:8], hexes[8:12], hexes[12:16], hexes[16:20], hexes[20:])))
    return dict.fromkeys(names, line.spares)


def _parse_number(text: str, digits_max: int) -> int | None:
    return int(text) if text.isascii() and text.isdigit() and len(text) <= digits_max else None
