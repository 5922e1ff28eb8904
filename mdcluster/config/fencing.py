"""The `[fence]` section of the settings, which selects and orders the fencing methods."""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from os.path import realpath
from pathlib import Path
from typing import Literal

from mdcluster.config.clusterips import did_you_mean
from mdcluster.config.errors import InvalidValueError
from mdcluster.core.timing import Timing

PROVIDERS = ("reboot", "agent", "watchdog", "process", "reservation")
OPTIONS_MAX = 32
OPTION_CHARS_MAX = 256
NODES_MAX = 64
AGENT_STDIN_BYTES_MAX = 3500
"""The size limit for the options on a fence agent's stdin, which must fit in one pipe write."""
RESERVED_OPTIONS = ("action", "option")
AGENT_DEADLINE_RANGE_MS = (100, 600_000)
SETTLE_TIME_RANGE_MS = (0, 3_600_000)
STATUS_INTERVAL_RANGE_MS = (1_000, 86_400_000)

Options = Mapping[str, str]
AbortSetting = Literal[False] | tuple[str, ...] | None
"""Where to use SCSI PREEMPT AND ABORT: nowhere, also on these disks, or only where it is safe."""

_NEW_NAMES = {"port": "plug", "ipaddr": "ip", "udpport": "ipport"}
_SELECTS_NO_MACHINE = re.compile(
    r"passw(or)?d|secret|token|community|login|username|identity_file|hexadecimal_kg|auth|cipher"
    r"|privlvl|lanplus|ssl|ssh|secure|snmp_|method|delay|timeout|wait|retry|verbose|debug|quiet"
)


@dataclass(frozen=True, slots=True)
class AgentSettings:
    """The `[fence.agent]` section: a program that powers hosts off, and the options for all hosts.

    `nodes` has each host's own options by node name, and only these hosts are ever powered off.
    `deadline_ms` limits each run of the program. `settle_ms` defaults to `device_timeout_ms`.
    """

    command: Path
    options: Options = field(default_factory=dict)
    nodes: Mapping[str, Options] = field(default_factory=dict)
    deadline_ms: int = 0  # 0 derives the deadline from the fence agent's timeout options.
    settle_ms: int | None = None  # the wait after a power-off for writes in flight
    verify: bool = True  # True requires the agent to report the host as off.
    action: str = "off"  # "reboot" powers the host on again afterwards.
    status_interval_ms: int = 75_000  # how often a working power switch is asked for its status
    power_on_first: bool = False  # True treats every host like a virtual machine.

    def options_of(self, node: str) -> Options:
        return {**self.options, **self.nodes.get(node, {})}

    def target_of(self, node: str) -> Options:
        """Return the options that can select a machine, as opposed to a login or a timeout."""
        return _target(self.options_of(node))

    def nodes_with_same_target(self, node: str) -> list[str]:
        target = self.target_of(node)
        return [name for name in self.nodes if name != node and self.target_of(name) == target]

    def nodes_with_same_options(self, node: str) -> list[str]:
        """Return the other nodes whose fence agent options select the same machine as `node`'s.
        A node without such options of its own is selected by name, so it matches no other node."""
        has_own = _target(self.nodes.get(node, {})) or self.has_plug_option(node)
        return self.nodes_with_same_target(node) if has_own else []

    def has_plug_option(self, node: str) -> bool:
        """Return whether an option names `node`'s outlet. Some agents default to the node name."""
        return not self.options_of(node).keys().isdisjoint({"plug", "port"})


def _target(options: Options) -> Options:
    return {
        _NEW_NAMES.get(key, key): value
        for key, value in options.items()
        if not _SELECTS_NO_MACHINE.search(key)
    }


@dataclass(frozen=True, slots=True)
class FenceSettings:
    """The `[fence]` section. If `order` is None, all configured fencing methods are used."""

    watchdog: Path | None = None
    order: tuple[str, ...] | None = None
    agent: AgentSettings | None = None
    reservations: tuple[str, ...] = ()  # globs of the disks to fence by persistent reservation
    stall_limit_ms: int | None = None  # the longest pause of writes that applications tolerate
    preempt_abort: AbortSetting = None
    reserve_all_members: bool = False  # whether to reserve members that `reservations` omits

    def providers(self, driver_kind: str) -> tuple[str, ...]:
        """Return the names of the fencing methods in the order in which they are tried.

        By default the first method only observes that the node's arrays have ended: "reboot" for
        the kernel driver, and "process" (the daemon has exited) for the embedded driver.
        """
        if self.order is not None:
            return self.order
        found = ["reboot" if driver_kind == "kernel" else "process"]
        found += ["reservation"] if self.reservations else []
        found += ["agent"] if self.agent is not None else []
        found += ["watchdog"] if self.watchdog is not None else []
        return tuple(found)


def parse_order(value: object) -> tuple[str, ...]:
    if not isinstance(value, list) or len(value) > len(PROVIDERS):
        raise InvalidValueError(f"an array chosen from {', '.join(PROVIDERS)}, each at most once")
    for word in value:
        if not isinstance(word, str) or word not in PROVIDERS:
            question = did_you_mean(word, PROVIDERS) if isinstance(word, str) else ""
            hint = "; it always comes last" if word == "manual" else question
            text = f"any of {', '.join(PROVIDERS)}, not {ascii(word)[:60]}{hint}"
            raise InvalidValueError(text, is_question=bool(question))
    if len(set(value)) < len(value):
        raise InvalidValueError("each provider once")
    return tuple(value)


def parse_devices(value: object) -> tuple[str, ...]:
    paths = [value] if isinstance(value, str) else value
    if not isinstance(paths, list) or not all(
        isinstance(path, str) and path.startswith("/") and path.isprintable() for path in paths
    ):
        raise InvalidValueError(
            'the paths or globs of the members, e.g. ["/dev/disk/by-id/wwn-0x6001405*"]'
        )
    return tuple(paths)


def parse_abort(value: object) -> AbortSetting:
    """An abort that is wrongly trusted corrupts data, so only a disk's name overrides the doubt."""
    if isinstance(value, bool):
        return None if value else False
    if not isinstance(value, list) or not all(
        isinstance(path, str) and re.fullmatch(r"/[^*?[\0]+", path) for path in value
    ):
        raise InvalidValueError('true, false, or the paths of single disks, like ["/dev/mapper/a"]')
    return tuple(value)


def uses_abort(setting: AbortSetting, path: str, *, is_safe: bool) -> bool:
    """`is_safe` says that the disk at `path` is not on storage with a faulty abort."""
    if setting is False:
        return False
    return is_safe or realpath(path) in map(realpath, setting or ())


def parse_options(value: object) -> Options:
    """Validate fence agent options: each must fit on one line and not override the action.
    Errors never quote a value, which may be a password."""
    if not isinstance(value, dict) or len(value) > OPTIONS_MAX:
        raise InvalidValueError(f"a table of up to {OPTIONS_MAX} options")
    found = {}
    for name, given in value.items():
        if not re.fullmatch(r"[A-Za-z][A-Za-z0-9_-]{0,63}", name):
            raise InvalidValueError(f"names of options, not {ascii(name)[:60]}")
        if name in RESERVED_OPTIONS:
            raise InvalidValueError(f"no option {name!r}: mdclusterd chooses the agent's action")
        found[name] = _option_text(name, given)
    return found


def _option_text(name: str, value: object) -> str:
    if isinstance(value, bool):
        return str(int(value))
    text = str(value) if isinstance(value, int) and abs(value) < 1 << 63 else value
    if not isinstance(text, str) or len(text) > OPTION_CHARS_MAX or not text.isprintable():
        raise InvalidValueError(
            f"a string of up to {OPTION_CHARS_MAX} printable characters, an integer or a boolean "
            f"for {name}"
        )
    return text


def parse_nodes(value: object) -> dict[str, Options]:
    if not isinstance(value, dict) or len(value) > NODES_MAX:
        raise InvalidValueError(f"a table with the options of each of up to {NODES_MAX} nodes")
    return {name: parse_options(given) for name, given in value.items()}


def find_conflicts(
    settings: FenceSettings, timing: Timing, driver_kind: str
) -> Iterator[tuple[str, str, str]]:
    """Yield (section, key, message) for each conflict between fencing settings."""
    order_ = settings.providers(driver_kind)
    yield from _watchdog_conflicts(settings, timing)
    for word, configured in (("watchdog", settings.watchdog), ("agent", settings.agent)):
        if word in order_ and configured is None:
            yield "fence", "order", f'fence.order names "{word}", but there is no fence.{word}'
        if word not in order_ and configured is not None:
            yield "fence", "order", f'fence.{word} is set, but fence.order does not name "{word}"'
    if "process" in order_ and driver_kind == "kernel":
        text = "kernel arrays keep running after the daemon exits"
        yield "fence", "order", f'fence.order names "process", but {text}'
    if "reboot" in order_ and driver_kind != "kernel":
        text = (
            "that applies only to the kernel driver; embedded arrays are fenced by their process "
            "lock"
        )
        yield "fence", "order", f'fence.order names "reboot", but {text}'
    if ("reservation" in order_) != bool(settings.reservations):
        yield (
            "fence",
            "order",
            'set both fence.reservations and "reservation" in fence.order, or neither',
        )
    if settings.reserve_all_members and not settings.reservations:
        yield (
            "fence",
            "reserve_all_members",
            "fence.reserve_all_members needs fence.reservations; list at least one member there",
        )
    if settings.reservations and driver_kind != "kernel":
        yield "fence", "reservations", 'fence.reservations needs [driver] kind = "kernel"'
    if settings.agent is not None and settings.agent.power_on_first and settings.watchdog:
        yield (
            "fence.agent",
            "power_on_first",
            "fence.agent.power_on_first could resume a virtual machine just as it counts as reset "
            "by fence.watchdog; leave one of them out",
        )
    yield from _agent_conflicts(settings.agent)


def _watchdog_conflicts(settings: FenceSettings, timing: Timing) -> Iterator[tuple[str, str, str]]:
    if settings.watchdog is not None and not timing.watchdog_ms:
        yield (
            "fence",
            "watchdog",
            f"fence.watchdog is {settings.watchdog}, but timing.watchdog_ms is 0: set it to the "
            "timeout of the watchdogs, e.g. 10000, on all nodes; or leave fence.watchdog out",
        )
    if settings.watchdog is None and timing.watchdog_ms:
        yield (
            "timing",
            "watchdog_ms",
            f"timing.watchdog_ms is {timing.watchdog_ms}, so the other nodes rely on a watchdog "
            "here, but fence.watchdog names none: set it, e.g. to /dev/watchdog (modprobe softdog "
            "where there is no hardware); or set watchdog_ms = 0 on all nodes",
        )


def _agent_conflicts(agent: AgentSettings | None) -> Iterator[tuple[str, str, str]]:
    for name, own in agent.nodes.items() if agent is not None else ():
        assert agent is not None
        every = {**agent.options, **own}
        if sum(len(f"{k}={v}\n".encode()) for k, v in every.items()) > AGENT_STDIN_BYTES_MAX:
            text = (
                f"the options for {name[:60]} are longer than {AGENT_STDIN_BYTES_MAX} bytes in all"
            )
            yield "fence.agent", "nodes", text
