"""The results and errors of a driver's calls. `driver.py` lists the calls."""

from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass

from mdcluster.core.events import BlankSpace
from mdcluster.core.model.array import Mismatch, SyncKind
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.model.ranges import Ranges
from mdcluster.errors import MdclusterError

UNREADABLE_SLOT_WARNING = (
    "array %s: %s: cannot read the bitmap slot at sector %d, so the whole array will be "
    "resynced; check that disk"
)
LAST_COPY_GONE_MESSAGE = "{} has the last copy of some data, and is gone; see mdcadm --why"
"""The error for adding a member while the last copy is missing, as md could not attach it."""


class DriverError(MdclusterError):
    """A driver call failed. The message names the array, member, operation and cause."""


class ArrayBusyError(DriverError):
    """The array is in use, so it cannot be stopped or made read-only."""


class MemberLostError(DriverError):
    """A driver call needs a member that md has dropped on this node after an I/O error."""


class HungError(DriverError):
    """md is deadlocked, and neither this operation nor others will return until a reboot."""


@dataclass(frozen=True, slots=True)
class MemberStatus:
    device: DeviceId
    role: int
    in_sync: bool
    faulty: bool
    blocked: bool
    unacknowledged_errors: int


@dataclass(frozen=True, slots=True)
class ArrayStatus:
    array: ArrayId
    members: tuple[MemberStatus, ...]
    write_pending: bool
    thread_idle: bool  # whether md's thread has no failed I/O to handle
    writes_in_flight: int
    suspend_lo_sectors: int
    suspend_hi_sectors: int
    sync_kind: SyncKind | None
    sync_completed_sectors: int
    openers: int
    raid_disks: int
    size_sectors: int  # the space used on each member (md's component_size)
    visible_sectors: int  # the part of `size_sectors` that is exposed to applications
    read_only: bool = False  # whether application writes fail; see `set_read_only`
    device: str = ""  # the kernel's name for the array, or '' with the embedded driver
    has_bitmap: bool = True  # whether writes are recorded in this node's bitmap slot
    nbd_socket: str = ""  # the socket that serves an embedded array
    block_bytes: int = 0  # the logical block size that applications see, or 0 if unknown
    unreadable: Ranges = ()  # the array ranges in which members may hold poison

    @property
    def clean(self) -> bool:
        """Whether no member failure blocks writes. If one does, suspending may not drain writes."""
        has_failure = any(m.blocked or m.unacknowledged_errors for m in self.members)
        return not self.write_pending and self.thread_idle and not has_failure


@dataclass(frozen=True, slots=True)
class SyncStep:
    """The result of one `limit_sync` call, which advances a sync operation by one window.

    `planned_sectors` counts the sectors to copy or compare, and `copied_sectors` equals it only if
    the window is complete. A driver that cannot count sectors raises if the window is incomplete.
    `mismatched_sectors` sums the differences that a check or repair found on each member. The
    kernel's mismatch_cnt counts whole requests of up to 64 KiB.
    `unreadable` lists the array sectors that no in-sync member could supply. A window that would
    write poison to a recovering member stays incomplete and dirty in the bitmap, unless
    `set_unreadable` has listed all these sectors.
    """

    position_sectors: int
    planned_sectors: int
    copied_sectors: int
    next_dirty_sectors: int
    mismatched_sectors: int = 0
    unreadable: Ranges = ()
    mismatches: tuple[Mismatch, ...] = ()  # where a check has found the copies to differ
    blank: BlankSpace | None = None  # None unless a member is thin


SourceCheck = Callable[[ArrayId, Collection[DeviceId]], Awaitable[str | None]]
"""A search of a sync's source members for writes from outside the cluster. '' means none."""
