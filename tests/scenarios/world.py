"""The clock, network and shared disks of a scenario. Nothing is random.

Each message and each slow effect takes 1 ms. Events that are due in the same millisecond run in
the order in which they were scheduled.
"""

import heapq
from collections.abc import Callable
from dataclasses import dataclass, field

from mdcluster.core.events import PeerDown, PeerUp, Received
from mdcluster.core.messages import Message
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import Entry
from mdcluster.core.model.ids import (
    ZERO_VERSION,
    ArrayId,
    CommitVersion,
    DeviceId,
    Incarnation,
    NodeId,
)
from mdcluster.core.node import Node
from mdcluster.core.upgrade import offered_level
from tests.scenarios import formatting
from tests.scenarios.script import ScenarioError
from tests.support.guest_host import GuestStorage
from tests.timings import short_timing

STEP_MS = 1
EVENTS_MAX = 200_000
LOG_MAX = 100_000


@dataclass(slots=True)
class Disk:
    """A shared disk: its superblock, its nonce and its injected faults."""

    version: CommitVersion = ZERO_VERSION
    entry: Entry | None = None  # the last commit written to this disk
    nonce: bytes = b""
    block_bytes: int = 512
    plain: bool = False  # The superblock has no guard bit, so stock mdadm would assemble it.
    fails_for: set[str] = field(default_factory=set)  # hosts that get I/O errors; "*" means all
    write_protected: bool = False
    clones: dict[str, Disk] = field(default_factory=dict)  # what some hosts see instead
    wrong_path_on: set[str] = field(
        default_factory=set
    )  # hosts on which its path names another disk

    def works_for(self, host: str) -> bool:
        return not self.fails_for & {host, "*"}


@dataclass(slots=True)
class Envelope:
    """A message in transit."""

    sender: Incarnation
    to: NodeId
    message: Message
    receiver_start: (
        int | None
    )  # the receiver's `starts` at send time; None lets any daemon receive it

    @property
    def text(self) -> str:
        return f"{self.sender.node} > {self.to}: {formatting.message(self.message)}"


class HostBase:
    """The part of `Host` (`hosts.py`) that `World` uses."""

    name: str
    incarnation: Incarnation
    starts: int
    arrays_outlive_daemon: bool
    runs_md: bool
    core: Node | None
    frozen: bool
    md: dict[ArrayId, ArrayState]
    suspended_ranges: dict[ArrayId, tuple[int, int]]
    all_suspended: bool
    spared: tuple[ArrayId, ...]

    def holds_all_of(self, array: ArrayId) -> bool:
        return self.all_suspended and array not in self.spared

    def event(self, event: object) -> None:
        raise NotImplementedError

    def power_off(self) -> None:
        raise NotImplementedError

    @property
    def gate_open(self) -> bool:
        raise NotImplementedError


class World:
    """The environment of the cores: time, network, disks and fence devices."""

    def __init__(self, note: Callable[[str], None]) -> None:
        self.now_ms = 0
        self.note = note
        self.hosts: dict[str, HostBase] = {}
        self.disks: dict[DeviceId, Disk] = {}
        self.bits: dict[tuple[ArrayId, int], set[int]] = {}  # dirty chunks, by array and slot
        self.timing = short_timing()
        self.unreadable = {}
        self.outvoted: dict[ArrayId, str] = {}  # the member that has all those differences
        self.differing: dict[ArrayId, set[int]] = {}  # chunks that differ without a bitmap bit
        self.crash_may_lose_bits = False  # True if a crash may lose bitmap bits
        self.confirmed_dead: set[Incarnation] = set()
        self.leave_records = []
        self.sites = {}  # the site of each host and disk, by name
        self.witness = None
        self.guest_storage = GuestStorage()
        self.founding_level: int | None = None  # set if an earlier release founds the cluster
        self.preemption = False
        self.preemption_aborts = True
        self.preempted = {}  # the time of each preemption in ms, by incarnation and disk
        self.agent_run_ms: dict[str, int] = {}  # by host: the duration of its next fence agent run
        self.cut_off_by_agent: set[str] = set()
        self.agent_works: dict[str, bool] = {}  # A host without an entry has no fence agent.
        self.cuts: set[tuple[str, str]] = set()
        self.delay_rules: list[
            tuple[str, str, str]
        ] = []  # kind, sender, receiver of messages to delay
        self.delayed_messages: list[Envelope] = []
        self._heap: list[tuple[int, int, Callable[[], None]]] = []
        self._seq = 0

    # --- simulated time ------------------------------------------------------------------

    def later(self, delay_ms: int, call: Callable[[], None]) -> None:
        self._seq += 1
        heapq.heappush(self._heap, (self.now_ms + delay_ms, self._seq, call))

    def run(self, until_ms: int, done: Callable[[], bool] | None = None) -> bool:
        """Advance time to `until_ms`. Stop early and return True once `done` returns true."""
        for _ in range(EVENTS_MAX):
            if done is not None and done():
                return True
            if not self._heap or self._heap[0][0] > until_ms:
                self.now_ms = until_ms
                return done is not None and done()
            self.now_ms, _, call = heapq.heappop(self._heap)
            call()
            self.check_gates()
        raise ScenarioError(f"more than {EVENTS_MAX} events: something runs in circles")

    def switch_off(self, name: str) -> bool:
        """Run the fence agent for this host, and return whether it succeeded."""
        if self.agent_works[name] and self.hosts[name].runs_md:
            self.hosts[name].power_off()
        return self.agent_works[name]

    # --- the network ---------------------------------------------------------------------

    def send(self, envelope: Envelope) -> None:
        kind = type(envelope.message).__name__
        sender, to = str(envelope.sender.node), str(envelope.to)
        for want, from_, target in self.delay_rules:
            if want in (kind, "*") and from_ in ("*", sender) and target in ("*", to):
                self.delayed_messages.append(envelope)
                return
        self.later(STEP_MS, lambda: self.deliver(envelope))

    def deliver(self, envelope: Envelope) -> None:
        if (str(envelope.sender.node), str(envelope.to)) in self.cuts:
            return
        host = self.hosts.get(str(envelope.to))
        if host is not None and envelope.receiver_start in (None, host.starts):
            host.event(Received(envelope.sender, envelope.message))

    def host_up(self, up: HostBase) -> None:
        """Connect a newly started daemon to all daemons whose links to it are not cut."""
        for host in self.hosts.values():
            if host is not up and host.core is not None and not self._cut(up, host):
                host.event(_peer_up(up))
                up.event(_peer_up(host))

    def host_down(self, down: HostBase) -> None:
        """Tell all reachable daemons that their connections to this host were reset."""
        for host in self.hosts.values():
            if host is not down and host.core is not None and not self._cut(down, host):
                host.event(PeerDown(down.incarnation.node))

    def reconnect(self, a: HostBase, b: HostBase) -> None:
        """Reconnect two hosts after the link between them has been healed."""
        if a.core is not None and b.core is not None:
            a.event(_peer_up(b))
            b.event(_peer_up(a))

    def _cut(self, a: HostBase, b: HostBase) -> bool:
        there, back = (
            (str(a.incarnation.node), str(b.incarnation.node)),
            (str(b.incarnation.node), str(a.incarnation.node)),
        )
        return there in self.cuts or back in self.cuts

    # --- invariants -------------------------------------------------------------------------

    def check_gates(self) -> None:
        """Raise `ScenarioError` if more than one write gate is open."""
        open_ = [h.name for h in self.hosts.values() if h.core is not None and h.gate_open]
        if len(open_) > 1:
            raise ScenarioError(f"{self.now_ms} ms: the gates of {' and '.join(open_)} are open")

    def check_copy(self, writer: HostBase, array: ArrayId, lo: int, hi: int) -> None:
        """Raise `ScenarioError` if another host could write to [lo, hi) while it is copied."""
        for host in self.hosts.values():
            if host is writer or not host.runs_md or array not in host.md:
                continue
            held_lo, held_hi = host.suspended_ranges.get(array, (0, 0))
            if not host.holds_all_of(array) and not held_lo <= lo < hi <= held_hi:
                raise ScenarioError(
                    f"{self.now_ms} ms: {writer.name} copies {array} {formatting.span(lo, hi)}, "
                    f"{host.name} holds only {formatting.span(held_lo, held_hi)}"
                )

    def newest(self, key: str) -> Entry | None:
        """Return the newest entry for `key` that any live node has stored."""
        found: Entry | None = None
        for host in self.hosts.values():
            entry = host.core.stable_state.entries.get(key) if host.core is not None else None
            if entry is not None and (found is None or entry.version > found.version):
                found = entry
        return found


def _peer_up(host):
    level = offered_level(host.core.config, host.core.stable_state.cluster)
    return PeerUp(host.incarnation, host.name, host.starts, level)
