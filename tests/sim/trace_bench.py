"""An adapter that runs the scripts of `tests/unit/md/trace_script.py` on the simulator's md model.

There is one host and no core. Each driver call of a script becomes an effect, and simulated time
then runs until the model is idle. The model represents md below the driver, so this adapter adds
the refusals that `mdcluster/md/results.py` requires. A simulated block stores the byte value that
the script has filled it with.
"""

import asyncio
from collections.abc import Iterable
from dataclasses import replace
from functools import lru_cache
from typing import Any, Final, cast

from mdcluster.core import effects, events
from mdcluster.core.model.array import ArrayState, BitmapSlot, Member, MemberState, SyncKind
from mdcluster.core.model.cluster import Entry
from mdcluster.core.model.ids import ArrayId, CommitVersion, DeviceId, Incarnation, NodeId
from mdcluster.md.driver import Driver
from mdcluster.md.results import ArrayBusyError, ArrayStatus, DriverError, MemberStatus, SyncStep
from mdcluster.write_gate import WriteGateClosedError
from tests.sim.bad_sectors import BadSectorModel
from tests.sim.checkers import Checkers
from tests.sim.copying import KINDS_DURING_RECOVERY, WRITE_GATE_CLOSED
from tests.sim.disks import BLOCK_SECTORS, SLOTS, Disk
from tests.sim.hosts import Core, Host
from tests.sim.lost_bits import LostBits
from tests.sim.mdmodel import MdArray, MdMember, Write
from tests.sim.network import NetworkQuality
from tests.sim.scrubbing import ScrubModel
from tests.sim.workload import Workload
from tests.sim.world import Quirks, World
from tests.unit.md.driver_suite import ARRAY, SECTOR, SLOT_SECTORS, device
from tests.unit.md.trace_player import BLOCKS, CHUNK_BLOCKS

DISKS: Final = 7
BLOCK_BYTES: Final = BLOCK_SECTORS * SECTOR
OPEN_MS: Final = 1 << 40
LONG_US: Final = 60_000_000
INCARNATION: Final = Incarnation(NodeId("n1-0"), "n1-boot-1")


class _Unchecked:
    """A stand-in for `Checkers` that checks nothing, since this world has no cluster."""

    def __getattr__(self, name: str) -> Any:
        return lambda *_: None


class _WriteResults:
    """A stand-in for `Workload` that passes each write's result to the waiting script."""

    def __init__(self) -> None:
        self.waiting: dict[int, asyncio.Future[bool]] = {}

    def write_ended(self, array: MdArray, write: Write, *, acked: bool) -> None:
        self.waiting.pop(id(write)).set_result(acked)


class ModelBench:
    """The test bench and the driver for one array on a simulated host with the kernel's md."""

    holds_wait_for_failures = False

    def __init__(self, series: str) -> None:
        quirks = Quirks(
            kernel_md=True,
            arrays_outlive_daemon=True,
            keeps_needed_bits=True,
            chunk_blocks=CHUNK_BLOCKS,
            serial_suspend=series == "6.1",
        )
        self._world = world = World(1, _no_core, NetworkQuality(), quirks=quirks)
        self._programs = _WriteResults()
        world.check = cast(Checkers, _Unchecked())
        world.check.bad_sectors = BadSectorModel(world)
        world.check.lost_bits, world.check.scrubs = LostBits(world), ScrubModel(world)
        world.workload = cast(Workload, self._programs)
        self._host = host = world.add_host("n1")
        host.incarnation, host.up, host.md_up, host.write_gate = (
            INCARNATION,
            True,
            True,
            (1, OPEN_MS),
        )
        host.step_core = self._on_event  # type: ignore[method-assign]
        self._events: list[events.Event] = []
        self._failures: list[DeviceId] = []
        self._reported: set[DeviceId] = set()
        self._range_suspended = True
        self._serial = self._seq = self._begun_sectors = 0
        self._state: ArrayState
        for number in range(DISKS):
            disk = world.add_disk(self.path(device(number)))
            disk.device, disk.data = device(number), [0] * BLOCKS

    @property
    def driver(self) -> Driver:
        return cast(Driver, self)  # this class implements only the methods that scripts call

    def _on_event(self, event: events.Event) -> None:
        if isinstance(event, events.RangeSuspended):
            self._range_suspended = True
        elif not isinstance(event, events.MemberFailed):
            self._events.append(event)
        elif event.device not in self._reported:  # a driver reports only a member's first error
            self._reported.add(event.device)
            self._failures.append(event.device)

    def settle(self) -> None:
        """Run simulated time until the model is idle."""
        self._world.run_until(self._world.now_us + LONG_US)

    def _run_effect(self, effect: effects.Effect) -> list[events.Event]:
        """Run an effect to completion, and return the resulting events."""
        self._host.shell.add(effect)
        self.settle()
        found, self._events = self._events, []
        return found

    @property
    def _array(self) -> MdArray:
        """The running array. Raises `DriverError` if there is none."""
        array = self._host.md.arrays.get(ARRAY)
        if array is None:
            raise DriverError("no such array runs")
        return array

    def _leg(self, device: DeviceId) -> MdMember:
        leg = self._array.member(device)
        if leg is None:
            raise DriverError(f"{device} is no member")
        return leg

    def _refuse_while_copying(self) -> None:
        if self._array.sync is not None:
            raise DriverError("it is copying")

    # --- driver calls that apply a new array state ----------------------------------------

    def _commit(self, state: ArrayState) -> None:
        """Apply the state as a new commit. Raise `DriverError` if the model refuses it."""
        self._seq += 1
        (applied,) = self._run_effect(
            effects.Apply(Entry(ARRAY, CommitVersion(1, self._seq), state))
        )
        assert isinstance(applied, events.Applied)
        if applied.problem:
            raise DriverError(applied.problem)
        self._state = state

    def _change(self, changed: DeviceId, **what: Any) -> None:
        members = (replace(m, **what) if m.device == changed else m for m in self._state.members)
        self._commit(replace(self._state, members=tuple(members)))

    async def assemble(self, state: ArrayState, slot: int = 0, *, read_only: bool = False) -> None:
        self._host.shell.used_slots = {
            (ARRAY, BitmapSlot(slot, INCARNATION))
        }  # keeps the slot's bits
        self._commit(
            replace(
                state,
                running=(INCARNATION,),
                slots=(BitmapSlot(slot, INCARNATION),),
                readonly=read_only,
            )
        )
        self._array.resync_start_block = BLOCKS

    start = assemble

    async def run(self, array: ArrayId) -> None:
        """Do nothing, because `assemble` has already started the simulated array."""

    async def activate(self, array: ArrayId) -> None:
        if not any(leg.blocked for leg in self._array.members):
            self._run_effect(effects.ResumeWrites(array))

    async def stop(self, array: ArrayId, *, force: bool = False) -> bool:
        (left,) = self._run_effect(effects.LeaveArray(array, force))
        if isinstance(left, events.ArrayInUse):
            raise ArrayBusyError(left.why)
        return isinstance(left, events.ArrayLeft) and left.clean

    async def fail(self, array: ArrayId, device: DeviceId) -> None:
        self._leg(device)
        if self._array.readable() == (device,):
            raise DriverError("it is the last good member")
        self._change(device, state=MemberState.FAULTY, role=-1)

    async def unblock(self, array: ArrayId, device: DeviceId) -> None:
        leg = self._array.member(device)
        last = self._array.readable() == (device,)
        if leg is not None and leg.blocked and not leg.faulty and not last:
            raise DriverError("it is not faulty")
        self._run_effect(effects.UnblockMembers(array, (device,)))
        self._reported.discard(device)

    async def remove(self, array: ArrayId, device: DeviceId) -> None:
        leg = self._leg(device)
        if not leg.faulty or leg.blocked:
            raise DriverError("it is in use")
        left = tuple(m for m in self._state.members if m.device != device)
        self._commit(replace(self._state, members=left))

    async def add(self, array: ArrayId, member: Member, path: str) -> None:
        taken = any(leg.role == member.role and not leg.faulty for leg in self._array.members)
        if taken and not member.replacement:
            raise DriverError("its role is taken")
        self._commit(replace(self._state, members=(*self._state.members, member)))

    async def mark_in_sync(self, array: ArrayId, devices: Iterable[DeviceId]) -> None:
        for taken in devices:
            self._leg(taken)
            self._change(taken, state=MemberState.IN_SYNC, replacement=False)

    async def set_raid_disks(self, array: ArrayId, raid_disks: int) -> None:
        self._refuse_while_copying()
        with_role = sorted(m.role for m in self._state.members if m.role >= 0)
        if len(with_role) > raid_disks:
            raise DriverError("more members than roles")
        members = tuple(  # renumber the roles so that none is vacant
            replace(m, role=with_role.index(m.role)) if m.role >= 0 else m
            for m in self._state.members
        )
        self._commit(replace(self._state, raid_disks=raid_disks, members=members))

    async def set_size(self, array: ArrayId, size_sectors: int, visible_sectors: int) -> None:
        self._refuse_while_copying()
        if size_sectors > BLOCKS * BLOCK_SECTORS:
            raise DriverError("no member has so much")
        former = None if visible_sectors == size_sectors else visible_sectors
        self._commit(replace(self._state, size_sectors=size_sectors, old_size_sectors=former))

    # --- driver calls for suspended ranges, bitmaps and syncs -----------------------------

    async def suspend_range(self, array: ArrayId, lo_sectors: int, hi_sectors: int) -> None:
        self._range_suspended = False
        self._run_effect(effects.SetSuspendedRange(array, lo_sectors, hi_sectors))
        while not self._range_suspended:  # noqa: ASYNC110 -- the script may first have to unblock a member
            await asyncio.sleep(0.001)

    async def suspend_all(self, array: ArrayId, on: bool) -> None:
        self._host.md.set_all_suspended(on)
        self.settle()

    async def pin_reads(self, array: ArrayId, on: bool) -> None:
        self._run_effect(effects.PinReads(array, on))

    async def set_bits(self, array: ArrayId, lo_sectors: int, hi_sectors: int) -> None:
        self._run_effect(effects.SetBits(array, 0, lo_sectors, hi_sectors))

    async def merge_bits(self, array: ArrayId, slot_offsets_sectors: tuple[int, ...]) -> None:
        slots = tuple(SLOT_SECTORS.index(offset) for offset in slot_offsets_sectors)
        self._run_effect(effects.MergeBits(array, 0, slots))

    async def begin_sync(self, array, kind, position_sectors, scrub):
        md = self._array
        self._refuse_while_copying()
        if md.recovering and kind not in KINDS_DURING_RECOVERY:
            raise DriverError("a member has to recover first")
        by_bitmap = kind in (SyncKind.RESYNC, SyncKind.BITMAP)
        if by_bitmap and self.next_dirty(array, 0) < position_sectors:
            raise DriverError("md would begin below")
        self._serial, self._begun_sectors = self._serial + 1, position_sectors
        self._run_effect(effects.StartSync(array, self._serial, kind, position_sectors))

    async def limit_sync(self, array: ArrayId, hi_sectors: int) -> SyncStep:
        (reached,) = self._run_effect(effects.LimitSync(array, self._serial, hi_sectors))
        assert isinstance(reached, events.SyncReached)
        if reached.problem == WRITE_GATE_CLOSED:
            raise WriteGateClosedError(WRITE_GATE_CLOSED)
        if reached.problem:
            raise DriverError(reached.problem)
        return SyncStep(
            reached.position_sectors,
            reached.planned_sectors,
            reached.copied_sectors,
            reached.next_dirty_sectors,
            reached.mismatched_sectors,
        )

    async def stop_sync(self, array: ArrayId) -> None:
        self._run_effect(effects.StopSync(array, self._serial))

    async def why_not_change(self, array: ArrayId, *, reshape: bool) -> str:
        return ""

    def next_dirty(self, array: ArrayId, from_sectors: int) -> int:
        return self._array.next_dirty(from_sectors)

    # --- status queries -------------------------------------------------------------------

    def arrays(self) -> tuple[ArrayId, ...]:
        return tuple(self._host.md.arrays)

    def status(self, array: ArrayId) -> ArrayStatus:
        md = self._array
        return ArrayStatus(
            array,
            tuple(_member(leg) for leg in md.members),
            md.write_pending,
            True,
            len(md.in_flight),
            *md.suspended_range,
            md.sync.kind if md.sync else None,
            max(md.sync.position, self._begun_sectors) if md.sync else 0,
            0,
            md.layout.disks,
            md.size_blocks * BLOCK_SECTORS,
            md.visible_blocks * BLOCK_SECTORS,
            md.rejects_writes,
        )

    def failures(self) -> list[DeviceId]:
        return self._failures

    async def failure_of(self, device: DeviceId) -> str:
        raise AssertionError("nothing has to be waited for here")

    # --- application I/O, direct disk access and faults -----------------------------------

    async def write(self, offset_bytes: int, data: bytes) -> None:
        if offset_bytes // BLOCK_BYTES >= self._array.visible_blocks:
            raise OSError("it is behind the end")
        write = Write(offset_bytes // BLOCK_BYTES, data[0])
        told = self._programs.waiting[id(write)] = asyncio.get_running_loop().create_future()
        self._array.submit(write)
        self.settle()
        if not await told:
            raise OSError("the write failed")

    async def read(self, offset_bytes: int, length_bytes: int) -> bytes:
        found = self._array.read(offset_bytes // BLOCK_BYTES)
        if found is None:
            raise OSError("the read failed")
        return bytes([found[0]]) * length_bytes

    def path(self, device: DeviceId) -> str:
        return f"/dev/{device}"

    def _disk(self, device: DeviceId) -> Disk:
        return self._world.disks[self.path(device)]

    def data_of(self, device: DeviceId) -> bytes:
        return _image(tuple(self._disk(device).data))

    def put(self, device: DeviceId, lo_sectors: int, data: bytes) -> None:
        lo = lo_sectors // BLOCK_SECTORS
        for block in range(len(data) // BLOCK_BYTES):
            self._disk(device).data[lo + block] = data[block * BLOCK_BYTES]

    def slot_of(self, device: DeviceId, slot: int = 0) -> bytes:
        bits = self._disk(device).bits[slot]
        chunks = [n for n in range(BLOCKS // CHUNK_BLOCKS) if bits >> n * CHUNK_BLOCKS & 1]
        return sum(1 << chunk for chunk in chunks).to_bytes(8, "little")

    def put_slot(self, device: DeviceId, slot: int, bits: bytes) -> None:
        chunks = int.from_bytes(bits, "little")
        whole = sum(
            ((1 << CHUNK_BLOCKS) - 1) << n * CHUNK_BLOCKS for n in range(SLOTS) if chunks >> n & 1
        )
        self._disk(device).bits[slot] = whole

    def break_writes(self, device: DeviceId) -> None:
        self._disk(device).bad_writes.add(self._host.index)

    def break_reads(self, device: DeviceId) -> None:
        self._disk(device).bad_reads.add(self._host.index)

    def heal(self, device: DeviceId) -> None:
        self._disk(device).clear_faults()

    def shut_gate(self) -> None:
        self._host.write_gate = (1, 0)

    async def restart(self, state: ArrayState) -> None:
        md = self._host.md
        while not md.stop_syncs():
            self.settle()
        md.inherit()
        self._reported.clear()
        for failed in md.pending_failures():
            self._on_event(failed)


def _no_core(_: Host) -> Core:
    raise AssertionError("this host has none")


def _member(leg: MdMember) -> MemberStatus:
    in_sync = leg.in_sync and not leg.faulty
    return MemberStatus(leg.device, leg.role, in_sync, leg.faulty, leg.blocked, 0)


@lru_cache(maxsize=16)
def _image(values: tuple[int, ...]) -> bytes:
    """Return a disk's bytes. Every poll reads all disks, and nearly all are unchanged."""
    return b"".join(bytes([value]) * BLOCK_BYTES for value in values)
