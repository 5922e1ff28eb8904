"""The members of an embedded array and their state changes. `array.py` lists the rules."""

import errno
import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Final

from mdcluster.core.model import ranges
from mdcluster.core.model.array import Member as MemberEntry
from mdcluster.core.model.array import MemberState
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.model.ranges import Range, Ranges
from mdcluster.md.embedded.writes import WriteTracker
from mdcluster.md.io.buffers import aligned_buffer
from mdcluster.md.io.faults import IoPurpose
from mdcluster.md.io.member import ALIGN_MAX_BYTES, MemberIo
from mdcluster.md.io.queue import RequestTimeoutError
from mdcluster.md.raid import CopyLocation, Geometry
from mdcluster.md.results import DriverError, MemberLostError, MemberStatus
from mdcluster.md.salvage import MEDIUM_ERRORS
from mdcluster.metadata.superblock import SECTOR
from mdcluster.scheduling.clock import boottime_ms

_LOG = logging.getLogger(__name__)
BAD_RANGES_MAX: Final = 20
"""A member with more bad ranges than this in an hour is failed, like md's max_read_errors."""
REJECTED_IO_REPORT_INTERVAL_MS: Final = 10_000
_HOUR_MS: Final = 3_600_000
_PER_REQUEST_ERRNOS: Final = (errno.ENOSPC, errno.EDQUOT, errno.ENODATA, errno.EILSEQ)
"""Errors that concern one request, not the whole disk, and that every node would get."""


class SectorReadError(OSError):
    """A read failed on a member that is otherwise healthy."""


@dataclass(eq=False, slots=True)
class EmbeddedMember:
    entry: MemberEntry
    io: MemberIo
    in_sync: bool
    failed: bool = False  # no longer used on this node, even if the failure is not yet committed
    faulty: bool = False  # the cluster has committed the failure, and this node has applied it
    blocked: bool = False
    unacknowledged_errors: int = 0
    failure_reported: bool = False
    bad_ranges: Ranges = ()  # member sectors whose reads have failed since `bad_ranges_since_ms`
    bad_ranges_since_ms: int = 0

    @property
    def role(self) -> int:
        """The member's role in the array, or -1 for a spare."""
        return self.entry.role

    @property
    def readable(self) -> bool:
        return self.in_sync and not self.failed

    def sector_of(self, copy: CopyLocation) -> int:
        return self.entry.data_offset_sectors + copy.offset_sectors


class MemberSet:
    """The attached members of one array.

    `report_failure` is called once per failed member, and `on_failure` when a member with a role is
    dropped. `report_rejected_io` reports, rate-limited, errors like the last good member's ENOSPC.
    """

    def __init__(
        self,
        name: str,
        geometry: Geometry,
        members: Iterable[EmbeddedMember],
        writes: WriteTracker,
        *,
        report_failure: Callable[[DeviceId, str], None],
        on_failure: Callable[[], None],
        report_rejected_io: Callable[[DeviceId, str], None],
    ) -> None:
        self._report_rejected_io = report_rejected_io
        self._next_rejection_report_ms = 0
        self.name = name
        self.geometry = geometry
        self._members = {member.entry.device: member for member in members}
        self._writes = writes
        self._detached: list[MemberIo] = []  # detached members that still have writes in flight
        self._report_failure = report_failure
        self._on_failure = on_failure

    def __iter__(self) -> Iterator[EmbeddedMember]:
        return iter(list(self._members.values()))

    def __contains__(self, device: DeviceId) -> bool:
        return device in self._members

    def attach(self, member: EmbeddedMember) -> None:
        self._members[member.entry.device] = member

    def detach(self, member: EmbeddedMember) -> None:
        """Detach a member. `wait_for_writes` still waits for its outstanding writes."""
        member.failed = True  # A write in flight must not count this member as written.
        del self._members[member.entry.device]
        self._detached = [io for io in (*self._detached, member.io) if io.writes_in_flight]
        self._writes.wake_waiters()

    async def wait_for_writes(self) -> None:
        """Wait without a deadline until no write can reach any attached or detached member."""
        for io in (*(member.io for member in self), *self._detached):
            await io.wait_for_writes()

    async def read(
        self, member: EmbeddedMember, at: int, into: memoryview, purpose: IoPurpose = IoPurpose.DATA
    ) -> None:
        """Read from a member. A bad sector raises BadSectorError. Other errors fail the member."""
        reading = member.io.start_read(at, into, purpose).future
        span = at, at + len(into) // SECTOR
        await self.await_io_or_fail_member(member, reading, f"read of sector {at}", (span, purpose))

    async def _tolerate_bad_sector(
        self, member: EmbeddedMember, span: Range, purpose: IoPurpose
    ) -> bool:
        try:
            await member.io.read(0, aligned_buffer(ALIGN_MAX_BYTES), purpose)
        except OSError:
            return False
        if boottime_ms() >= member.bad_ranges_since_ms + _HOUR_MS:
            member.bad_ranges, member.bad_ranges_since_ms = (), boottime_ms()
        if ranges.difference([span], member.bad_ranges):
            lo, hi = span
            _LOG.warning(
                "array %s: %s: cannot read %d sectors at %d",
                self.name,
                member.io.path,
                hi - lo,
                lo,
            )
        member.bad_ranges = ranges.merged_to_count(
            ranges.union(member.bad_ranges, [span]), BAD_RANGES_MAX + 1
        )
        # Bad sectors that a sync finds never fail a member: the sync repairs or copies around them.
        tolerated = len(member.bad_ranges) <= BAD_RANGES_MAX or purpose is IoPurpose.COPY
        return tolerated or self.is_last_good(member)

    async def await_io_or_fail_member[T](
        self,
        member: EmbeddedMember,
        access: Awaitable[T],
        what: str,
        reads: tuple[Range, IoPurpose] | None = None,
    ) -> T:
        """Await `access`, and fail the member if the access fails or times out.

        The last in-sync mirror has no deadline. There is no other copy to fall back on, and a
        timed-out write that was answered with EIO could later overwrite newer data.
        """
        try:
            return await access
        except RequestTimeoutError as late:
            self.note_error(member, f"{what}: {late.strerror}")
            if member.failed:
                raise
            answer: T = await late.final_result()
            return answer
        except OSError as error:
            why = f"{what}: {error.strerror or error}"
            if (
                reads
                and error.errno in MEDIUM_ERRORS
                and await self._tolerate_bad_sector(member, *reads)
            ):
                raise SectorReadError(errno.EIO, why, member.io.path) from error
            if error.errno in _PER_REQUEST_ERRNOS and self.is_last_good(member):
                if boottime_ms() >= self._next_rejection_report_ms:
                    self._next_rejection_report_ms = boottime_ms() + REJECTED_IO_REPORT_INTERVAL_MS
                    self._report_rejected_io(member.entry.device, why)
            else:
                self.note_error(member, why)
            raise

    def members_in_role(self, role: int) -> list[EmbeddedMember]:
        """Return the working members in this role. There are two during a replacement."""
        return [m for m in self._members.values() if m.role == role and not m.failed]

    def compact_roles(self, shape: Geometry) -> None:
        """Renumber the roles in use as 0, 1, ... in their current order, and switch to `shape`."""
        ranked = sorted((m for m in self if m.role >= 0), key=lambda m: m.role)
        if len(ranked) > shape.raid_disks:
            raise DriverError(
                f"array {self.name}: {len(ranked)} members are in use, more than {shape.raid_disks}"
            )
        for role, member in enumerate(ranked):
            member.entry = replace(member.entry, role=role)
        self.geometry = shape

    @property
    def degraded(self) -> bool:
        roles = {m.role for m in self._members.values() if m.readable}
        return not roles.issuperset(range(self.geometry.raid_disks))

    @property
    def has_vacant_role(self) -> bool:
        """Whether some role has no member that receives writes, not even a recovering member."""
        roles = {m.role for m in self._members.values() if not m.failed}
        return not roles.issuperset(range(self.geometry.raid_disks))

    @property
    def recovering(self) -> list[EmbeddedMember]:
        members = self._members.values()
        return [m for m in members if m.role >= 0 and not m.in_sync and not m.failed]

    @property
    def failure_pending(self) -> bool:
        """Whether writes are blocked until the cluster has committed a member's failure."""
        return self._writes.failure_pending or any(m.blocked for m in self._members.values())

    @property
    def writes_in_flight(self) -> int:
        return sum(m.io.writes_in_flight for m in self._members.values() if not m.faulty)

    def is_last_good(self, member: EmbeddedMember) -> bool:
        """Whether the member holds the only readable copy of some data."""
        good = {m.role for m in self._members.values() if m.readable and m is not member}
        return member.readable and any(
            member.role in group and group.isdisjoint(good) for group in self.geometry.mirror_sets
        )

    def note_error(self, member: EmbeddedMember, why: str) -> None:
        """Report a failed access. Unless the member is a last copy, drop it and block writes."""
        if member.failed:
            return
        last = self.is_last_good(member)
        if not last:
            self._stop_using(member)
            member.unacknowledged_errors += 1
        if not (last and member.failure_reported):
            member.failure_reported = True
            kept = " (the last good member: kept)" if last else ""
            _LOG.warning("array %s: %s failed: %s%s", self.name, member.io.path, why, kept)
            self._report_failure(member.entry.device, why)

    def _stop_using(self, member: EmbeddedMember) -> None:
        member.failed = True
        member.io.shut_down()
        if member.role >= 0:
            member.blocked = True
            self._on_failure()
        self._writes.wake_waiters()

    def fail(self, device: DeviceId, *, even_last: bool = False) -> bool:
        """Set a member faulty and block writes. Return False if it was already faulty."""
        member = self.get(device)
        if member.faulty:
            return False
        if self.is_last_good(member) and not even_last:
            raise MemberLostError(
                f"array {self.name}: {member.io.path} is the last good member, it cannot be failed"
            )
        if not member.failed:
            self._stop_using(member)
        member.faulty, member.in_sync = True, False
        member.unacknowledged_errors = 0
        return True

    def unblock(self, device: DeviceId) -> None:
        """Clear a faulty member's `blocked` flag. Ignore a device that is not attached."""
        member = self._members.get(device)
        if member is None:
            return
        if member.blocked and not member.faulty:
            raise DriverError(
                f"array {self.name}: {member.io.path} is not faulty; its writes stay blocked"
            )
        member.blocked = False
        self._writes.wake_waiters()

    def activate(self) -> None:
        """Let new and blocked writes proceed, unless a member still has its `blocked` flag."""
        self._writes.awaiting_activation = False
        self._writes.failure_pending = any(
            m.blocked and m.role >= 0 for m in self._members.values()
        )
        self._writes.wake_waiters()

    async def remove(self, device: DeviceId) -> None:
        member = self.get(device)
        if member.role >= 0 and not member.faulty:
            raise DriverError(f"array {self.name}: {member.io.path} is in use, fail it first")
        self.detach(member)
        await member.io.close()

    def mark_in_sync(self, device: DeviceId) -> None:
        member = self.get(device)
        if member.failed:
            raise MemberLostError(f"array {self.name}: {member.io.path} is failed, not recovered")
        if member.role < 0:
            raise DriverError(f"array {self.name}: {member.io.path} is a spare, not recovered")
        member.in_sync = True
        member.entry = replace(member.entry, state=MemberState.IN_SYNC)

    def get(self, device: DeviceId) -> EmbeddedMember:
        member = self._members.get(device)
        if member is None:
            raise DriverError(f"array {self.name}: device {device} is not attached on this node")
        return member

    def status(self) -> tuple[MemberStatus, ...]:
        found = sorted(self._members.values(), key=lambda m: (m.role < 0, m.role, m.entry.number))
        return tuple(
            MemberStatus(
                m.entry.device, m.role, m.in_sync, m.faulty, m.blocked, m.unacknowledged_errors
            )
            for m in found
        )
