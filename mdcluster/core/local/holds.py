"""The write ranges that this node suspends for the writer's sync.

The guarantee is that this node has no write in flight in a range while any writer copies it. The
writer copies only confirmed ranges, and these rules keep a confirmed range suspended:

* `Hold` requests are ordered by (term, serial). An older request is ignored, however late it
  arrives, so it cannot lift a newer range. A duplicate is answered again.
* Only the result of the latest `HoldRange` confirms a range, and only if no member failure blocks
  a write. Otherwise the answer is 'failure pending', and a duplicate request checks again.
* A range never times out and survives a change of writer, since the old writer's copying may still
  land. Only a newer request moves it, or the end of the sync once all nodes have applied that.
* A restarted daemon does not know the ranges of its predecessor. An inherited array is therefore
  suspended entirely, as if by a request older than any other.

With `moves_alone`, moving a range can hang md, so nodes take turns. Such a node waits for its turn
even at the end of the sync. Any answer ends the turn, so it answers a duplicate from memory.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace

from mdcluster.core.effects import HoldRange
from mdcluster.core.env import Env
from mdcluster.core.events import Held
from mdcluster.core.local.activity import Activity
from mdcluster.core.messages import Hold, HoldAck, HoldReport
from mdcluster.core.model import ARRAYS_MAX, ArrayId, ArrayState, Life

FAILURE_PENDING = "failure pending"

WHOLE_SECTORS = 1 << 62
"""A sector count larger than any array."""

_NUMBER_BITS = 42
"""Request numbers start at the writer's clock in ms. This allows 139 years and 2 million syncs."""


def announcement(serial: int, number: int) -> int:
    """Combine a sync's serial and a request number into the serial of `Hold` and `HoldAck`.

    Without the number, a late duplicate of an empty `Hold` could lift a range confirmed since.
    """
    assert 0 <= number < 1 << _NUMBER_BITS
    return serial << _NUMBER_BITS | number


def pass_of(announced: int) -> int:
    """Return the sync's serial from the serial of a `Hold`."""
    return announced >> _NUMBER_BITS


@dataclass(frozen=True, slots=True)
class _Announced:
    writer: Life
    hold: Hold
    complete_sectors: int  # the highest completed position announced for this sync
    confirmed: bool = False
    inherited: bool = False  # an earlier daemon may have suspended a range, for an unknown sync
    problem: str = ""  # the problem in the last answer; '' if it was a confirmation

    @property
    def key(self) -> tuple[int, int]:
        return self.hold.term, self.hold.serial


class Holds:
    """One node's suspended ranges, and the sync progress that it reports to a new writer."""

    def __init__(
        self,
        env: Env,
        *,
        moves_alone: bool = False,
        numbered_turns: Callable[[], bool] = lambda: True,
    ) -> None:
        """`numbered_turns` is false while the writer may be at level 2, which reuses serials."""
        self._numbered_turns = numbered_turns
        self._env = env
        self._moves_alone = moves_alone
        self._announced: dict[ArrayId, _Announced] = {}
        self._ended: dict[ArrayId, int] = {}  # the serial of the last sync known to have ended
        self._asked: dict[ArrayId, int] = {}  # the number of unanswered `HoldRange` effects
        self._ranges: dict[ArrayId, tuple[int, int, int]] = {}  # start, end and time of suspension
        self._activity: defaultdict[ArrayId, Activity] = defaultdict(Activity)

    def inherit(self, array: ArrayId) -> None:
        """Record that an array from an earlier daemon is suspended entirely."""
        whole = Hold(0, array, 0, 0, WHOLE_SECTORS, 0)
        self._announced[array] = _Announced(self._env.me, whole, 0, inherited=True)

    def on_hold(self, sender: Life, msg: Hold) -> None:
        """Handle the writer's request to suspend a range of an array that runs on this node."""
        if not 0 <= msg.lo_sectors <= msg.hi_sectors or msg.complete_sectors < 0:
            return
        over = pass_of(msg.serial) <= self._ended.get(msg.array, 0)
        if over and msg.lo_sectors < msg.hi_sectors:
            return
        present = self._announced.get(msg.array)
        if present is None and over:
            if not self._asked.get(msg.array, 0):  # during a move, wait for the writer's retry
                self._ack(_Announced(sender, msg, msg.complete_sectors), "")
        elif present is None:
            if len(self._announced) < ARRAYS_MAX:
                self._take(_Announced(sender, msg, msg.complete_sectors))
        elif (msg.term, msg.serial) > present.key:
            same_pass = pass_of(msg.serial) == pass_of(present.hold.serial)
            known = present.complete_sectors if same_pass else 0
            self._take(_Announced(sender, msg, max(known, msg.complete_sectors)))
        elif msg == present.hold:
            self._again(present)

    def _take(self, announced: _Announced) -> None:
        self._announced[announced.hold.array] = announced
        self._ask(announced.hold.array, announced.hold.lo_sectors, announced.hold.hi_sectors)

    def _again(self, present: _Announced) -> None:
        hold = present.hold
        if self._asked.get(hold.array, 0):
            return  # `on_held` will answer when the driver has finished
        if present.confirmed:
            self._ack(present, "")
        elif present.problem and self._moves_alone and self._numbered_turns():
            self._ack(present, present.problem)
        else:
            self._ask(hold.array, hold.lo_sectors, hold.hi_sectors)

    def _ask(self, array: ArrayId, lo_sectors: int, hi_sectors: int) -> None:
        self._asked[array] = self._asked.get(array, 0) + 1
        if self._ranges.get(array, ())[:2] != (lo_sectors, hi_sectors):
            self._ranges[array] = lo_sectors, hi_sectors, self._env.now_ms
        self._env.emit(HoldRange(array, lo_sectors, hi_sectors))

    def suspended(self) -> Iterator[tuple[ArrayId, int, int, int]]:
        """Yield the array, start, end and age in ms of each range that is suspended here."""
        for array, (lo, hi, since_ms) in sorted(self._ranges.items()):
            if lo < hi and array in self._announced:
                yield array, lo, hi, self._env.now_ms - since_ms

    def on_held(self, event: Held) -> None:
        """Answer the writer once the latest `HoldRange` is done. They complete in order."""
        left = max(self._asked.get(event.array, 0) - 1, 0)
        self._asked[event.array] = left
        self._activity[event.array].sample(event.write_count, self._env.now_ms)
        present = self._announced.get(event.array)
        if present is None or left:
            return
        hold = present.hold
        if (event.lo_sectors, event.hi_sectors) != (hold.lo_sectors, hold.hi_sectors):
            return
        problem = event.problem or ("" if event.clean else FAILURE_PENDING)
        present = replace(present, confirmed=not problem, problem=problem)
        self._announced[event.array] = present
        self._ack(present, problem)

    def _ack(self, present: _Announced, problem: str) -> None:
        hold = present.hold
        idle = self._activity[hold.array].idle
        ack = HoldAck(
            hold.term, hold.array, hold.serial, hold.lo_sectors, hold.hi_sectors, problem, idle
        )
        self._env.send(present.writer.node, ack)

    def note(self, report: HoldReport) -> None:
        """Keep the progress of this node's own sync after it steps down, for the next writer."""
        present = self._announced.get(report.array)
        if present is None or pass_of(present.hold.serial) < report.serial:
            told = announcement(report.serial, 0)
            held = present.hold if present else Hold(0, report.array, 0, 0, 0, 0)
            hold = replace(held, serial=told, complete_sectors=report.complete_sectors)
            self._announced[report.array] = _Announced(
                self._env.me, hold, report.complete_sectors, confirmed=True
            )
        elif pass_of(present.hold.serial) == report.serial:
            complete = max(present.complete_sectors, report.complete_sectors)
            self._announced[report.array] = replace(present, complete_sectors=complete)

    @property
    def moving(self) -> bool:
        """Whether this node takes turns and is moving a range, so that no other node may."""
        return self._moves_alone and any(self._asked.values())

    def reports(self) -> tuple[HoldReport, ...]:
        """Return each array's suspended range and sync position, for this node's `Report`."""
        return tuple(
            HoldReport(
                array,
                pass_of(held.hold.serial),
                held.hold.lo_sectors,
                held.hold.hi_sectors,
                held.complete_sectors,
            )
            for array, held in sorted(self._announced.items())
        )

    def left(self, array: ArrayId) -> None:
        """Forget the array's suspended range, because the array has stopped on this node."""
        self._announced.pop(array, None)
        self._asked.pop(array, None)
        self._ranges.pop(array, None)
        self._activity.pop(array, None)

    def on_state(self, state: ArrayState) -> None:
        """Lift the suspended range if `state` ends its sync or stops the array on this node.

        All nodes must have applied `state`, so that no node writes before every node has activated
        a recovered member.
        """
        runs_here = state.active and self._env.me in state.running
        going = state.sync.serial if state.sync is not None and runs_here else None
        ended = state.last_serial if going is None else going - 1
        if runs_here:
            self._ended[state.uuid] = max(self._ended.get(state.uuid, 0), ended)
        present = self._announced.get(state.uuid)
        if present is None:
            return
        if runs_here and pass_of(present.hold.serial) > ended:
            return
        if present.inherited and going is not None:
            return  # the range may belong to the running sync, so wait for the writer's `Hold`
        holds = runs_here and present.hold.lo_sectors < present.hold.hi_sectors
        if holds and self._moves_alone:
            return
        del self._announced[state.uuid]
        if holds:
            self._ask(state.uuid, 0, 0)
