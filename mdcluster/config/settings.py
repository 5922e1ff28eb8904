"""The parser for the optional settings file, `/etc/mdcluster.toml`.

Each section is a frozen dataclass with one field per key. Every key has a default. Unknown keys
are errors, and so are timings that `mdcluster.core.timing.violations` finds unsafe.
"""

import re
import tomllib
from collections.abc import Callable, Collection
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Any

from mdcluster.config import fencing, metrics, network, quorum
from mdcluster.config.clusterips import did_you_mean
from mdcluster.config.errors import ERRORS_MAX, ConfigProblem, InvalidValueError, SettingsError
from mdcluster.config.fencing import AgentSettings, FenceSettings
from mdcluster.config.metrics import MetricsSettings
from mdcluster.config.network import NetworkSettings
from mdcluster.config.quorum import QuorumSettings
from mdcluster.config.sites import SITE_NAME, SITE_NAME_DESCRIPTION, SITES_MAX, SiteSettings
from mdcluster.config.timing_repair import timing_errors
from mdcluster.core.model.features import FIRST_FEATURE_LEVEL, MAX_FEATURE_LEVEL
from mdcluster.core.timing import LEVEL_2_DEFAULTS, Timing, allowed_range, violations
from mdcluster.host.files import decode_text, read_bounded

SETTINGS_FILE = "/etc/mdcluster.toml"
FILE_BYTES_MAX = 64 * 1024
KEY_PARTS_MAX = 32
"""The limit on the parts of a dotted key, because tomllib's cost is quadratic in their number."""
_KEY_PART = r"""[ \t]*+(?:[A-Za-z0-9_-]++|"(?:[^"\\\n]|\\.)*+"|'[^'\n]*+')[ \t]*+"""
_TOO_DEEP_KEY = re.compile(rf"(?:^|[\[{{,])(?:{_KEY_PART}\.){{{KEY_PARTS_MAX}}}", re.MULTILINE)
PATH_CHARS_MAX = 1024
MEMBERS_MAX = 256
PARTITIONS = "partitions"
"""The `[driver] members` keyword for all disks and partitions of the host, as in mdadm.conf(5)."""
WINDOW_KIB_LIMITS = (64, 1024 * 1024)
SPEED_KIB_MAX = 1 << 30


@dataclass(frozen=True, slots=True)
class Paths:
    """The `[paths]` section. All paths are absolute. `state_dir` must survive a reboot, and all
    daemons on a machine must share `lock_dir`."""

    state_dir: Path = Path("/var/lib/mdcluster")
    run_dir: Path = Path("/run/mdcluster")  # holds the control socket and the PID file
    lock_dir: Path = Path("/run/mdcluster")  # holds the embedded driver's process locks
    nbd_dir: Path = Path("/run/mdcluster/nbd")  # holds the embedded arrays' NBD sockets


@dataclass(frozen=True, slots=True)
class DriverSettings:
    """The `[driver]` section. `members` has globs or directories to scan, or "partitions"."""

    kind: str = "embedded"
    members: tuple[str, ...] = (PARTITIONS,)


@dataclass(frozen=True, slots=True)
class PolicySettings:
    # This setting is the response when only one node cannot write to a member.
    local_fault: str = "fail"  # "fail" fails the member, and "leave" stops the array on that node.
    stop: str = "cluster"  # the default scope of --stop and --assemble: "cluster" or "node"
    degraded_wait_ms: int = 3000  # the wait for missing members before a degraded start
    auto_re_add: bool = False
    re_add_delay_ms: int = 5000
    path_retry_ms: int = 5000
    no_path: str = "queue"  # whether to "queue" or "fail" I/O while the last copy is unreachable
    re_add_after_site_loss: bool = True
    feature_level_max: int = 0  # 0 means no limit


@dataclass(frozen=True, slots=True)
class ResyncSettings:
    speed_max_kib: int = 0  # in KiB/s; 0 means no limit
    window_min_kib: int = 1024
    window_max_kib: int = 1024 * 1024
    skip_crash_repair: tuple[str, ...] = ()  # the names of arrays
    skip_blank: bool = True


@dataclass(frozen=True, slots=True)
class MdstatSettings:
    bind: Path | None = None  # the file over which the daemon bind-mounts its mdstat


@dataclass(frozen=True, slots=True)
class ControlSettings:
    read_group: str = ""  # the Unix group that may send read-only requests


@dataclass(frozen=True, slots=True)
class LogSettings:
    format: str = "text"
    level: str = "info"


@dataclass(frozen=True, slots=True)
class FailoverSettings:
    start_program: str | None = None
    stop_program: str | None = None
    timeout_ms: int = 120_000  # for each program, and for a whole stop
    evacuation_ms: int = 600_000  # for the guests' migrations before the host shuts down
    virsh_program: str | None = None
    libvirt_root: Path = Path("/")  # the directory below which libvirt has its files


@dataclass(frozen=True, slots=True)
class Settings:
    """The contents of `mdcluster.toml`, with defaults for the keys that it omits."""

    cluster_name: str = "mdcluster"
    timing: Timing = field(default_factory=Timing)
    paths: Paths = field(default_factory=Paths)
    driver: DriverSettings = field(default_factory=DriverSettings)
    policy: PolicySettings = field(default_factory=PolicySettings)
    resync: ResyncSettings = field(default_factory=ResyncSettings)
    mdstat: MdstatSettings = field(default_factory=MdstatSettings)
    log: LogSettings = field(default_factory=LogSettings)
    fence: FenceSettings = field(default_factory=FenceSettings)
    control: ControlSettings = field(default_factory=ControlSettings)
    level_2_timing: Timing = field(default=Timing(**LEVEL_2_DEFAULTS), compare=False)
    """The `[timing]` section, with the older defaults of feature level 2 for omitted keys."""
    quorum: QuorumSettings = field(default_factory=QuorumSettings)
    metrics: MetricsSettings = field(default_factory=MetricsSettings)
    sites: SiteSettings = field(default_factory=SiteSettings)
    failover: FailoverSettings = field(default_factory=FailoverSettings)
    network: NetworkSettings = field(default_factory=NetworkSettings)


def load_settings(path: Path | str = SETTINGS_FILE, *, required: bool = False) -> Settings:
    """Read the settings, or raise `SettingsError`. A missing file is an error if `required`."""
    try:
        data = read_bounded(path, FILE_BYTES_MAX)
    except (OSError, ValueError) as error:
        if isinstance(error, FileNotFoundError) and not required:
            return Settings()
        why = error.strerror if isinstance(error, OSError) else str(error)
        raise SettingsError([ConfigProblem(str(path), 0, 0, f"cannot be read: {why}")]) from None
    return parse_settings(data, str(path))


def parse_settings(data: bytes | str, file: str = SETTINGS_FILE) -> Settings:
    """Parse the settings, or raise `SettingsError` with all errors, each prefixed by `file`."""
    raw = data.encode("utf-8", "surrogatepass") if isinstance(data, str) else data
    if len(raw) > FILE_BYTES_MAX:
        text = f"the file is longer than {FILE_BYTES_MAX} bytes"
        raise SettingsError([ConfigProblem(file, 0, 0, text)])
    try:
        text = decode_text(raw)
    except UnicodeDecodeError as error:
        line = raw[: error.start].count(b"\n") + 1
        column = error.start - raw.rfind(b"\n", 0, error.start)
        text = "expected UTF-8 text, found other bytes"
        raise SettingsError([ConfigProblem(file, line, column, text)]) from None
    if deep := _TOO_DEEP_KEY.search(text):
        line = text.count("\n", 0, deep.start()) + 1
        raise SettingsError(
            [ConfigProblem(file, line, 0, f"a key has more than {KEY_PARTS_MAX} parts")]
        )
    try:
        document = tomllib.loads(text)
    except (ValueError, RecursionError) as error:
        raise SettingsError([_syntax_error(file, text, error)]) from None
    return _SettingsReader(file, text).read(document)


def _syntax_error(file: str, text: str, error: ValueError | RecursionError) -> ConfigProblem:
    """Convert a TOML syntax error. tomllib gives the line and column only in its message text."""
    if isinstance(error, RecursionError):
        return ConfigProblem(file, 0, 0, "values are nested too deeply")
    what, _, where = str(error)[:300].rpartition(" (at ")
    if position := re.fullmatch(r"line (\d+), column (\d+)\)", where):
        return ConfigProblem(file, int(position[1]), int(position[2]), f"not TOML: {what}")
    if where == "end of document)":
        line, column = text.count("\n") + 1, len(text) - text.rfind("\n")
        return ConfigProblem(file, line, column, f"not TOML: {what}")
    return ConfigProblem(file, 0, 0, f"not TOML: {str(error)[:200]}")


_TYPE_NAMES: dict[type, str] = {
    bool: "a boolean",
    int: "an integer",
    float: "a float",
    str: "a string",
    list: "an array",
    dict: "a table",
}


def _suggestion(word: str, known: Collection[str]) -> str:
    return did_you_mean(word, known) or f"; expected one of {', '.join(known)}"


def _describe_value(value: object) -> str:
    kind = _TYPE_NAMES.get(type(value), "a date or time")
    if isinstance(value, int) and value.bit_length() > 64:  # `str()` raises for a huge integer.
        return f"{kind} of more than 64 bits"
    if isinstance(value, list | dict):
        return kind
    shown = ascii(value) if isinstance(value, str) else str(value)
    return f"{kind}, {shown.lower() if isinstance(value, bool) else shown[:60]}"


def _integer_validator(low: int, high: int) -> Callable[[object], int]:
    def check(value: object) -> int:
        if not isinstance(value, int) or isinstance(value, bool) or not low <= value <= high:
            raise InvalidValueError(f"an integer from {low} to {high}")
        return value

    return check


def _feature_level_limit(value: object) -> int:
    # Peers would take a node at level 2 for release 0.2, which cannot send its version.
    lowest = FIRST_FEATURE_LEVEL + 1
    if type(value) is not int or not (value == 0 or lowest <= value <= MAX_FEATURE_LEVEL):
        raise InvalidValueError(f"a level from {lowest} to {MAX_FEATURE_LEVEL}, or 0 for no limit")
    return value


def _boolean(value: object) -> bool:
    if not isinstance(value, bool):
        raise InvalidValueError("true or false")
    return value


def _choice_validator(*words: str) -> Callable[[object], str]:
    expected = " or ".join(f'"{word}"' for word in words)

    def check(value: object) -> str:
        if not isinstance(value, str) or value not in words:
            question = did_you_mean(value, words) if isinstance(value, str) else ""
            raise InvalidValueError(expected + question, is_question=bool(question))
        return value

    return check


def _cluster_name(value: object) -> str:
    if not isinstance(value, str) or not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9._-]{0,31}", value):
        raise InvalidValueError("a name of up to 32 letters, digits, '.', '_' and '-'")
    return value


def _parse_group_name(value: object) -> str:
    if not isinstance(value, str) or not value.isprintable():
        raise InvalidValueError("the name of a group")
    return value


def _array_names(value: object) -> tuple[str, ...]:
    if not isinstance(value, list) or not all(
        isinstance(name, str) and re.fullmatch(r"\w[\w.+-]*", name) for name in value
    ):
        raise InvalidValueError('the names of single arrays, like ["scratch"]')
    return tuple(value)


def _absolute_path(value: object) -> str:
    if (
        not isinstance(value, str)
        or not value.startswith("/")
        or len(value) > PATH_CHARS_MAX
        or not value.isprintable()
    ):
        raise InvalidValueError(f"an absolute path of up to {PATH_CHARS_MAX} characters")
    return value


def _absolute_or_none(value: object) -> str | None:
    return None if value == "" else _absolute_path(value)


def _path(value: object) -> Path:
    return Path(_absolute_path(value))


def _path_or_none(value: object) -> Path | None:
    return None if value == "" else _path(value)


def _globs(value: object) -> tuple[str, ...]:
    if not isinstance(value, list) or len(value) > MEMBERS_MAX:
        raise InvalidValueError(
            f"an array of up to {MEMBERS_MAX} absolute globs or directories, or {PARTITIONS!r}"
        )
    return tuple(_glob(item) for item in value)


def _glob(item: object) -> str:
    if item == PARTITIONS:
        return PARTITIONS
    try:
        return _absolute_path(item)
    except InvalidValueError as error:
        raise InvalidValueError(
            f"{error}, or {PARTITIONS!r}, in place of {_describe_value(item)}"
        ) from None


_Validators = dict[str, Callable[[object], object]]
_VALIDATORS: dict[str, _Validators] = {
    "cluster": {"name": _cluster_name},
    "timing": {f.name: _integer_validator(*allowed_range(f.name)) for f in fields(Timing)},
    "paths": {f.name: _path for f in fields(Paths)},
    "driver": {
        "kind": _choice_validator("embedded", "kernel"),
        "members": _globs,
    },
    "policy": {
        "local_fault": _choice_validator("fail", "leave"),
        "stop": _choice_validator("cluster", "node"),
        "path_retry_ms": _integer_validator(0, 300_000),
        "no_path": _choice_validator("queue", "fail"),
        "auto_re_add": _boolean,
        "re_add_after_site_loss": _boolean,
        "feature_level_max": _feature_level_limit,
        "re_add_delay_ms": _integer_validator(100, 3_600_000),
        "degraded_wait_ms": _integer_validator(1000, 86_400_000),
    },
    "resync": {
        "speed_max_kib": _integer_validator(0, SPEED_KIB_MAX),
        "window_min_kib": _integer_validator(*WINDOW_KIB_LIMITS),
        "window_max_kib": _integer_validator(*WINDOW_KIB_LIMITS),
        "skip_crash_repair": _array_names,
        "skip_blank": _boolean,
    },
    "quorum": {
        "disk": _absolute_or_none,
        "etcd": quorum.parse_endpoints,
        "last_man_standing": _boolean,
        "etcd_prefix": _absolute_path,
        "etcd_ca_file": _absolute_or_none,
        "etcd_cert_file": _absolute_or_none,
        "etcd_key_file": _absolute_or_none,
        "etcd_user": quorum.parse_user,
        "etcd_password_file": _absolute_or_none,
        "etcd_timeout_ms": _integer_validator(*quorum.TIMEOUT_LIMITS_MS),
    },
    "failover": {
        "start_program": _absolute_or_none,
        "stop_program": _absolute_or_none,
        "virsh_program": _absolute_or_none,
        "libvirt_root": _path,
        "timeout_ms": _integer_validator(1000, 86_400_000),
        "evacuation_ms": _integer_validator(0, 1_200_000),  # See mdcluster-evacuate.service.
    },
    "mdstat": {"bind": _path_or_none},
    "metrics": {"listen": metrics.parse_listen},
    "network": {"private": network.parse_private},
    "control": {"read_group": _parse_group_name},
    "log": {
        "format": _choice_validator("text", "json"),
        "level": _choice_validator("debug", "info", "warning", "error"),
    },
    "fence": {
        "watchdog": _path,
        "order": fencing.parse_order,
        "reservations": fencing.parse_devices,
        "reserve_all_members": _boolean,
        "preempt_abort": fencing.parse_abort,
        "stall_limit_ms": _integer_validator(1, 86_400_000),
    },
    "fence.agent": {
        "command": _path,
        "options": fencing.parse_options,
        "nodes": fencing.parse_nodes,
        "deadline_ms": _integer_validator(*fencing.AGENT_DEADLINE_RANGE_MS),
        "settle_ms": _integer_validator(*fencing.SETTLE_TIME_RANGE_MS),
        "status_interval_ms": _integer_validator(*fencing.STATUS_INTERVAL_RANGE_MS),
        "power_on_first": _boolean,
        "verify": _boolean,
        "action": _choice_validator("off", "reboot"),
    },
}
_TOP_LEVEL_SECTIONS = [name for name in _VALIDATORS if "." not in name] + ["sites"]


class _SettingsReader:
    def __init__(self, file: str, text: str) -> None:
        self._file = file
        self._positions = _key_positions(text)
        self._errors: list[ConfigProblem] = []

    def read(self, document: dict[str, Any]) -> Settings:
        for section in document:
            if section not in _TOP_LEVEL_SECTIONS:
                self._add_error(
                    section,
                    "",
                    f"unknown section or key {_quoted(section)}"
                    f"{_suggestion(section, _TOP_LEVEL_SECTIONS)}",
                )
        values = {name: self._read_section(name, _table_of(document, name)) for name in _VALIDATORS}
        timing, level_2_timing = _timings_with_defaults(values["timing"])
        settings = Settings(
            cluster_name=values["cluster"].get("name", Settings().cluster_name),
            timing=timing,
            level_2_timing=level_2_timing,
            paths=_paths_with_defaults(values["paths"]),
            driver=DriverSettings(**values["driver"]),
            policy=PolicySettings(**values["policy"]),
            resync=ResyncSettings(**values["resync"]),
            quorum=QuorumSettings(**values["quorum"]),
            mdstat=MdstatSettings(**values["mdstat"]),
            control=ControlSettings(**values["control"]),
            metrics=MetricsSettings(**values["metrics"]),
            network=NetworkSettings(**values["network"]),
            log=LogSettings(**values["log"]),
            fence=FenceSettings(
                **values["fence"], agent=self._agent_settings(values["fence.agent"])
            ),
            sites=self._read_sites(_table_of(document, "sites")),
            failover=FailoverSettings(**values["failover"]),
        )
        self._check_conflicts(settings)
        if self._errors:
            raise SettingsError(self._errors[:ERRORS_MAX])
        return settings

    def _add_error(self, section: str, key: str, text: str) -> None:
        positions = self._positions
        own = positions.get((section, key)) or positions.get((f"{section}.{key}", ""))
        line, column = own or (0, 0)
        if len(self._errors) < ERRORS_MAX:
            self._errors.append(ConfigProblem(self._file, line, column, text))

    def _read_section(self, name: str, table: object) -> dict[str, Any]:
        if not isinstance(table, dict):
            self._add_error(
                name, "", f"expected a section [{name}], found {_describe_value(table)}"
            )
            return {}
        checks = _VALIDATORS[name]
        values: dict[str, Any] = {}
        for key, value in table.items():
            if f"{name}.{key}" in _VALIDATORS:
                continue  # A subsection such as `[fence.agent]` is read separately.
            if (name, key) == ("driver", "error_gate"):  # Stored files may have `true`.
                if value is not True:
                    text = "driver.error_gate: arrays always have error gates; remove this line"
                    self._add_error(name, key, text)
                continue
            if key not in checks:
                self._add_error(
                    name,
                    key,
                    f"unknown key {_quoted(key)} in [{name}]{_suggestion(key, checks)}",
                )
                continue
            try:
                values[key] = checks[key](value)
            except InvalidValueError as error:
                found = " Found" if error.is_question else "; found"
                text = f"{name}.{key}: expected {error}{found} {_describe_value(value)}"
                self._add_error(name, key, text)
        return values

    def _read_sites(self, table: object) -> SiteSettings:
        """Read the `[sites]` section, whose keys are site names that the administrator chooses."""
        if not isinstance(table, dict) or len(table) > SITES_MAX:
            self._add_error("sites", "", f"expected a section [sites] with up to {SITES_MAX} sites")
            return SiteSettings()
        sites = []
        for name, value in table.items():
            try:
                if not SITE_NAME.fullmatch(name):
                    raise InvalidValueError(SITE_NAME_DESCRIPTION)
                sites.append((name, fencing.parse_devices(value)))
            except InvalidValueError as error:
                text = f"sites.{_quoted(name)}: expected {error}; found {_describe_value(value)}"
                self._add_error("sites", name, text)
        return SiteSettings(tuple(sites))

    def _agent_settings(self, values: dict[str, Any]) -> AgentSettings | None:
        if values and "command" not in values:
            text = "fence.agent.command is missing: the path of a fence agent"
            self._add_error("fence.agent", "", text)
        return AgentSettings(**values) if "command" in values else None

    def _check_conflicts(self, settings: Settings) -> None:
        """Check for conflicting settings, unless earlier errors could cause false conflicts."""
        if self._errors:
            return
        for text in timing_errors(settings.timing):
            self._add_error("timing", "", text)
        found = fencing.find_conflicts(settings.fence, settings.timing, settings.driver.kind)
        for section, key, text in found:
            self._add_error(section, key, text)
        for key, text in quorum.find_conflicts(settings.quorum):
            self._add_error("quorum", key, text)
        if bool(settings.failover.start_program) != bool(settings.failover.stop_program):
            text = "failover.start_program and failover.stop_program need each other; set both"
            self._add_error("failover", "", text)
        resync = settings.resync
        if resync.window_min_kib > resync.window_max_kib:
            self._add_error(
                "resync",
                "window_min_kib",
                f"resync.window_min_kib = {resync.window_min_kib} is above resync.window_max_kib "
                f"= {resync.window_max_kib}; lower the minimum or raise the maximum",
            )


def _timings_with_defaults(values: dict[str, int]) -> tuple[Timing, Timing]:
    """Return the timings with omitted keys at the current defaults, and at feature level 2's. If
    only one set is safe, return that set twice, so that an earlier release's file stays valid."""
    current, older = Timing(**values), Timing(**(LEVEL_2_DEFAULTS | values))
    if violations(older):
        return current, current
    return older if violations(current) else current, older


def _table_of(document: dict[str, Any], section: str) -> object:
    """Return a section's table, or an empty table if the section or its parent is missing."""
    table: object = document
    for name in section.split("."):
        table = table.get(name, {}) if isinstance(table, dict) else {}
    return table


def _paths_with_defaults(values: dict[str, Path]) -> Paths:
    """Put `lock_dir` and `nbd_dir` under `run_dir` by default. A test daemon with its own
    `run_dir` then needs no root, and cannot disturb a production daemon."""
    run_dir = values.get("run_dir", Paths().run_dir)
    derived = {"lock_dir": run_dir, "nbd_dir": run_dir / "nbd"}
    return Paths(**(derived | values))


def _quoted(word: str) -> str:
    return ascii(word if len(word) <= 60 else word[:57] + "...")


_SECTION_HEADER = re.compile(
    r"[ \t]*\[[ \t]*([A-Za-z0-9_-]{1,64}(?:\.[A-Za-z0-9_-]{1,64}){0,3})[ \t]*\]"
)
_KEY = re.compile(r"[ \t]*(?:([A-Za-z0-9_-]{1,64})[ \t]*\.[ \t]*)?([A-Za-z0-9_-]{1,64})[ \t]*=")


def _key_positions(text: str) -> dict[tuple[str, str], tuple[int, int]]:
    """Return the line and column of each section `(section, "")` and each key `(section, key)`.

    tomllib reports no positions, so this function scans the text. It can miss keys near multi-line
    strings, quoted keys and inline tables, and an error message then has no position.
    """
    positions: dict[tuple[str, str], tuple[int, int]] = {}
    section = ""
    for number, line in enumerate(text.split("\n"), start=1):
        if header := _SECTION_HEADER.match(line):
            section = header[1]
            positions.setdefault((section, ""), (number, header.start(1) + 1))
        elif key := _KEY.match(line):
            owner = section or key[1] or key[2]
            name = key[2] if section or key[1] else ""
            positions.setdefault((owner, name), (number, key.start(2) + 1))
    return positions
