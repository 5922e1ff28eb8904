"""The embedded driver, which runs arrays in user space on image files or block devices.

It has the semantics of `mdcluster.md.driver`, but needs neither root nor a kernel module. Each
running array is served over NBD on the Unix socket `<nbd_dir>/<array name>.sock`.
"""

import asyncio
import logging
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from copy import copy
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from mdcluster.core.model.array import ArrayState, Member, MemberState, SyncKind
from mdcluster.core.model.changes import FailureKind
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.model.ranges import Ranges
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.copies.reads import Demotions
from mdcluster.formatting import plural
from mdcluster.host.blockdev import DiskIdentity
from mdcluster.md.activity import ActivitySample, RequestCounts
from mdcluster.md.driver import BitsOnlyOnTargetsError, Listener
from mdcluster.md.embedded.array import ArraySettings, EmbeddedArray
from mdcluster.md.embedded.members import EmbeddedMember
from mdcluster.md.embedded.nbd.protocol import NbdError
from mdcluster.md.embedded.nbd.server import NbdServer
from mdcluster.md.embedded.no_kernel import WithoutKernel
from mdcluster.md.embedded.sync import BITMAP_SYNC_KINDS, SyncCopier, next_dirty
from mdcluster.md.io.counters import IoCounters
from mdcluster.md.io.faults import FaultInjector
from mdcluster.md.io.member import IoSettings, MemberIo, TimedOutWrites
from mdcluster.md.raid import GeometryError, geometry_of
from mdcluster.md.results import (
    LAST_COPY_GONE_MESSAGE,
    ArrayBusyError,
    ArrayStatus,
    DriverError,
    SourceCheck,
    SyncStep,
)
from mdcluster.md.scrub import ScrubRun
from mdcluster.write_gate import GateCheck

STOP_DRAIN_TIMEOUT_S: Final = 1.0
"""How long stopping an array waits for the reads and flushes in flight."""
SLOW_STOP_WARNING_S: Final = 5.0
_LOG = logging.getLogger(__name__)
_ARRAY_NAME_PATTERN: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.:+-]{0,63}")


@dataclass(eq=False, slots=True)
class _AssembledArray:
    array: EmbeddedArray
    socket: Path
    sync: SyncCopier | None = None
    server: NbdServer | None = None

    @property
    def openers(self) -> int:
        return self.server.connections if self.server is not None else 0


class EmbeddedDriver(WithoutKernel):
    """The user-space implementation of `Driver`.

    I/O threads call `gate_check` right before each write of a sync, and `before_write`, which may
    raise OSError, before every write. A bit is cleared `bitmap_clear_ms` after the last write to
    its chunk. `is_only_daemon` returns False if another mdclusterd on this host may lock members.
    """

    serial_suspend: Final = False  # whether nodes must take turns to suspend writes

    def __init__(
        self,
        nbd_dir: Path,
        gate_check: GateCheck,
        *,
        is_only_daemon: Callable[[], bool],
        before_write: Callable[[str, DiskIdentity], None],
        write_deadline_ms: int = 10_000,
        injector: FaultInjector | None = None,
        bitmap_clear_ms: int = 5_000,
    ) -> None:
        if write_deadline_ms < 1 or bitmap_clear_ms < 1:
            raise ValueError("deadline and clear time must be positive")
        self._nbd_dir = nbd_dir
        self._gate_check = gate_check
        self._find_foreign_write: SourceCheck | None = None
        self._bitmap_clear_delay_s = bitmap_clear_ms / 1000
        self._io_settings = IoSettings(
            write_deadline_ms, TimedOutWrites(), injector, is_only_daemon, before_write
        )
        self._listeners: list[Listener] = []
        self._arrays: dict[ArrayId, _AssembledArray] = {}
        self._read_leases: dict[ArrayId, int] = {}

    # --- starting and stopping arrays -------------------------------------------------------

    @property
    def strangers(self) -> tuple[str, ...]:  # running arrays that were not taken over
        return ()

    @property
    def in_use(self) -> dict[DeviceId, DiskIdentity]:  # the disks that md has open
        return dict(pair for array in self._arrays for pair in self.in_use_by(array).items())

    def in_use_by(self, array: ArrayId) -> dict[DeviceId, DiskIdentity]:
        assembled_array = self._arrays.get(array)
        members = assembled_array.array.members if assembled_array else ()
        return {m.entry.device: m.io.identity for m in members if not m.faulty}

    def member_on(self, disk: DiskIdentity) -> DeviceId | None:
        members = (m for running in self._arrays.values() for m in running.array.members)
        return next((m.entry.device for m in members if m.io.identity == disk), None)

    def io_counters(self) -> Iterator[tuple[ArrayId, DeviceId, IoCounters]]:
        for array, assembled_array in self._arrays.items():
            yield from (
                (array, m.entry.device, m.io.counters) for m in assembled_array.array.members
            )

    def activity(self, array: ArrayId) -> ActivitySample:
        assembled_array = self._get_array(array)
        return ActivitySample(
            assembled_array.server.counts.copy() if assembled_array.server else RequestCounts(),
            {m.entry.device: copy(m.io.counters) for m in assembled_array.array.members},
        )

    @property
    def outlives_daemon(self) -> bool:
        return False

    async def inherit(self, states: Iterable[ArrayState]) -> tuple[ArrayId, ...]:
        return ()

    async def assemble(
        self,
        state: ArrayState,
        paths: dict[DeviceId, str],
        slot_offset_sectors: int,
        *,
        read_only: bool,
    ) -> None:
        if state.uuid in self._arrays:
            raise DriverError(f"array {state.name} is already assembled")
        socket = self._socket_of(state)
        read_only = read_only or slot_offset_sectors < 0
        members: list[EmbeddedMember] = []
        try:
            geometry_of(state)
            for entry in state.writable:
                if entry.device in paths:
                    members.append(
                        await self._open_member(entry, paths[entry.device], read_only, members)
                    )
            array = self._build_array(state, members, slot_offset_sectors, read_only)
            if slot_offset_sectors >= 0 and array.has_bitmap:
                await array.load_bits()
        except (DriverError, GeometryError, OSError) as error:
            await _close_members(members)
            raise DriverError(f"array {state.name} cannot be assembled: {error}") from error
        self._arrays[state.uuid] = _AssembledArray(array, socket)

    def _socket_of(self, state: ArrayState) -> Path:
        socket = self._nbd_dir / f"{state.name}.sock"
        if not _ARRAY_NAME_PATTERN.fullmatch(state.name) or len(str(socket).encode()) > 107:
            raise DriverError(f"{socket} is not a valid socket name; rename array {state.name!r}")
        if any(array.socket == socket for array in self._arrays.values()):
            raise DriverError(f"another array with the name {state.name} is assembled here")
        return socket

    async def _open_member(
        self, entry: Member, path: str, read_only: bool, beside: Iterable[EmbeddedMember] = ()
    ) -> EmbeddedMember:
        io = await MemberIo.open(path, self._io_settings, read_only=read_only)
        used = [*beside, *(m for r in self._arrays.values() for m in r.array.members)]
        for other in used:
            if other.io.identity == io.identity:
                await io.close()
                raise DriverError(f"{path} is already in use as {other.io.path}")
        return EmbeddedMember(entry, io, in_sync=entry.state is MemberState.IN_SYNC)

    def _build_array(
        self, state: ArrayState, members: list[EmbeddedMember], slot: int, read_only: bool
    ) -> EmbeddedArray:
        def report(device: DeviceId, why: str) -> None:
            for listener in list(self._listeners):
                listener.member_failed(state.uuid, device, why, FailureKind.NONE)

        def report_bad_sectors(found: Ranges) -> None:
            for listener in list(self._listeners):
                listener.bad_sectors(state.uuid, found, None)

        def report_refusal(device: DeviceId, why: str) -> None:
            for listener in list(self._listeners):
                listener.member_failed(state.uuid, device, why, FailureKind.REFUSED)

        reports = report, report_bad_sectors, report_refusal
        settings = ArraySettings(slot, read_only, self._bitmap_clear_delay_s, *reports)
        array = EmbeddedArray(state, members, settings)
        array.read_lease_end_ms = self._read_leases.get(state.uuid)
        for member in members:
            array.check_member(member)
        good = {member.role for member in members if member.in_sync}
        for group in array.geometry.mirror_sets:
            if group.isdisjoint(good):
                raise DriverError(f"no member in sync has any of the roles {sorted(group)}")
        return array

    async def run(self, array: ArrayId) -> None:
        """Start the array's NBD server, unless it is running or the array exposes no data."""
        assembled_array = self._get_array(array)
        if assembled_array.server is not None or not assembled_array.array.visible_sectors:
            return
        served = assembled_array.array
        server = NbdServer(
            assembled_array.socket, served.name, served, align_bytes=served.align_bytes
        )
        try:
            await server.start()
        except NbdError as error:
            raise DriverError(f"array {assembled_array.array.name} cannot run: {error}") from error
        assembled_array.server = server

    async def set_read_only(self, array: ArrayId, on: bool) -> None:
        """Set or clear read-only mode. NBD clients see the new flag when they next connect."""
        assembled_array = self._get_array(array)
        if on and not assembled_array.array.admin_read_only:
            _refuse_if_in_use(assembled_array)
        assembled_array.array.admin_read_only = on
        if on and assembled_array.sync is not None:
            await assembled_array.sync.stop()
            assembled_array.sync = None

    async def why_in_use(self, array: ArrayId) -> Refusal | None:
        assembled_array = self._get_array(array)
        if assembled_array.array.members.failure_pending and not assembled_array.array.is_spectator:
            await asyncio.sleep(STOP_DRAIN_TIMEOUT_S)  # Give the cluster time to unblock writes.
        try:
            _refuse_if_in_use(assembled_array)
        except ArrayBusyError as error:
            return Refusal(Code.PREPARE_FAILED, str(error))
        return None

    async def stop(self, array: ArrayId, *, force: bool = False) -> bool:
        assembled_array = self._get_array(array)
        if not force:
            _refuse_if_in_use(assembled_array)
        return await self._shut_down(array, assembled_array)

    async def _shut_down(self, array: ArrayId, assembled_array: _AssembledArray) -> bool:
        """Quiesce the array and close its members. A cancelled call can safely be repeated."""
        warning = asyncio.get_running_loop().call_later(
            SLOW_STOP_WARNING_S,
            _LOG.warning,
            "array %s: not stopped yet: I/O to a member is still in flight",
            assembled_array.array.name,
        )
        try:
            await self._quiesce(assembled_array)
        finally:
            warning.cancel()
        if self._arrays.get(array) is assembled_array:
            del self._arrays[array]
        await _close_members(assembled_array.array.members)
        return assembled_array.array.all_writes_complete

    async def _quiesce(self, array: _AssembledArray) -> None:
        """Disconnect all users, and wait until no write can still reach a member."""
        target = array.array
        target.writes.close()
        await target.writes.wait_until_finished()
        if array.server is not None:
            await array.server.stop(STOP_DRAIN_TIMEOUT_S)
        if array.sync is not None:
            await array.sync.stop()
        await target.bitmap.close()
        with suppress(OSError):  # The error is already reported, and dirty bits are harmless.
            await target.bitmap.clear_idle(all_idle=True)
        await target.members.wait_for_writes()

    async def close(self) -> None:
        await asyncio.gather(*(self._shut_down(*item) for item in list(self._arrays.items())))

    # --- member changes ---------------------------------------------------------------------

    async def fail(self, array: ArrayId, device: DeviceId) -> None:
        """Set a member faulty and interrupt any sync. Only a spectator may fail its last copy."""
        assembled_array = self._get_array(array)
        failed = assembled_array.array.members.fail(
            device, even_last=assembled_array.array.is_spectator
        )
        if failed and assembled_array.sync is not None:
            assembled_array.sync.interrupt()

    async def split(self, array: ArrayId, device: DeviceId) -> None:
        await self.fail(array, device)

    async def hasten(self, array: ArrayId, failed: Iterable[DeviceId], *, free: bool) -> None:
        """Do nothing, because `fail` never waits in this driver."""

    async def unblock(self, array: ArrayId, device: DeviceId) -> None:
        self._get_array(array).array.members.unblock(device)

    async def activate(self, array: ArrayId) -> None:
        self._get_array(array).array.members.activate()

    async def remove(self, array: ArrayId, device: DeviceId) -> None:
        await self._get_array(array).array.members.remove(device)

    async def add(self, array: ArrayId, member: Member, path: str) -> None:
        """Attach a member. Raise DriverError if it is unsuitable or has a timed-out write."""
        assembled_array = self._get_array(array)
        target = assembled_array.array
        if assembled_array.sync is not None:
            assembled_array.sync.interrupt()
        here = {one.entry.device: one for one in target.members}
        if member.device in here and here[member.device].entry.role < 0 <= member.role:
            await self.remove(array, member.device)  # A spare is reattached to give it a role.
        attached = await self._open_member(member, path, target.is_spectator)
        try:
            await target.attach(attached)
        except DriverError:
            await attached.io.close()
            raise

    async def why_not_change(self, array: ArrayId, *, reshape: bool) -> Refusal | None:
        members = self._get_array(array).array.members
        for member in members:
            if members.is_last_good(member) and member.io.is_gone:
                return Refusal(Code.PREPARE_FAILED, LAST_COPY_GONE_MESSAGE.format(member.io.path))
            if reshape and member.faulty and member.io.writes_in_flight:
                return Refusal(
                    Code.PREPARE_FAILED, f"a write to {member.io.path} has not returned yet"
                )
        return None

    async def mark_in_sync(
        self, array: ArrayId, devices: Iterable[DeviceId]
    ) -> None:  # sets in_sync
        for device in devices:
            self._get_array(array).array.members.mark_in_sync(device)

    # --- reshaping ----------------------------------------------------------------------------

    async def set_raid_disks(self, array: ArrayId, raid_disks: int) -> None:
        self._refuse_during_sync(array, "its number of members")
        await self._get_array(array).array.set_raid_disks(raid_disks)

    async def set_size(self, array: ArrayId, size_sectors: int, visible_sectors: int) -> None:
        """Resize the array. NBD clients see the new size only when they reconnect."""
        if size_sectors != self._get_array(array).array.geometry.size_sectors:
            self._refuse_during_sync(array, "its size")
        await self._get_array(array).array.set_size(size_sectors, visible_sectors)

    async def set_bitmap(
        self, array: ArrayId, slot_offset_sectors: int, chunk_sectors: int = 0
    ) -> None:
        self._refuse_during_sync(array, "its bitmap")
        await self._get_array(array).array.set_bitmap(slot_offset_sectors, chunk_sectors)

    def _refuse_during_sync(self, array: ArrayId, what: str) -> None:
        assembled_array = self._get_array(array)
        if assembled_array.sync is not None:
            raise DriverError(
                f"array {assembled_array.array.name}: {what} cannot change during a "
                f"{assembled_array.sync.kind}"
            )

    # --- suspended ranges, read selection and bitmaps -----------------------------------------

    async def set_unreadable(self, array: ArrayId, unreadable: Ranges) -> None:
        self._get_array(array).array.bad_sectors.set_unreadable(unreadable)

    async def suspend_range(self, array: ArrayId, lo_sectors: int, hi_sectors: int) -> None:
        """Suspend writes to [lo, hi), and wait for those in flight unless a failure blocks them."""
        tracker = self._get_array(array).array.writes
        tracker.suspend(lo_sectors, hi_sectors)
        if lo_sectors < hi_sectors:
            await tracker.drain()

    def write_count(self, array: ArrayId) -> int | None:
        return self._get_array(array).array.writes.admitted_count

    async def suspend_all(self, array: ArrayId, on: bool) -> None:  # suspends all writes
        tracker = self._get_array(array).array.writes
        tracker.all_suspended = on
        tracker.wake_waiters()
        if on:
            await tracker.drain()

    def avoid_reads(self, array: ArrayId, devices: Iterable[DeviceId]) -> None:
        self._get_array(array).array.avoided_members = frozenset(devices)

    def pass_over(self, array: ArrayId, devices: Demotions) -> None:
        self._get_array(array).array.passed_over = devices

    async def pin_reads(self, array: ArrayId, on: bool) -> None:
        self._get_array(array).array.reads_pinned = on

    async def allow_reads(self, array: ArrayId, until_ms: int) -> None:
        self._read_leases[array] = until_ms
        if assembled_array := self._arrays.get(array):
            assembled_array.array.read_lease_end_ms = until_ms

    async def set_bits(self, array: ArrayId, lo_sectors: int, hi_sectors: int) -> None:
        """Mark the chunks that overlap [lo, hi), in per-device sectors, for the next sync."""
        target = self._writable_array(array)
        try:
            await target.bitmap.mark_for_sync(
                *target.geometry.range_to_suspend(lo_sectors, hi_sectors)
            )
        except OSError as error:
            raise DriverError(f"array {target.name}: bits cannot be set: {error}") from error

    async def merge_bits(self, array: ArrayId, slot_offsets_sectors: tuple[int, ...]) -> None:
        target = self._writable_array(array)
        refusal = None
        for offset in slot_offsets_sectors:
            bits = await target.read_slot(offset)
            try:
                await target.bitmap.merge(bits)
            except OSError as error:
                refusal = error
        if refusal is not None:
            copied = [await target.copy_bitmap_to(member) for member in target.members.recovering]
            kind = BitsOnlyOnTargetsError if copied and all(copied) else DriverError
            raise kind(f"array {target.name}: bits cannot be merged: {refusal}") from refusal

    # --- sync operations ----------------------------------------------------------------------

    def check_sources_with(self, find_foreign_write: SourceCheck) -> None:
        self._find_foreign_write = find_foreign_write

    async def begin_sync(
        self, array: ArrayId, kind: SyncKind, position_sectors: int, scrub: ScrubRun
    ) -> None:
        """Start a sync. Raise DriverError if read-only, already syncing or recovery is due."""
        assembled_array, target = self._get_array(array), self._writable_array(array)
        if assembled_array.sync is not None:
            raise DriverError(
                f"array {target.name}: a {assembled_array.sync.kind} was already started"
            )
        goes_first = kind in (SyncKind.RECOVER, SyncKind.BITMAP, SyncKind.REPAIR)
        if target.members.recovering and not goes_first:
            first = target.members.recovering[0].entry.device
            raise DriverError(
                f"array {target.name}: cannot start {kind} until {first} has recovered"
            )
        if not 0 <= position_sectors <= target.geometry.size_sectors:
            raise DriverError(f"array {target.name}: invalid sync position {position_sectors}")
        below = target.geometry.range_to_suspend(position_sectors, target.geometry.size_sectors)[0]
        if (
            kind in BITMAP_SYNC_KINDS
            and target.has_bitmap
            and any(target.bitmap.extents_to_sync(0, below))
        ):
            raise DriverError(
                f"array {target.name}: the bitmap has dirty chunks below position "
                f"{position_sectors} of the {kind}"
            )
        find = self._find_foreign_write and partial(self._find_foreign_write, array)
        assembled_array.sync = SyncCopier(
            target, kind, position_sectors, self._gate_check, find, scrub
        )

    async def limit_sync(self, array: ArrayId, hi_sectors: int) -> SyncStep:
        sync = self._get_array(array).sync
        if sync is None:
            raise DriverError(f"array {self._get_array(array).array.name}: no sync was started")
        return await sync.copy_up_to(hi_sectors)

    async def stop_sync(self, array: ArrayId) -> None:
        assembled_array = self._get_array(array)
        sync = assembled_array.sync
        if sync is not None:
            await sync.stop()
            if assembled_array.sync is sync:
                assembled_array.sync = None

    def next_dirty(self, array: ArrayId, from_sectors: int) -> int:
        assembled_array = self._get_array(array)
        if assembled_array.sync is not None:
            return assembled_array.sync.next_dirty(from_sectors)
        return next_dirty(assembled_array.array, from_sectors)

    # --- queries ------------------------------------------------------------------------------

    def status(self, array: ArrayId) -> ArrayStatus:
        assembled_array = self._get_array(array)
        target, sync = assembled_array.array, assembled_array.sync
        return ArrayStatus(
            array=array,
            members=target.members.status(),
            write_pending=target.writes.failure_pending,
            thread_idle=target.thread_idle,
            writes_in_flight=target.members.writes_in_flight,
            suspend_lo_sectors=target.writes.suspend_lo_sectors,
            suspend_hi_sectors=target.writes.suspend_hi_sectors,
            sync_kind=sync.kind if sync else None,
            sync_completed_sectors=sync.position_sectors if sync else 0,
            openers=assembled_array.openers,
            raid_disks=target.geometry.raid_disks,
            size_sectors=target.geometry.size_sectors,
            visible_sectors=target.visible_sectors,
            read_only=target.admin_read_only,
            has_bitmap=target.has_bitmap,
            nbd_socket=str(assembled_array.socket) if target.visible_sectors else "",
            block_bytes=target.align_bytes,
            unreadable=target.bad_sectors.unreadable,
        )

    def arrays(self) -> tuple[ArrayId, ...]:
        return tuple(self._arrays)

    def backend(self, array: ArrayId) -> EmbeddedArray:
        """Return the array as a `BlockBackend`, for I/O from this process without NBD."""
        return self._get_array(array).array

    def listen(self, events: Listener) -> None:
        self._listeners.append(events)

    def _get_array(self, array: ArrayId) -> _AssembledArray:
        assembled_array = self._arrays.get(array)
        if assembled_array is None:
            raise DriverError(f"array {array} is not assembled on this node")
        return assembled_array

    def _writable_array(self, array: ArrayId) -> EmbeddedArray:
        target = self._get_array(array).array
        if target.read_only:
            raise DriverError(f"array {target.name} is read-only on this node")
        return target


async def _close_members(members: Iterable[EmbeddedMember]) -> None:
    await asyncio.gather(*(member.io.close() for member in members))


def _refuse_if_in_use(array: _AssembledArray) -> None:
    target = array.array
    if array.openers or target.writes.in_flight:
        raise ArrayBusyError(
            f"array {target.name} is in use: {plural(array.openers, 'NBD client')},"
            f" {plural(target.writes.in_flight, 'write')} not finished"
        )
    if target.members.failure_pending and not target.is_spectator:  # Spectators block no writes.
        raise ArrayBusyError(
            f"array {target.name}: a member failure has not been applied on every node yet"
        )
