"""Commits that this node cannot finish applying because of a disk.

The writer fences a node that stays behind (`writer/commit/apply_progress.py`), but a disk's fault
must not cost a host. Errors and hangs reach an apply in many ways, so the node does not interpret
them. While a commit is unapplied, it probes the members instead, and for those that fail:

* It tells the writer that it is waiting for a disk, which restarts its deadline.
* After `path_retry_ms`, it proposes their failure if the members that answer have all the data.
  That commit supersedes the stuck one. Otherwise the node waits for the last copy, like any I/O.
* It proposes to fail a member that the commit adds even then, since that one has no data yet.
* It leaves an array that it cannot start while other nodes' writes wait for it, and joins later.

Applies are also slow when dozens of arrays start at once, and probing them all would starve them.
So only the oldest applies, and those with an error, have their members probed in every period. With
N slow applies, each of the others waits N periods. Any probe that newly fails ends all those waits.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from itertools import islice

from mdcluster.core.effects import ProbeMember
from mdcluster.core.env import Env
from mdcluster.core.events import Probed
from mdcluster.core.local.departures import Departures, Rejoin
from mdcluster.core.local.proposer import Proposer
from mdcluster.core.local.replica import Replica
from mdcluster.core.messages import ApplyAck, ApplyEntry, PeerProgress
from mdcluster.core.model.array import ArrayState, MemberState
from mdcluster.core.model.changes import FailMember
from mdcluster.core.model.ids import ZERO_VERSION, ArrayId, DeviceId, NodeId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.model.waits import DISK_WAIT_END, Wait, WaitCause
from mdcluster.core.rules.geometry import survives_without

TIMER = "disk wait"
PROBES_PER_DEADLINE = 10
ALWAYS_PROBED = 2


@dataclass(slots=True)
class _Probes:
    """The latest unbroken series of failed, or of successful, probes of one member."""

    since_ms: int
    error: str | None = None
    has_result: bool = False
    is_pending: bool = False


@dataclass(slots=True)
class _StuckApply:
    probed_ms: int
    members: dict[DeviceId, _Probes] = field(default_factory=dict)
    are_others_done: bool = False
    last_cause: str | None = None
    last_cause_ms: int = 0


class DiskWaits:
    def __init__(
        self,
        env: Env,
        replica: Replica,
        departures: Departures,
        proposer: Proposer,
        writer: Callable[[], NodeId | None],
        term: Callable[[], int],
    ) -> None:
        self._env = env
        self._replica = replica
        self._departures = departures
        self._proposer = proposer
        self._writer = writer
        self._term = term
        self._applies: dict[ArrayId, _StuckApply] = {}
        self._probes: dict[int, tuple[_Probes, int]] = {}  # each probe's series and start
        self._new_error_ms = 0

    def on_apply(self, msg: ApplyEntry) -> None:
        array = ArrayId(msg.entry.key)
        if self._awaited_state(array) is None:
            return
        if array not in self._applies:
            self._applies[array] = _StuckApply(self._env.now_ms)
            self._set_timer(array)
        self._applies[array].are_others_done = msg.peer_progress is PeerProgress.DONE

    def on_applied(self, array: ArrayId) -> None:
        self._applies.pop(array, None)
        self._env.timers.cancel((TIMER, array))

    def on_probed(self, ev: Probed) -> None:
        if ev.op not in self._probes:
            return
        series, began_ms = self._probes.pop(ev.op)
        if series.has_result and bool(ev.problem) != (series.error is not None):
            series.since_ms = began_ms if ev.problem else self._env.now_ms
        if ev.problem and series.error is None:
            self._new_error_ms = self._env.now_ms
        series.error, series.has_result, series.is_pending = ev.problem or None, True, False

    def on_timer(self, array: ArrayId) -> None:
        state = self._awaited_state(array)
        if state is None:
            del self._applies[array]
            return
        self._set_timer(array)
        stuck = self._applies[array]
        devices = [member.device for member in state.writable]
        stuck.members = {d: stuck.members.get(d) or _Probes(self._env.now_ms) for d in devices}
        sick = {
            device: series.error or f"{device} does not answer"
            for device, series in stuck.members.items()
            if series.error is not None or series.is_pending
        }
        self._report(array, stuck, sick)
        if sick and self._env.me in state.running:
            self._get_past(state, stuck, sick)
        if not (sick or self._is_probe_due(array, stuck)):
            stuck.members = {}  # A series with a gap would prove nothing.
            return
        stuck.probed_ms = self._env.now_ms
        for device, series in stuck.members.items():
            if not series.is_pending:
                series.is_pending, op = True, self._env.new_local_op()
                self._probes[op] = series, self._env.now_ms
                self._env.emit(ProbeMember(op, array, device))

    def _is_probe_due(self, array: ArrayId, stuck: _StuckApply) -> bool:
        is_oldest = array in islice(self._applies, ALWAYS_PROBED)
        # An apply that has failed no longer extends this node's deadline.
        has_trouble = stuck.last_cause is not None or array in self._replica.apply_errors
        has_waited = self._env.now_ms - stuck.probed_ms >= self._period_ms * len(self._applies)
        return is_oldest or has_trouble or has_waited or stuck.probed_ms <= self._new_error_ms

    def waiting(self) -> Iterator[Wait]:
        for array, stuck in self._applies.items():
            state = self._awaited_state(array)
            for member in state.writable if state else ():
                series = stuck.members.get(member.device)
                if series is not None and series.error is not None:
                    cause = (
                        WaitCause.PATH if member.state is MemberState.IN_SYNC else WaitCause.APPLY
                    )
                    text = f"{self._env.name} waits for a disk to apply a change: {series.error}"
                    yield Wait(array, cause, text, (member.device,), DISK_WAIT_END)

    @property
    def _period_ms(self) -> int:
        return self._env.timing.apply_deadline_ms // PROBES_PER_DEADLINE

    def _set_timer(self, array: ArrayId) -> None:
        self._env.set_timer_in((TIMER, array), self._period_ms)

    def _awaited_state(self, array: ArrayId) -> ArrayState | None:
        """Return the state being applied, if the writer waits for this node to apply it."""
        entry = self._replica.entry_being_applied(array)
        if entry is None or not isinstance(entry.state, ArrayState):
            return None
        takes_part = self._env.me in entry.state.running or self._departures.still_runs(array)
        return entry.state if takes_part and array not in self._departures.left else None

    def _report(self, array: ArrayId, stuck: _StuckApply, sick: dict[DeviceId, str]) -> None:
        """A disk stays to blame for a while after it returns, since its gate reopens later."""
        now_ms = self._env.now_ms
        if sick:
            stuck.last_cause, stuck.last_cause_ms = next(iter(sick.values())), now_ms
        cause, entry = stuck.last_cause, self._replica.entry_being_applied(array)
        if cause is None or entry is None:
            return
        if not self._departures.still_runs(array):
            # A refused start may need a command, which only the start's own error names.
            cause = self._replica.apply_errors.get(array, cause)
        if (writer := self._writer()) is not None:
            applied = self._replica.applied.get(array, ZERO_VERSION)
            self._env.send(writer, ApplyAck(self._term(), array, applied, "", entry.version, cause))
        if not sick:
            self._replica.retry_apply(array)
            if now_ms - stuck.last_cause_ms >= self._retry_ms:
                stuck.last_cause = None

    @property
    def _retry_ms(self) -> int:
        return self._env.config.path_retry_ms or 0

    def _get_past(self, state: ArrayState, stuck: _StuckApply, sick: dict[DeviceId, str]) -> None:
        """Fail members or leave, once that is due. An outage of all disks must fail none of those
        in sync, so their mirrors must have answered for as long as they have not."""
        settled = {
            device: series.error
            for device, series in stuck.members.items()
            if series.has_result and self._env.now_ms - series.since_ms >= self._retry_ms
        }
        lost = {device: error for device, error in settled.items() if error is not None}
        doubtful = [device for device in stuck.members if device in sick or device not in settled]
        applied = self._replica.states.get(state.uuid)
        if survives_without(state, *doubtful):
            dispensable = set(lost)
        elif applied is not None and self._replica.runs(applied):
            known = {member.device for member in (*applied.writable, *state.in_sync)}
            dispensable = set(lost) - known
        else:
            dispensable = set()
            if lost and self._holds_up_others(state, applied, stuck):
                why = f"cannot start the array: {next(iter(lost.values()))}"
                self._departures.leave(state.uuid, why, rejoin=Rejoin.AT_ONCE)
        for device in sorted(dispensable):
            self._propose_failure(state.uuid, device, lost[device])

    def _holds_up_others(
        self, state: ArrayState, applied: ArrayState | None, stuck: _StuckApply
    ) -> bool:
        """Return whether this node has yet to start an array that other nodes already run."""
        is_join = applied is not None and not set(applied.running).isdisjoint(state.running)
        has_others = is_join or (len(state.running) > 1 and stuck.are_others_done)
        return has_others and not self._departures.still_runs(state.uuid)

    def _propose_failure(self, array: ArrayId, device: DeviceId, why: str) -> None:
        if self._proposer.has_pending(partial(_is_failure_of, device)):
            return
        has_gates = self._env.config.path_retry_ms is not None
        change = FailMember(
            array, device, why, self._env.me.node, io_error=True, unreachable=has_gates
        )
        self._env.notify("member_failed", array=array, device=device, why=why)
        self._proposer.propose_internal(change, partial(self._on_answer, change))

    def _on_answer(self, change: FailMember, refusal: Refusal | None) -> None:
        """Any other refusal needs no action: the next probes propose the failure again."""
        state = self._awaited_state(change.array)
        if refusal is None or state is None or refusal.code != Code.LEAVE_ARRAY:
            return
        if self._env.config.local_fault == "leave" and survives_without(state, change.device):
            self._departures.leave(change.array, refusal.text)


def _is_failure_of(device: DeviceId, change: object) -> bool:
    return isinstance(change, FailMember) and change.device == device
