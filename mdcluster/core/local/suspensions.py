"""The write ranges that this node suspends for the writer's sync.

The guarantee is that this node has no write in flight in a range while any writer copies it. The
writer copies only confirmed ranges, and these rules keep a confirmed range suspended:

* `SuspendRange` requests are ordered by (term, serial). An older request is ignored, however late
  it arrives, so it cannot lift a newer range. A duplicate is answered again.
* Only the result of the latest `SetSuspendedRange` confirms a range, and only if no member failure
  blocks a write. Otherwise the answer is 'failure pending', and a duplicate request checks again.
* A range never times out and survives a change of writer, since the old writer's copying may still
  land. Only a newer request moves it, or the end of the sync once all nodes have applied that.
* A restarted daemon does not know the ranges of its predecessor. An inherited array is therefore
  suspended entirely, as if by a request older than any other.

With `serial_suspend`, md can hang if two nodes move a range at once, so nodes take turns, even for
the final lifting. Any answer ends a node's turn, so it answers duplicates without calling md.
"""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, replace

from mdcluster.core.effects import SetSuspendedRange
from mdcluster.core.env import Env
from mdcluster.core.events import RangeSuspended
from mdcluster.core.local.activity import WriteActivity
from mdcluster.core.messages import SuspendedRangeReport, SuspendRange, SuspendRangeAck
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import ARRAYS_MAX, ArrayId, Incarnation

FAILURE_PENDING = "failure pending"

ALL_SECTORS = 1 << 62

_REQUEST_NUMBER_BITS = 42
"""The low bits of `SuspendRange.serial`. They hold a request number, which starts at the clock in
ms and so lasts 139 years. The remaining bits can number 2 million sync operations."""


def pack_request_serial(serial: int, number: int) -> int:
    """Pack the serial number of a sync operation and a request number into `SuspendRange.serial`.
    `number` orders requests, so that a late request to suspend nothing cannot lift a new range."""
    assert 0 <= number < 1 << _REQUEST_NUMBER_BITS
    return serial << _REQUEST_NUMBER_BITS | number


def sync_serial_of(announced: int) -> int:
    return announced >> _REQUEST_NUMBER_BITS


@dataclass(frozen=True, slots=True)
class _Request:
    writer: Incarnation
    message: SuspendRange
    complete_sectors: int  # how far this sync operation has got, according to its writers
    confirmed: bool = False
    inherited: bool = False  # an earlier daemon may have suspended a range, for an unknown sync
    problem: str = ""  # why the range could not be suspended at the last attempt; '' if it was

    @property
    def term_and_serial(self) -> tuple[int, int]:
        return self.message.term, self.message.serial


class Suspensions:
    """Suspends the ranges that the writer asks for, and confirms each once it has drained."""

    def __init__(self, env: Env, *, one_node_at_a_time: bool = False) -> None:
        self._env = env
        self._one_node_at_a_time = one_node_at_a_time
        self._requests: dict[ArrayId, _Request] = {}
        # For each array, the serial number of the last sync operation known to have ended.
        self._last_ended_sync: dict[ArrayId, int] = {}
        self._range_changes_in_flight: dict[ArrayId, int] = {}  # unanswered `SetSuspendedRange`s
        self._ranges: dict[ArrayId, tuple[int, int, int]] = {}  # start, end and time of suspension
        self._write_activity: defaultdict[ArrayId, WriteActivity] = defaultdict(WriteActivity)

    def inherit(self, array: ArrayId) -> None:
        whole = SuspendRange(0, array, 0, 0, ALL_SECTORS, 0)
        self._requests[array] = _Request(self._env.me, whole, 0, inherited=True)

    def on_suspend_range(self, sender: Incarnation, msg: SuspendRange) -> None:
        if not 0 <= msg.lo_sectors <= msg.hi_sectors or msg.complete_sectors < 0:
            return
        over = sync_serial_of(msg.serial) <= self._last_ended_sync.get(msg.array, 0)
        if over and msg.lo_sectors < msg.hi_sectors:
            return
        present = self._requests.get(msg.array)
        if present is None and over:
            # While the driver is changing the range, do not answer. The writer will ask again.
            if not self._range_changes_in_flight.get(msg.array, 0):
                self._ack(_Request(sender, msg, msg.complete_sectors), "")
        elif present is None:
            if len(self._requests) < ARRAYS_MAX:
                self._accept(_Request(sender, msg, msg.complete_sectors))
        elif (msg.term, msg.serial) > present.term_and_serial:
            same_sync = sync_serial_of(msg.serial) == sync_serial_of(present.message.serial)
            known = present.complete_sectors if same_sync else 0
            self._accept(_Request(sender, msg, max(known, msg.complete_sectors)))
        elif msg == present.message:
            self._on_duplicate(present)

    def _accept(self, request: _Request) -> None:
        self._requests[request.message.array] = request
        self._move_range(
            request.message.array, request.message.lo_sectors, request.message.hi_sectors
        )

    def _on_duplicate(self, present: _Request) -> None:
        suspend_range = present.message
        if self._range_changes_in_flight.get(suspend_range.array, 0):
            return  # `on_range_suspended` will answer when the driver has finished
        if present.confirmed:
            self._ack(present, "")
        elif present.problem and self._one_node_at_a_time:
            self._ack(present, present.problem)
        else:
            self._move_range(
                suspend_range.array, suspend_range.lo_sectors, suspend_range.hi_sectors
            )

    def _move_range(self, array: ArrayId, lo_sectors: int, hi_sectors: int) -> None:
        self._range_changes_in_flight[array] = self._range_changes_in_flight.get(array, 0) + 1
        if self._ranges.get(array, ())[:2] != (lo_sectors, hi_sectors):
            self._ranges[array] = lo_sectors, hi_sectors, self._env.now_ms
        self._env.emit(SetSuspendedRange(array, lo_sectors, hi_sectors))

    def suspended_ranges(self) -> Iterator[tuple[ArrayId, int, int, int]]:
        """Yield the array, start, end and age in ms of each range that is suspended here."""
        for array, (lo, hi, since_ms) in sorted(self._ranges.items()):
            if lo < hi and array in self._requests:
                yield array, lo, hi, self._env.now_ms - since_ms

    def on_range_suspended(self, event: RangeSuspended) -> None:
        """Answer the writer once the driver has finished all requested changes of the range."""
        # The count may be 0, because a stop of the array resets it.
        left = max(self._range_changes_in_flight.get(event.array, 0) - 1, 0)
        self._range_changes_in_flight[event.array] = left
        self._write_activity[event.array].sample(event.write_count, self._env.now_ms)
        present = self._requests.get(event.array)
        if present is None or left:
            return
        suspend_range = present.message
        if (event.lo_sectors, event.hi_sectors) != (
            suspend_range.lo_sectors,
            suspend_range.hi_sectors,
        ):
            return
        problem = event.problem or ("" if event.clean else FAILURE_PENDING)
        present = replace(present, confirmed=not problem, problem=problem)
        self._requests[event.array] = present
        self._ack(present, problem)

    def _ack(self, present: _Request, problem: str) -> None:
        suspend_range = present.message
        idle = self._write_activity[suspend_range.array].idle
        ack = SuspendRangeAck(
            suspend_range.term,
            suspend_range.array,
            suspend_range.serial,
            suspend_range.lo_sectors,
            suspend_range.hi_sectors,
            problem,
            idle,
        )
        self._env.send(present.writer.node, ack)

    def note_own_sync_progress(self, report: SuspendedRangeReport) -> None:
        """Remember how far this node's sync got as the writer, to report it to the next writer."""
        present = self._requests.get(report.array)
        if present is None or sync_serial_of(present.message.serial) < report.serial:
            serial = pack_request_serial(report.serial, 0)
            previous = present.message if present else SuspendRange(0, report.array, 0, 0, 0, 0)
            suspend_range = replace(
                previous, serial=serial, complete_sectors=report.complete_sectors
            )
            self._requests[report.array] = _Request(
                self._env.me, suspend_range, report.complete_sectors, confirmed=True
            )
        elif sync_serial_of(present.message.serial) == report.serial:
            complete = max(present.complete_sectors, report.complete_sectors)
            self._requests[report.array] = replace(present, complete_sectors=complete)

    @property
    def arrays_moving_range(self) -> list[ArrayId]:
        """The arrays whose range md is changing here, while no other node may do so."""
        changes = self._range_changes_in_flight.items() if self._one_node_at_a_time else ()
        return [array for array, count in changes if count]

    def is_moving_for_earlier_writer(self, array: ArrayId, term: int) -> bool:
        """Return whether md is still changing the array's range for a writer before `term`."""
        request = self._requests.get(array)
        is_moving = self._one_node_at_a_time and self._range_changes_in_flight.get(array, 0) > 0
        return is_moving and request is not None and request.message.term < term

    def reports(self) -> tuple[SuspendedRangeReport, ...]:
        return tuple(
            SuspendedRangeReport(
                array,
                sync_serial_of(held.message.serial),
                held.message.lo_sectors,
                held.message.hi_sectors,
                held.complete_sectors,
            )
            for array, held in sorted(self._requests.items())
        )

    def on_array_stopped(self, array: ArrayId) -> None:
        self._requests.pop(array, None)
        self._range_changes_in_flight.pop(array, None)
        self._ranges.pop(array, None)
        self._write_activity.pop(array, None)

    def lift_if_sync_ended(self, state: ArrayState) -> None:
        """Lift the suspended range if `state` ends its sync or stops the array here. All nodes must
        have applied `state`, so that no node writes before all use a newly recovered member."""
        runs_here = state.active and self._env.me in state.running
        running_serial = state.sync.serial if state.sync is not None and runs_here else None
        ended = state.last_sync_serial if running_serial is None else running_serial - 1
        if runs_here:
            self._last_ended_sync[state.uuid] = max(self._last_ended_sync.get(state.uuid, 0), ended)
        present = self._requests.get(state.uuid)
        if present is None:
            return
        if runs_here and sync_serial_of(present.message.serial) > ended:
            return
        if present.inherited and running_serial is not None:
            return  # the running sync may need the range, so wait for the writer's `SuspendRange`
        is_suspended = runs_here and present.message.lo_sectors < present.message.hi_sectors
        if is_suspended and self._one_node_at_a_time:
            return
        del self._requests[state.uuid]
        if is_suspended:
            self._move_range(state.uuid, 0, 0)
