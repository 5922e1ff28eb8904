"""A member that is attached to a kernel array, and its status."""

import os
from collections.abc import Container
from dataclasses import dataclass, field

from mdcluster.core.model.array import Member, MemberState
from mdcluster.core.model.ids import DeviceId
from mdcluster.host import disk_io, earlier_writes
from mdcluster.md.kernel.error_gates.gates import Disk, ErrorGate
from mdcluster.md.kernel.error_gates.state import GatePhase
from mdcluster.md.kernel.linux.sysfs import MemberDir, SysfsError
from mdcluster.md.results import MemberStatus


@dataclass(eq=False, slots=True)
class AttachedMember:
    entry: Member  # the member's record in the array state
    path: str
    disk_number: tuple[int, int]
    dir: MemberDir
    committed_in_sync: bool  # A commit lists the member as in sync. md may set `in_sync` earlier.
    failed: bool = False  # The driver has stopped using the member.
    in_transition: bool = False  # The driver is removing the member, or has briefly set it faulty.
    transition_count: int = 0  # how often `in_transition` has been set
    # Sectors already copied to this member from a failed mirror, which must not be copied again.
    copied_from_failed_mirror: list[tuple[int, int]] = field(default_factory=list)
    # With an error gate, `dir` describes the gate; `path` and `disk_number` describe the disk.
    gate: ErrorGate | None = None
    unblock_count: int = 0  # This lets `ArrayWatcher` tell a repeated write error from the old one.
    # True if md's `blocked` flag is set here only because raid10 ignores it on the failing member.
    blocked_for_other: bool = False
    # When a read in user space last met a bad sector, on the monotonic clock.
    own_read_failed_s: float = field(default=0.0, init=False)
    # Array sectors that may hold poison, although no commit lists them yet.
    poisoned: tuple[tuple[int, int], ...] = field(default=(), init=False)
    held_other_data: bool = field(default=False, init=False)  # by samples before its recovery
    # Unreadable array sectors that are left out of md's list for this member.
    unmarked: tuple[tuple[int, int], ...] = field(default=(), init=False)
    _node: str = field(default="", init=False)  # the disk under its kernel name, such as /dev/dm-3

    @property
    def io_path(self) -> str:
        """A path that leads to the disk now. `path` may have been renamed, or name another disk."""
        return self._node if self._node and not self.is_at(self.path) else self.path

    def note_kernel_path(self, path: str) -> None:
        self._node = path if self.is_at(path) else ""

    def is_at(self, path: str) -> bool:
        try:
            return os.stat(path).st_rdev == os.makedev(*self.disk_number)
        except OSError:
            return False

    @property
    def disk(self) -> Disk:
        return Disk(self._node or self.path, self.disk_number)

    @property
    def md_major_minor(self) -> tuple[int, int]:
        """The major and minor number that md uses: the error gate's, or else the disk's."""
        return self.gate.device.major_minor if self.gate else self.disk_number

    @property
    def is_gone(self) -> bool:
        return self.gate.device.member_is_gone if self.gate else self.dir.is_gone

    @property
    def gate_phase(self) -> GatePhase | None:
        return self.gate.phase if self.gate else None

    @property
    def has_path_outage(self) -> bool:
        return self.gate is not None and self.gate.state.in_outage

    @property
    def gate_holds_io(self) -> bool:
        """Whether the error gate delays I/O until all nodes have applied this member's failure."""
        if self.gate is None:
            return False
        return self.gate.state.failure_reported or (
            self.failed and self.gate_phase is GatePhase.ISOLATED
        )

    @property
    def device(self) -> DeviceId:
        return self.entry.device

    @property
    def has_earlier_write(self) -> bool:
        """Whether an earlier daemon's write may still reach this member, which is in use."""
        subject = earlier_writes.device_subject(os.makedev(*self.disk_number))
        is_used = not self.failed and self.entry.state is not MemberState.FAULTY
        return is_used and earlier_writes.is_pending(subject)

    @property
    def has_outstanding_io(self) -> bool:
        """Whether the member may have outstanding requests, in flight or queued for a lost path."""
        member_dir = self.dir
        if any(member_dir.in_flight) or self.has_earlier_write:
            return True
        return member_dir.has_no_path and member_dir.slot >= 0 and "faulty" not in member_dir.flags

    def set_in_transition(self, on: bool) -> None:
        """Tell `ArrayWatcher` that the driver is changing the member's state, or has finished."""
        if on:
            self.transition_count += 1
        self.in_transition = on

    def set_flag(self, written_as: str, shown_as: str, *, on: bool) -> None:
        """Set or clear a flag in md's `state` file, which spells some flags differently on read."""
        if on != (shown_as in self.dir.flags):
            self.dir.write("state", written_as if on else f"-{written_as}")


def status_of(member: AttachedMember) -> MemberStatus:
    """Read the member's status from sysfs. A member that has vanished counts as faulty."""
    entry, member_dir = member.entry, member.dir
    try:
        flags, errors = member_dir.flags, len(member_dir.unacknowledged_bad_blocks)
        if not errors and "write_error" in flags and member_dir.bad_blocks:
            errors = 1  # md adds no entry for a failed write to a block that it lists already.
    except SysfsError:
        flags, errors = frozenset({"faulty"}), 0
    faulty = ("faulty" in flags and not member.in_transition) or (
        member.failed and bool(member.gate)
    )
    only_for_other = member.blocked_for_other and not errors and "faulty" not in flags
    return MemberStatus(
        member.device,
        entry.role,
        in_sync=member.committed_in_sync and "in_sync" in flags and not faulty,
        faulty=faulty,
        blocked=("blocked" in flags and not only_for_other) or member.gate_holds_io,
        unacknowledged_errors=0 if faulty else errors,
    )


def flush_disk(
    path: str, number: tuple[int, int], only_errnos: Container[int | None] | None = None
) -> str | None:
    """Return why the flush failed, or None. If `only_errnos` is given, other errors are ignored."""
    try:
        code = disk_io.flush_disk(path, os.makedev(*number))
    except OSError:
        return None  # `ArrayWatcher` reports a device that has vanished.
    is_failure = code and (only_errnos is None or code in only_errnos)
    return f"flush: {os.strerror(code)}" if is_failure else None
