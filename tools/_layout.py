"""Layout of messages for people: wrapped text, and each recommended command on its own line.

Modules that load `re` are imported on demand, because it slows the start of every command.
"""

import os
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Final, TextIO

from mdcluster.core.model.cures import Cure

if TYPE_CHECKING:
    from re import Match

_DEFAULT_COLUMNS: Final = 80
_TEXT_COLUMNS_MIN: Final = 20
_UUID: Final = r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}"
_SHELL_WORD: Final = r"""(?:(?:'[^']*'|"'")+|[^\s;']*[^\s;,'])"""


class CommandLine(str):
    """An output line that holds one shell command, and so must not be wrapped like text."""

    __slots__ = ()


def terminal_width(stream: TextIO) -> int:
    """Return the columns of the stream's terminal, or 0 if it has none."""
    try:
        return os.get_terminal_size(stream.fileno()).columns or _DEFAULT_COLUMNS
    except (OSError, ValueError, AttributeError):
        return 0


def wrap(text: str, width: int, prefix: str, indent: str) -> list[str]:
    """Wrap `text` at blanks, unless `width` is 0. Lines after the first begin with `indent`."""
    if not (width and text) or len(prefix + text) <= width:
        return [prefix + text]
    import textwrap  # noqa: PLC0415

    return textwrap.wrap(
        text,
        max(width, len(indent) + _TEXT_COLUMNS_MIN),
        initial_indent=prefix,
        subsequent_indent=indent,
        break_long_words=False,
        break_on_hyphens=False,
    )


def message_lines(
    text: str, cures: Iterable[Cure], width: int, prefix: str, indent: str
) -> Iterator[str]:
    """Like `wrap`, but give each command of `cures` one unbroken line, so that it can be pasted."""
    is_started = False
    for cure in cures:
        if not (found := _find(cure, text)):
            continue
        before, text = text[: found.start()], text[found.end() :].lstrip(" ;,")
        # "run COMMAND first" would leave one word below the command.
        before += "first " if found["first"] else ""
        if lead := (before + (found["verb"] or "")).rstrip(" :,"):
            yield from wrap(f"{lead}:", width, indent if is_started else prefix, indent)
        comment = f"  # on {cure.node}" if cure.node else ""
        for number in range(len(cure.commands)):
            yield CommandLine(f"{indent}    {found[f'command{number}']}{comment}")
        is_started = True
    if text or not is_started:
        yield from wrap(text, width, indent if is_started else prefix, indent)


def _find(cure: Cure, text: str) -> "Match[str] | None":
    """Find `str(cure)`, in which the daemon may have replaced members' UUIDs with their paths."""
    import re  # noqa: PLC0415
    import shlex  # noqa: PLC0415

    def pattern(word: str) -> str:
        return _SHELL_WORD if re.fullmatch(_UUID, word) else re.escape(shlex.quote(word))

    commands = ", then ".join(
        f"(?P<command{number}>{' '.join(map(pattern, words))})"
        for number, words in enumerate(cure.commands)
    )
    where = re.escape(f" on {cure.node}") if cure.node else ""
    return re.search(rf"(?P<verb>\brun )?{commands}{where}(?P<first> first\b)?", text)
