"""A member that a kernel array has attached, and its status. Blocking."""

import os
from collections.abc import Container
from dataclasses import dataclass, field

from mdcluster.core.model import DeviceId, Member
from mdcluster.md.driver import MemberStatus
from mdcluster.md.kernel.failure import Phase
from mdcluster.md.kernel.gates import Disk, Gate
from mdcluster.md.kernel.sysfs import AttributeFault, MemberDir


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
    unblocks: int = 0  # a last copy can fail again right after each
    standing_in: bool = False  # `blocked` only for another member: see `Failures._block_writes`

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

    @property
    def owes_io(self) -> bool:
        """Whether it may not have answered all requests. A faulty member or a spare gets none."""
        place = self.dir
        if any(place.in_flight):
            return True
        return place.has_no_path and place.slot >= 0 and "faulty" not in place.flags

    def set_changing(self, on: bool) -> None:
        """Whoever looks at it compares `changes` before and after."""
        self.changes += on
        self.changing = on

    def set_flag(self, word: str, shown: str, *, on: bool) -> None:
        """A word of `state`, and how it is shown there."""
        if on != (shown in self.dir.flags):
            self.dir.write("state", word if on else f"-{word}")


def status_of(member: Attached) -> MemberStatus:
    """As the kernel has it now; one that vanished from under us is faulty."""
    entry, place = member.entry, member.dir
    try:
        flags, errors = place.flags, len(place.unacknowledged)
        if not errors and "write_error" in flags and place.bad_blocks:
            errors = 1  # md adds no entry for a failed write to a block that it lists already.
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


def flush(path: str, number: tuple[int, int], only: Container[int | None] | None = None) -> str:
    """Why the flush failed, or ''. The kernel sends none to a write-through device.

    only: the error numbers that count.
    """
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return ""  # a device that has vanished is handled elsewhere
    try:
        if os.fstat(fd).st_rdev == os.makedev(*number):  # or the name was reassigned
            os.fsync(fd)
    except OSError as error:
        return f"flush: {error.strerror}" if only is None or error.errno in only else ""
    finally:
        os.close(fd)
    return ""
