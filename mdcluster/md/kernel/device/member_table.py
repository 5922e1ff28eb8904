"""The member table of a kernel array, and queries about its members. It changes nothing in md."""

import errno
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.host.caches.members import BlockingSwitch
from mdcluster.md.kernel.device.array_device import (
    DISK_TIMEOUT_S,
    DISK_UNRESPONSIVE_AFTER_S,
    MD_TIMEOUT_S,
    ArrayDevice,
    poll_delays_s,
)
from mdcluster.md.kernel.device.attached_member import AttachedMember, status_of
from mdcluster.md.kernel.device.direct_io import DirectIo
from mdcluster.md.kernel.error_gates.gates import Disk, ErrorGates
from mdcluster.md.kernel.error_gates.state import GatePosition
from mdcluster.md.kernel.linux.sysfs import MemberDir, SysfsError, block_name
from mdcluster.md.raid import Geometry
from mdcluster.md.results import DriverError, MemberStatus

_TRANSIENT_ERRNOS: Final = (errno.EBUSY, errno.EAGAIN)


@dataclass(eq=False)
class MemberTable:
    md: ArrayDevice
    gates: ErrorGates | None
    members: Mapping[DeviceId, AttachedMember] = field(default_factory=dict)
    # The in-sync members that have failed since writes were last unblocked.
    failed_since_unblock: tuple[AttachedMember, ...] = ()
    was_degraded: bool = False  # If True, md's next sync also copies chunks written while degraded.
    on_members_changed: Callable[[], None] = lambda: None
    on_member_failing: Callable[[], None] = lambda: None
    # md cannot block writes for a detached member, so they stay suspended while a node may read it.
    # These members could not be attached again, and have not been unblocked yet.
    left_detached: frozenset[DeviceId] = field(default=frozenset(), init=False)
    # The previous daemon may have detached a member, so its suspension lasts until `activate`.
    inherited_suspension: bool = field(default=False, init=False)
    # The declarations in the newest commit. A member's entry keeps the one from its attachment.
    protected_caches: Mapping[DeviceId, bool] = field(default_factory=dict, init=False)
    newest_commit: ArrayState | None = field(default=None, init=False)  # It may be unapplied.

    def __post_init__(self) -> None:
        self.direct_io = DirectIo(self.is_dropped)

    def is_dropped(self, device: DeviceId | None) -> bool:
        state = self.newest_commit
        return state is not None and all(m.device != device for m in state.writable)

    @property
    def name(self) -> str:
        return self.md.name

    @property
    def geometry(self) -> Geometry:
        return self.md.geometry

    def member_statuses(self) -> tuple[MemberStatus, ...]:
        found = sorted(
            self.members.values(), key=lambda m: (m.entry.role < 0, m.entry.role, m.entry.number)
        )
        return tuple(status_of(member) for member in found)

    @property
    def writes_in_flight(self) -> int:
        members = (
            m for m in self.members.values() if not (m.gate and (m.failed or m.gate_holds_io))
        )
        return sum(m.dir.writes_in_flight for m in members if "faulty" not in m.dir.flags)

    @property
    def has_path_outage(self) -> bool:
        return any(member.has_path_outage for member in self.members.values())

    @property
    def io_waits_at_gate(self) -> bool:
        """Whether an error gate holds I/O until a path or this node's I/O lease returns."""
        gates = (member.gate for member in self.members.values())
        return self.has_path_outage or any(gate and gate.state.paused for gate in gates)

    @property
    def has_closed_gate(self) -> bool:
        gates = (member.gate for member in self.members.values())
        return any(gate and gate.state.position is GatePosition.CLOSED for gate in gates)

    @property
    def waits_for_devices(self) -> bool:
        """Whether md may be waiting for a request that a member has not yet completed."""
        for member in self.members.values():
            with suppress(SysfsError):  # The member is being removed.
                if member.has_outstanding_io:
                    return True
        return self.md.dir.has_io_in_flight and not self.pending_failure()

    def why_members_cannot_change(self) -> Refusal | None:
        """Return why a change of members would block, or None. The reason is a pending failure, or
        a member that has completed none of its requests for `DISK_UNRESPONSIVE_AFTER_S`."""
        end_s, delays_s = time.monotonic() + DISK_UNRESPONSIVE_AFTER_S, poll_delays_s()
        before = {member: member.dir.completed_requests for member in self.members.values()}
        while True:
            silent = [
                m
                for m, n in before.items()
                if m.has_outstanding_io and m.dir.completed_requests == n
            ]
            failure = self.pending_failure()
            if not (failure or silent):
                return None
            if time.monotonic() >= end_s:
                why = failure or f"{silent[0].path} does not answer"
                cause = f"{why}; md cannot change members until that is resolved"
                return Refusal(Code.PREPARE_FAILED, cause)
            time.sleep(next(delays_s))

    def pending_failure(self) -> str | None:
        """Return a text that names a member whose failure still blocks writes, or None."""
        return self.pending_failure_of(self.members.values())

    @staticmethod
    def pending_failure_of(members: Iterable[AttachedMember]) -> str | None:
        for member in members:
            status = status_of(member)
            if status.blocked or (status.unacknowledged_errors and not status.faulty):
                return f"the failure of {member.path} is pending"
        return None

    def unrepaired_reads(self, member: AttachedMember) -> tuple[tuple[int, int], ...]:
        """Return the member's new bad blocks, if only reads have caused them. md sets `write_error`
        and `want_replacement` before it lists a failed write. The driver clears the first flag on a
        last copy, which in an odd raid10 can still have a mirror that took the write."""
        with suppress(SysfsError):  # The member is being removed.
            extents = member.dir.unacknowledged_bad_blocks if member.gate else ()
            if extents and (flags := member.dir.flags).isdisjoint(("write_error", "faulty")):
                sets = sum(member.entry.role in roles for roles in self.md.geometry.mirror_sets)
                is_in_doubt = "want_replacement" in flags or sets > 1
                return () if is_in_doubt and self.is_last_in_sync_copy(member) else extents
        return ()

    @property
    def waits_for_disk_or_failure(self) -> bool:
        """Whether a pending member failure or a slow disk explains why md is not responding."""
        return bool(self.pending_failure()) or self.waits_for_devices

    @property
    def is_idle_and_healthy(self) -> bool:
        """Whether no failure is pending, md is retrying no request, and no write is in flight."""
        return not self.pending_failure() and self.md.raid_thread_idle and not self.writes_in_flight

    @property
    def vacant_roles(self) -> frozenset[int]:
        in_use = {m.entry.role for m in self.members.values() if not m.failed}
        return frozenset(range(self.md.geometry.raid_disks)) - in_use

    @property
    def members_with_role(self) -> list[AttachedMember]:
        return [m for m in self.members.values() if m.entry.role >= 0 and not m.failed]

    @property
    def in_sync_members(self) -> list[AttachedMember]:
        return [m for m in self.members.values() if m.committed_in_sync and not m.failed]

    @property
    def recovering_members(self) -> list[AttachedMember]:
        """The members that have a role and get writes, but are not yet committed as in sync."""
        return [m for m in self.members_with_role if not m.committed_in_sync]

    def add(self, member: AttachedMember) -> None:
        """Add a member. The mapping is replaced, because other threads read it without a lock."""
        member.dir.enable_iostats()
        with suppress(SysfsError):  # An inherited member may be gone.
            member.note_kernel_path(str(self.md.dev / block_name(member.disk_number, self.md.root)))
        if member.gate is not None:
            member.gate.probed_disk = member.disk
            member.gate.list_mirrors = partial(self._mirrors, member)
            member.gate.is_last_copy = partial(self._is_last_copy_in_md, member)
            member.gate.before_reopening = partial(self._switch_cache_off, member, BlockingSwitch())
            member.gate.on_member_failing = lambda: self.on_member_failing()  # noqa: PLW0108 - late binding
        self.members = {**self.members, member.device: member}
        self.left_detached -= {member.device}

    def _switch_cache_off(self, member: AttachedMember, switch: BlockingSwitch) -> None:
        """A disk that has lost power may come back with its write cache on."""
        is_protected = self.protected_caches.get(member.device, member.entry.protected_cache)
        if not (is_protected or self.md.read_only):
            switch.run(member.io_path)

    def _mirrors(self, member: AttachedMember) -> list[list[Disk]]:
        good = [m for m in self.in_sync_members if m is not member]
        groups = (group for group in self.md.geometry.mirror_sets if member.entry.role in group)
        return [[m.disk for m in good if m.entry.role in group] for group in groups]

    def _is_last_copy_in_md(self, member: AttachedMember) -> bool:
        """Return whether md has no other copy of some of this member's data. A mirror that only the
        driver has failed, and md has not, still counts as a copy."""
        others = (m for m in self.members.values() if m is not member and m.committed_in_sync)
        roles = {m.entry.role for m in others if "faulty" not in m.dir.flags}
        groups = (group for group in self.geometry.mirror_sets if member.entry.role in group)
        return member.committed_in_sync and any(group.isdisjoint(roles) for group in groups)

    def remove(self, device: DeviceId) -> None:
        member = self.members.get(device)
        self.members = {d: m for d, m in self.members.items() if d != device}
        if member and member.gate and self.gates:
            self.gates.remove(member.gate)

    def require_member(self, device: DeviceId) -> AttachedMember:
        member = self.members.get(device)
        if member is None:
            raise DriverError(f"array {self.md.name}: device {device} is not attached on this node")
        return member

    def other_in_sync_members(self, member: AttachedMember) -> list[AttachedMember]:
        """Return the other members that md considers in sync, even if no commit says so yet."""
        others = [m for m in self.members.values() if m is not member and not m.failed]
        return [m for m in others if "in_sync" in m.dir.flags]

    def mark_failed(self, member: AttachedMember) -> None:
        if not member.failed and (member.committed_in_sync or "in_sync" in member.dir.flags):
            self.failed_since_unblock += (member,)
        member.failed = self.was_degraded = True

    @property
    def failed_members_with_blocked_writes(self) -> list[AttachedMember]:
        """Failed members that may hold the only copy of a write that is still blocked. md will
        acknowledge that write (raid1.c, raid1_end_write_request: R1BIO_Uptodate stays set)."""
        return [
            *self.failed_since_unblock,
            *(m for m in self.in_sync_members if "faulty" in m.dir.flags),
        ]

    def is_last_in_sync_copy(self, member: AttachedMember) -> bool:
        good = {
            m.entry.role
            for m in self.in_sync_members
            if m is not member and "in_sync" in m.dir.flags
        }
        return member.committed_in_sync and any(
            member.entry.role in roles and roles.isdisjoint(good)
            for roles in self.md.geometry.mirror_sets
        )

    def awaits_successor(self, member: AttachedMember) -> bool:
        """Return whether md needs the member only until it has marked others as in sync, which the
        newest commit asks for."""
        state = self.newest_commit
        if state is None or not self.is_last_in_sync_copy(member):
            return False
        promoted = {m.device for m in state.in_sync}
        others = (m for m in self.members_with_role if m is not member and m.device in promoted)
        roles = {m.entry.role for m in others if "faulty" not in m.dir.flags}
        groups = (group for group in self.geometry.mirror_sets if member.entry.role in group)
        return all(not group.isdisjoint(roles) for group in groups)

    @property
    def lacks_redundancy(self) -> bool:
        return any(self.is_last_in_sync_copy(member) for member in self.members.values())

    @property
    def uses_error_gates(self) -> bool:
        """Whether members get error gates. A read-only array has no writes to protect."""
        return self.gates is not None and self.gates.enabled and not self.md.read_only

    @property
    def ungated_members(self) -> list[AttachedMember]:
        members = self.members.values()
        return [m for m in members if self.uses_error_gates and not m.gate and not m.failed]

    @property
    def unguarded_members(self) -> list[AttachedMember]:
        """The members whose error gates an older release has made."""
        members = self.members.values()
        return [m for m in members if m.gate and not (m.gate.device.guard.path or m.failed)]

    @property
    def unknown_devices(self) -> list[MemberDir]:
        known = {member.dir.name for member in self.members.values()}
        return [place for place in self.md.dir.members() if place.name not in known]

    def retry_while_busy(self, step: Callable[[], None]) -> None:
        """Repeat `step` while md is busy: for `MD_TIMEOUT_S`, or for `DISK_TIMEOUT_S` while md
        waits for a disk. Then raise the last SysfsError."""
        now_s, delays_s = time.monotonic(), poll_delays_s()
        end_s, last_s = now_s + MD_TIMEOUT_S, now_s + DISK_TIMEOUT_S
        while True:
            try:
                step()
                return
            except SysfsError as error:
                now_s = time.monotonic()
                late = now_s >= end_s and (now_s >= last_s or not self.waits_for_devices)
                if late or error.errno not in _TRANSIENT_ERRNOS:
                    raise
            time.sleep(next(delays_s))
