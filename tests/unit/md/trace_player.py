"""Player that runs a script of `trace_script` on a driver and records a trace.

A trace has one line per step: the step, its result, the events until it settled, and the state
afterwards. Traces contain no paths, times or device numbers, so that they can be compared.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import cache
from typing import Any, Final, Protocol

from mdcluster.core.model.array import ArrayState, MemberState, SyncKind
from mdcluster.core.model.ids import DeviceId
from mdcluster.md.results import ArrayStatus, DriverError, MemberLostError, MemberStatus, SyncStep
from mdcluster.write_gate import WriteGateClosedError
from tests.support.md_builders import make_scrub
from tests.unit.md.driver_suite import (
    ARRAY,
    BLOCK,
    SECTOR,
    SLOT_SECTORS,
    TIMEOUT_S,
    Lab,
    array,
    device,
    member,
)

BLOCKS: Final = 24
BLOCK_SECTORS: Final = 128
BLOCK_BYTES: Final = BLOCK_SECTORS * SECTOR
CHUNK_BLOCKS: Final = 2
SLOTS: Final = 3
StateSnapshot = dict[str, Any]


class TraceBench(Lab, Protocol):
    """A `Lab` that can run scripts. Its members hold at least `BLOCKS` blocks."""

    async def assemble(
        self, state: ArrayState, slot: int = 0, *, read_only: bool = False
    ) -> None: ...

    async def restart(self, state: ArrayState) -> None:
        """Replace the driver with a new one that inherits the running arrays."""


@dataclass(frozen=True, slots=True)
class TraceLine:
    """One step of a trace. `state` is the full state, of which a trace file stores the changes."""

    do: str
    result: str
    events: tuple[str, ...]
    state: Mapping[str, Any]


Settle = Callable[[Callable[[], TraceLine]], Awaitable[None]]
"""Waits until a step has settled. Its argument returns the step's trace line as of now."""


def encode_line(line: TraceLine, before: TraceLine | None) -> str:
    """Encode `line` as JSON, with only the state that differs from the previous line, `before`."""
    old = before.state if before else {}
    now = {key: value for key, value in line.state.items() if old.get(key) != value}
    return json.dumps(
        {"do": line.do, "gives": line.result, "events": list(line.events), "now": now}
    )


def decode_lines(texts: Iterable[str]) -> Iterator[TraceLine]:
    """Decode the lines of a trace file, and restore the full state in each line."""
    now: StateSnapshot = {}
    for text in texts:
        found = json.loads(text)
        now = {**now, **found["now"]}
        if not now["runs"]:
            now = {key: now[key] for key in ("waiting", "told", "runs", "data")}
        yield TraceLine(found["do"], found["gives"], tuple(found["events"]), now)


@dataclass(eq=False)
class Player:
    """Runs one script on a fresh bench. Closing the bench ends any calls that are still waiting."""

    bench: TraceBench
    _waiting: dict[str, asyncio.Task[str]] = field(default_factory=dict)
    _failures_seen: int = 0
    _state: ArrayState = field(default_factory=array)  # the array's committed state

    async def step(self, step: str, settle: Settle) -> TraceLine:
        """Run one step and return its trace line. Raise TimeoutError if the step hangs."""
        name, *words = step.removeprefix("& ").split()
        call = getattr(self, f"_do_{name}")(*words)
        gives = ""
        if step.startswith("& "):
            self._start_in_background(step.removeprefix("& "), call)
        else:
            gives = await asyncio.wait_for(_describe_result(call), TIMEOUT_S)

        def look() -> TraceLine:
            return TraceLine(step, gives, tuple(self._events()), self._snapshot())

        await settle(look)
        line = look()
        self._failures_seen = line.state["told"]
        self._waiting = {n: task for n, task in self._waiting.items() if not task.done()}
        return line

    def _start_in_background(self, name: str, call: Coroutine[Any, Any, Any]) -> None:
        assert name not in self._waiting, f"{name} is waiting already"
        self._waiting[name] = asyncio.create_task(_describe_result(call))

    # --- Observing events and state ------------------------------------------------------------

    def _events(self) -> list[str]:
        """Return the failures reported since the last step, then the calls that have finished."""
        events = [f"failed {_number(one)}" for one in self.bench.failures()[self._failures_seen :]]
        ended = sorted(name for name, task in self._waiting.items() if task.done())
        return events + [f"{name}: {self._waiting[name].result()}" for name in ended]

    def _snapshot(self) -> StateSnapshot:
        driver = self.bench.driver
        waiting = [name for name, task in self._waiting.items() if not task.done()]
        now: StateSnapshot = {"waiting": sorted(waiting), "told": len(self.bench.failures())}
        if ARRAY not in driver.arrays():
            return {**now, "runs": False, "data": self._data()}
        status = driver.status(ARRAY)
        return {
            **now,
            "runs": True,
            "members": {str(_number(m.device)): _describe_member(m) for m in status.members},
            "pending": status.write_pending,
            "clean": status.clean,
            "sync": _describe_sync(status),
            "shape": f"{status.raid_disks} roles, {status.size_sectors // BLOCK_SECTORS} blocks, "
            f"{status.visible_sectors // BLOCK_SECTORS} shown",
            "data": self._data(),
        }

    def _data(self) -> dict[str, str]:
        """Return the contents of each non-empty disk, as one letter per block."""
        found = {n: block_letters(self.bench.data_of(device(n))) for n in range(7)}
        return {str(n): text for n, text in found.items() if text.strip(".")}

    # --- Steps that call the driver ------------------------------------------------------------

    async def _do_assemble(self, level: str, disks: str, *words: str) -> None:
        options = dict(zip(words[::2], words[1::2], strict=False))
        state = array(int(level), int(disks), BLOCK_SECTORS)
        self._state = replace(
            state,
            size_sectors=int(options.get("blocks", BLOCKS)) * BLOCK_SECTORS,
            bitmap_chunk_sectors=CHUNK_BLOCKS * BLOCK_SECTORS,
        )
        await self.bench.assemble(self._state, read_only="read_only" in words)

    async def _do_run(self) -> None:
        await self.bench.driver.run(ARRAY)

    async def _do_activate(self) -> None:
        await self.bench.driver.activate(ARRAY)

    async def _do_stop(self) -> bool:
        return await self.bench.driver.stop(ARRAY)

    async def _do_fail(self, number: str) -> None:
        failed = device(int(number))
        await self.bench.driver.fail(ARRAY, failed)
        members = tuple(
            replace(m, state=MemberState.FAULTY, role=-1) if m.device == failed else m
            for m in self._state.members
        )
        self._state = replace(self._state, members=members)

    async def _do_unblock(self, number: str) -> None:
        await self.bench.driver.unblock(ARRAY, device(int(number)))

    async def _do_remove(self, number: str) -> None:
        await self.bench.driver.remove(ARRAY, device(int(number)))

    async def _do_add(self, number: str, role: str, how: str = "") -> None:
        state = MemberState.SPARE if how == "spare" else MemberState.RECOVERING
        entry = replace(
            member(int(number), state, role=int(role)),
            replacement=how == "replacement",
            bitmap_covered=how == "by_bitmap",
        )
        await self.bench.driver.add(ARRAY, entry, self.bench.path(entry.device))

    async def _do_take_in(self, *numbers: str) -> None:
        await self.bench.driver.mark_in_sync(ARRAY, [device(int(number)) for number in numbers])

    async def _do_raid_disks(self, count: str) -> None:
        await self.bench.driver.set_raid_disks(ARRAY, int(count))

    async def _do_size(self, used: str, shown: str) -> None:
        sizes = (int(used) * BLOCK_SECTORS, int(shown) * BLOCK_SECTORS)
        await self.bench.driver.set_size(ARRAY, *sizes)

    async def _do_hold(self, lo: str, hi: str) -> None:
        await self.bench.driver.suspend_range(
            ARRAY, int(lo) * BLOCK_SECTORS, int(hi) * BLOCK_SECTORS
        )

    async def _do_hold_all(self, on: str) -> None:
        await self.bench.driver.suspend_all(ARRAY, on == "on")

    async def _do_pin(self, on: str) -> None:
        await self.bench.driver.pin_reads(ARRAY, on == "on")

    async def _do_set_bits(self, lo: str, hi: str) -> None:
        await self.bench.driver.set_bits(ARRAY, int(lo) * BLOCK_SECTORS, int(hi) * BLOCK_SECTORS)

    async def _do_merge_bits(self, *slots: str) -> None:
        offsets = tuple(slot_offset_sectors(int(slot)) for slot in slots)
        await self.bench.driver.merge_bits(ARRAY, offsets)

    async def _do_start_sync(self, kind: str, lo: str) -> None:
        await self.bench.driver.begin_sync(
            ARRAY, SyncKind(kind), int(lo) * BLOCK_SECTORS, make_scrub()
        )

    async def _do_limit_sync(self, hi: str) -> SyncStep:
        return await self.bench.driver.limit_sync(ARRAY, int(hi) * BLOCK_SECTORS)

    async def _do_stop_sync(self) -> None:
        await self.bench.driver.stop_sync(ARRAY)

    async def _do_next_dirty(self, lo: str) -> str:
        found = self.bench.driver.next_dirty(ARRAY, int(lo) * BLOCK_SECTORS)
        return _blocks(found)

    async def _do_restart(self) -> None:
        await self.bench.restart(self._state)

    # --- Steps for application I/O, disk contents and faults -----------------------------------

    async def _do_write(self, letter: str, block: str) -> None:
        data = letter.encode() * BLOCK_BYTES
        self._start_in_background(
            f"write {letter}", self.bench.write(int(block) * BLOCK_BYTES, data)
        )

    async def _do_read(self, block: str) -> str:
        return block_letters(await self.bench.read(int(block) * BLOCK_BYTES, BLOCK_BYTES))

    async def _do_put(self, number: str, letter: str, lo: str, hi: str) -> None:
        length = (int(hi) - int(lo)) * BLOCK_BYTES
        self.bench.put(device(int(number)), int(lo) * BLOCK_SECTORS, letter.encode() * length)

    async def _do_put_slot(self, number: str, slot: str, *chunks: str) -> None:
        bits = sum(1 << int(chunk) for chunk in chunks)
        self.bench.put_slot(device(int(number)), int(slot), bits.to_bytes(BLOCK, "little"))

    async def _do_bits(self, number: str) -> str:
        bits = int.from_bytes(self.bench.slot_of(device(int(number))), "little")
        return " ".join(str(n) for n in range(BLOCKS) if bits >> n & 1)

    async def _do_break_writes(self, number: str) -> None:
        self.bench.break_writes(device(int(number)))

    async def _do_break_reads(self, number: str) -> None:
        self.bench.break_reads(device(int(number)))

    async def _do_heal(self, number: str) -> None:
        self.bench.heal(device(int(number)))

    async def _do_shut_gate(self) -> None:
        self.bench.shut_gate()


def slot_offset_sectors(slot: int) -> int:
    return SLOT_SECTORS[slot]


@cache
def _block_of(byte: bytes) -> bytes:
    return byte * BLOCK_BYTES


def block_letters(data: bytes) -> str:
    """Return one letter per block. `.` marks a zeroed block and `?` a block of mixed bytes."""
    found = ""
    for at in range(0, min(len(data), BLOCKS * BLOCK_BYTES), BLOCK_BYTES):
        first = data[at : at + 1]
        same = data.startswith(_block_of(first), at)
        found += ("." if first == b"\0" else first.decode("ascii", "replace")) if same else "?"
    return found


async def _describe_result(call: Awaitable[Any]) -> str:
    """Await `call`, and describe its result or error as text for the trace."""
    try:
        given = await call
    except WriteGateClosedError:
        return "the gate is shut"
    except DriverError as error:
        kind = DriverError if isinstance(error, MemberLostError) else type(error)
        return f"refused ({kind.__name__})"
    except OSError:
        return "an I/O error"
    if isinstance(given, SyncStep):
        return _describe_sync_step(given)
    return "done" if given is None else str(given)


def _describe_sync_step(step: SyncStep) -> str:
    found = f" differ {_blocks(step.mismatched_sectors)}" if step.mismatched_sectors else ""
    copied = f"{_blocks(step.copied_sectors)} of {_blocks(step.planned_sectors)}"
    return f"at {_blocks(step.position_sectors)} copied {copied}{found}" + (
        f" next {_blocks(step.next_dirty_sectors)}"
    )


def _describe_sync(status: ArrayStatus) -> str:
    if status.sync_kind is None:
        return ""
    return f"{status.sync_kind} at {_blocks(status.sync_completed_sectors)}"


def _describe_member(status: MemberStatus) -> str:
    words = [str(status.role)]
    words += ["in sync"] * status.in_sync + ["faulty"] * status.faulty
    words += ["blocked"] * (status.blocked or status.unacknowledged_errors > 0)
    return " ".join(words)


def _blocks(sectors: int) -> str:
    return f"{sectors / BLOCK_SECTORS:g}"


def _number(device_id: DeviceId) -> int:
    return int(device_id.rpartition("-")[2])
