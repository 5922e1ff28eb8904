"""An array in the kernel's md as it is now, and patience with it. Blocking."""

import errno
import os
import re
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import takewhile
from pathlib import Path
from typing import Final

from mdcluster.core.model import ArrayState, DeviceId, Member
from mdcluster.devnames import kernel_names
from mdcluster.md.driver import DriverError, MemberStatus
from mdcluster.md.kernel.bits import OwnSlot
from mdcluster.md.kernel.failure import Phase
from mdcluster.md.kernel.gates import Disk, Gate, Gates
from mdcluster.md.kernel.sysfs import SYS, ArrayDir, AttributeFault, MemberDir
from mdcluster.md.raid import Geometry, geometry_of

DEV: Final = Path("/dev")
TRY_S: Final = 0.005
SAMPLE_GAP_S: Final = 0.1
"""Of two looks that are to show that nothing else fails."""
GIVE_UP_S: Final = 10.0
DEVICES_S: Final = 300.0
"""How long a disk may keep what was sent to it: of a SCSI one five retries of 30 s are usual, and
resets of its bus."""
SILENT_S: Final = 1.0
_PENDING: Final = "write-pending"
FIRST_ASKS: Final = ("clean", _PENDING)
"""States in which md lets the next write wait until it is told `active`. To hold writes then would
wait for that one (md_write_start and mddev_suspend of drivers/md/md.c)."""
_PASSING: Final = (errno.EBUSY, errno.EAGAIN)


def kernel_version() -> tuple[int, int]:
    """Of the kernel that runs here."""
    major, minor = os.uname().release.split(".")[:2]
    return int(major), int("".join(takewhile(str.isdecimal, minor)) or 0)


TESTED_KERNELS: Final = ((6, 1), (6, 12), (7, 3))
OLD_MD: Final = (6, 1)
"""The only series known to lack md's changes of 6.7 to 6.9. Vendors backport them, so every other
older kernel gets the work-arounds for both behaviours."""


@dataclass(eq=False, slots=True)
class Attached:
    """A member that the kernel has. good: in sync by a commit; md may see that earlier."""

    entry: Member
    path: str
    number: tuple[int, int]
    dir: MemberDir
    good: bool
    failed: bool = False  # `fail` was called
    changing: bool = False  # we make it faulty for a moment, or take it away, ourselves
    changes: int = 0  # how often that has begun
    rescued: list[tuple[int, int]] = field(default_factory=list)  # see `copy.complete`
    gate: Gate | None = None  # then `dir` is the gate's; `path` and `number` stay the disk's
    standing_in: bool = False  # `blocked` only for another member: see `block_writes`

    @property
    def disk(self) -> Disk:
        return Disk(self.path, self.number)

    @property
    def md_number(self) -> tuple[int, int]:
        """Of the device that md has."""
        return self.gate.device.number if self.gate else self.number

    @property
    def is_gone(self) -> bool:
        return self.gate.device.member_is_gone if self.gate else self.dir.is_gone

    @property
    def phase(self) -> Phase | None:
        """None without a gate."""
        return self.gate.phase if self.gate else None

    @property
    def in_outage(self) -> bool:
        return self.gate is not None and self.gate.failure.in_outage

    @property
    def held_at_gate(self) -> bool:
        """Whether its gate holds I/O for a failure that the cluster knows of."""
        if self.gate is None:
            return False
        return self.gate.failure.reported or (self.failed and self.phase is Phase.ISOLATED)

    @property
    def device(self) -> DeviceId:
        return self.entry.device

    def set_changing(self, on: bool) -> None:
        """Whoever looks at it compares `changes` before and after."""
        self.changes += on
        self.changing = on

    def set_flag(self, word: str, shown: str, *, on: bool) -> None:
        """A word of `state`, and how it is shown there."""
        if on != (shown in self.dir.flags):
            self.dir.write("state", word if on else f"-{word}")


class KernelState:
    """kernel_name: of one that runs. notes_dir: for those who take it over. root, dev: where sysfs
    and the device nodes are. gates: None to attach members without error gates."""

    def __init__(
        self,
        state: ArrayState,
        *,
        read_only: bool,
        kernel_name: str = "",
        notes_dir: Path,
        root: Path = SYS,
        dev: Path = DEV,
        gates: Gates | None = None,
    ) -> None:
        self.gates = gates
        self.releasing = threading.Lock()  # while a gate is released ahead of `fail`
        self.failure_due: Callable[[], None] = lambda: None
        self.shown_sectors = state.shown_sectors
        # as md has it, which need not be what was committed last
        self.state = replace(state, size_sectors=state.used_sectors, former_sectors=None)
        self.geometry: Geometry = geometry_of(self.state)
        self.read_only = read_only
        self.shut = state.readonly and not read_only  # for applications
        self.dir = ArrayDir(kernel_name or kernel_names(state.name)[0], root)
        self.members: Mapping[DeviceId, Attached] = {}  # see `keep_member`
        self.just_failed: tuple[Attached, ...] = ()  # in sync until then; since the last `activate`
        self.slot: OwnSlot | None = None
        self.pinned = True
        self.held_sectors = (0, 0)
        self.all_held = False
        self.reads_blocked = False  # see read_only.py
        self.activated = False
        self.settled = True  # else what an earlier process left running is not held, or copies
        self.syncing = False
        self.was_degraded = False  # md has marked what it wrote meanwhile as needed
        self.copies_all = False
        """In its next sync, whatever the bitmap says: from when a device gets a role that it did
        not have until a sync is complete (raid1.c and raid10.c, fullsync)."""
        self.grown = False  # and not resynced here: see `OwnSlot.resize`
        self.answering = threading.Lock()
        self._frozen = False  # by this driver; anybody can undo it in sysfs
        self._thawing = threading.Lock()
        self._suspending = threading.Lock()
        self._counting = threading.Lock()
        self._noting = threading.Lock()
        self._wholes = 0  # how many want all writes held
        self._waits = 0  # of md, for writes that may have failed
        self._may_go: set[DeviceId] = set()  # the writes that these have refused, for those waits
        self._postponed: dict[str, Callable[[], None]] = {}
        self.members_changed: Callable[[], None] = lambda: None
        self._root, self._dev = root, dev
        self._notes_dir = notes_dir
        self._thread: Path | None = None  # of the raid thread in /proc

    @property
    def name(self) -> str:
        return self.state.name

    @property
    def _notes(self) -> Path:
        return self._notes_dir / f"{self.dir.name}.json"

    @property
    def device_path(self) -> str:
        """The block device of the array."""
        return str(self._dev / self.dir.name)

    # --- looking -------------------------------------------------------------------------------

    def member_statuses(self) -> tuple[MemberStatus, ...]:
        """In the order of roles, spares last."""
        found = sorted(
            self.members.values(), key=lambda m: (m.entry.role < 0, m.entry.role, m.entry.number)
        )
        return tuple(status_of(member) for member in found)

    @property
    def holders(self) -> int:
        """Devices of the kernel that stand on it. (Mounts and programs show when it is stopped.)"""
        try:
            return len(os.listdir(self.dir.path.parent / "holders"))
        except OSError:
            return 0

    @property
    def suspended_sectors(self) -> tuple[int, int]:
        """[lo, hi) in which writes wait; md has these files only once the array runs."""
        try:
            lo, hi = self.dir.suspended_sectors
        except AttributeFault as error:
            if error.errno != errno.ENOENT:
                raise
            return 0, 0
        return (lo, hi) if lo < hi else (0, 0)

    @property
    def write_pending(self) -> bool:
        return self.dir.state == _PENDING

    @property
    def writes_in_flight(self) -> int:
        """On members that are not faulty."""
        members = (m for m in self.members.values() if not (m.failed and m.gate))
        return sum(m.dir.writes_in_flight for m in members if "faulty" not in m.dir.flags)

    @property
    def in_outage(self) -> bool:
        """Whether a gate is retrying a member's I/O."""
        return any(member.in_outage for member in self.members.values())

    @property
    def waits_at_gate(self) -> bool:
        """Whether md waits for something that has no deadline: a path, or this node's lease."""
        gates = (member.gate for member in self.members.values())
        return self.in_outage or any(gate and gate.failure.paused for gate in gates)

    @property
    def waits_for_devices(self) -> bool:
        """Whether a member has any access that did not return yet: md may be waiting for that."""
        for member in self.members.values():
            with suppress(AttributeFault):  # it is being taken out
                if _owes(member.dir):
                    return True
        return self.dir.is_accessed and not self.held_by_failure()

    def why_not_change(self) -> str:
        """What md would wait for, in words: a failure that is not released, or a member that has
        answered nothing for SILENT_S although it was asked."""
        end_s = time.monotonic() + SILENT_S
        before = {member: member.dir.answered for member in self.members.values()}
        while True:
            silent = [m for m, n in before.items() if _owes(m.dir) and m.dir.answered == n]
            why = self.held_by_failure() or (f"{silent[0].path} does not answer" if silent else "")
            if not why or time.monotonic() >= end_s:
                return why and f"{why}; md cannot change members until that is resolved"
            time.sleep(TRY_S)

    @property
    def thread_idle(self) -> bool:
        """Whether the raid thread sleeps: no failed access is being repeated."""
        if self._thread is None:
            self._thread = self._find_thread()
        try:
            text = (self._thread / "stat").read_text() if self._thread else ""
        except OSError:
            self._thread = None
            return False
        state = re.search(r"\) (\S)", text)
        return state is not None and state[1] in "SI"

    def _find_thread(self) -> Path | None:
        """md_register_thread of drivers/md/md.c names it so; kernels since 5.17 show all of it."""
        wanted = f"{self.dir.name}_raid{self.state.level}"
        for place in Path("/proc").iterdir():
            try:
                if place.name.isdecimal() and (place / "comm").read_text().strip() == wanted:
                    return place
            except OSError:
                continue
        return None

    def held_by_failure(self) -> str:
        """Which member's failure is not released yet, in words ('' for none)."""
        return self._refused_by(self.members.values())

    @staticmethod
    def _refused_by(members: Iterable[Attached]) -> str:
        for member in members:
            status = status_of(member)
            if status.blocked or (status.unacknowledged_errors and not status.faulty):
                return f"the failure of {member.path} is pending"
        return ""

    @property
    def mismatched_sectors(self) -> int:
        """What the check or repair under way has found different so far, in whole requests."""
        return int(self.dir.read("mismatch_cnt"))

    @property
    def has_reason_to_wait(self) -> bool:
        """Whether md may come back from whatever it is at, however long that takes."""
        return bool(self.held_by_failure()) or self.waits_for_devices

    @property
    def unanswered(self) -> str:
        """Why md lets nobody write although nothing has failed, in words ('' if it does)."""
        waits = not self.activated and self.dir.exists() and self.write_pending
        return "writes wait until the array is activated" if waits else ""

    @property
    def calm(self) -> bool:
        """No failure, nothing on its way: nothing can be hidden behind a write-pending."""
        return not self.held_by_failure() and self.thread_idle and not self.writes_in_flight

    # --- members -------------------------------------------------------------------------------

    @property
    def vacant(self) -> frozenset[int]:
        """The roles that nobody has."""
        in_use = {m.entry.role for m in self.members.values() if not m.failed}
        return frozenset(range(self.geometry.raid_disks)) - in_use

    @property
    def recovering(self) -> list[Attached]:
        """Members with a role that are written and not yet in sync, for the cluster."""
        members = self.members.values()
        return [m for m in members if m.entry.role >= 0 and not m.good and not m.failed]

    def keep_member(self, member: Attached) -> None:
        """All are replaced at once, for other threads look at them at any time."""
        member.dir.count_accesses()
        if member.gate is not None:
            member.gate.mirrors = partial(self._mirrors, member)
            member.gate.on_due = lambda: self.failure_due()  # noqa: PLW0108 - it is set later
        self.members = {**self.members, member.device: member}

    def _mirrors(self, member: Attached) -> list[list[Disk]]:
        good = [m for m in self.members.values() if m is not member and m.good and not m.failed]
        groups = (group for group in self.geometry.groups if member.entry.role in group)
        return [[m.disk for m in good if m.entry.role in group] for group in groups]

    def drop_member(self, device: DeviceId) -> None:
        """md has let go of it."""
        member = self.members.get(device)
        self.members = {d: m for d, m in self.members.items() if d != device}
        if member and member.gate and self.gates:
            self.gates.remove(member.gate)

    def attached(self, device: DeviceId) -> Attached:
        member = self.members.get(device)
        if member is None:
            raise DriverError(f"array {self.name}: device {device} is not attached on this node")
        return member

    def counting_beside(self, member: Attached) -> list[Attached]:
        """The others for which md calls a write done once they have it: also who has recovered, if
        no commit says so yet."""
        others = [m for m in self.members.values() if m is not member and not m.failed]
        return [m for m in others if "in_sync" in m.dir.flags]

    def mark_failed(self, member: Attached) -> None:
        if not member.failed and (member.good or "in_sync" in member.dir.flags):
            self.just_failed += (member,)
        member.failed = self.was_degraded = True

    @property
    def outgoing(self) -> list[Attached]:
        """Failed members that may have taken a write which is still held. md will report success
        for it (raid1.c, raid1_end_write_request: R1BIO_Uptodate stays set)."""
        in_use = [m for m in self.members.values() if m.good and not m.failed]
        return [*self.just_failed, *(m for m in in_use if "faulty" in m.dir.flags)]

    def is_last_good(self, member: Attached) -> bool:
        """Whether data would be lost to reads without it."""
        good = {
            m.entry.role
            for m in self.members.values()
            if m is not member and m.good and not m.failed and "in_sync" in m.dir.flags
        }
        return member.good and any(
            member.entry.role in roles and roles.isdisjoint(good) for roles in self.geometry.groups
        )

    # --- patience --------------------------------------------------------------------------

    def retry(self, step: Callable[[], None]) -> None:
        """Until md takes it: it may be busy for a moment, or until a device has answered.
        AttributeFault of the last try."""
        now_s = time.monotonic()
        end_s, last_s = now_s + GIVE_UP_S, now_s + DEVICES_S
        while True:
            try:
                step()
                return
            except AttributeFault as error:
                now_s = time.monotonic()
                late = now_s >= end_s and (now_s >= last_s or not self.waits_for_devices)
                if late or error.errno not in _PASSING:
                    raise
            time.sleep(TRY_S)

    def until(
        self, condition: Callable[[], bool], problem: str, patience_s: float = GIVE_UP_S
    ) -> None:
        """DriverError with the problem if it does not come in time."""
        end_s = time.monotonic() + patience_s
        while not condition():
            if time.monotonic() >= end_s:
                raise DriverError(f"array {self.name}: {problem} within {patience_s:g} s")
            time.sleep(TRY_S)


def _owes(place: MemberDir) -> bool:
    """Whether it may not have answered all that was sent to it. (To a dead one that is faulty, or a
    spare, nothing is.)"""
    if any(place.in_flight):
        return True
    return place.has_no_path and place.slot >= 0 and "faulty" not in place.flags


def status_of(member: Attached) -> MemberStatus:
    """As the kernel has it now; one that vanished from under us is faulty."""
    entry, place = member.entry, member.dir
    try:
        flags, errors = place.flags, len(place.unacknowledged)
    except AttributeFault:
        flags, errors = frozenset({"faulty"}), 0
    faulty = ("faulty" in flags and not member.changing) or (member.failed and bool(member.gate))
    stands_in = member.standing_in and not errors and "faulty" not in flags
    return MemberStatus(
        member.device,
        entry.role,
        in_sync=member.good and "in_sync" in flags and not faulty,
        faulty=faulty,
        blocked=("blocked" in flags and not stands_in) or member.held_at_gate,
        unacknowledged_errors=0 if faulty else errors,
    )
