"""This node's part in the writer's prepare and probe rounds (`writer/commit/rounds.py`).

* A reply goes to the writer that asked, in that writer's term.
* A change of writer does not undo a preparation, which the old writer may have committed. The new
  writer commits every entry again, and that settles the outcome.
* A stop or read-only round is answered again after a while, in case its `Abandon` was lost.
* A member is not claimed again while its failure still blocks writes here. md could not add it,
  and a state in which the member has not failed would never unblock those writes.
"""

from collections.abc import Callable

from mdcluster.core.effects import ForgetPrepared, PrepareDevices, ProbeMember
from mdcluster.core.env import Env
from mdcluster.core.events import Prepared, Probed
from mdcluster.core.local.departures import SHUTTING_DOWN, Departures
from mdcluster.core.local.split_pause import SplitPauses
from mdcluster.core.local.watchdog_deadline import WatchdogDeadline
from mdcluster.core.messages import Abandon, Prepare, PrepareReply, Probe, ProbeReply
from mdcluster.core.model.cures import mdcadm
from mdcluster.core.model.ids import ENDED_ROUNDS_KEPT_MAX, ArrayId, DeviceId, Incarnation, NodeId

TIMER = "prepared"
_PROBES_MAX = 4  # for each member
STILL_RUNS = "this node has not stopped the array since it was dropped from it; unmount it there"
SPECTATOR = "its daemon started as a spectator; restart it once clusterips lists it as a voter"


class RoundResponder:
    def __init__(
        self,
        env: Env,
        departures: Departures,
        watchdog_deadline: WatchdogDeadline,
        *,
        is_member_in_use: Callable[[ArrayId, DeviceId], bool],
        spectator: Callable[[], bool],
    ) -> None:
        """`is_member_in_use` says whether md uses a member or blocks writes for it. `spectator`
        says whether clusterips lists this node as a spectator, even if it still has a vote."""
        self._env = env
        self._is_member_in_use = is_member_in_use
        self._spectator = spectator
        self._departures = departures
        self._watchdog_deadline = watchdog_deadline
        self._requests: dict[int, tuple[NodeId, int, int]] = {}  # round ID: writer, term, pause_ms
        self._probes: dict[int, DeviceId] = {}  # the probes in progress, by round ID
        self.split_pauses = SplitPauses(env)
        self._newest_prepare: dict[ArrayId, Prepare] = {}

    def on_prepare(self, sender: Incarnation, msg: Prepare) -> None:
        if self._is_superseded(msg):
            return
        if msg.check_unused:
            self._note_request(msg.op, sender.node, msg.term)
            self._env.emit(PrepareDevices(msg.op, msg.array, (), False, check_unused=True))
            return
        problem = self._refusal(msg)
        if problem:
            self._env.send(sender.node, PrepareReply(msg.term, msg.op, problem, (), ()))
            return
        if any(
            claim.nonce and self._is_member_in_use(msg.array, claim.device) for claim in msg.claims
        ):
            return  # the writer will retry, and a commit or `UnblockWrites` will free the member
        pause_ms = self.split_pauses.length_ms(msg.array)
        if pause_ms is None and not (msg.claims or msg.stopping or msg.readonly):
            return  # writes are still paused to split off a member; the writer will ask again
        self._note_request(msg.op, sender.node, msg.term, pause_ms or 0)
        if msg.stopping or msg.readonly:
            self._env.set_timer_in((TIMER, str(msg.op)), 2 * self._env.timing.prepare_deadline_ms)
        else:
            self._departures.note_join_prepared(msg.array)
            self._watchdog_deadline.note_start_prepared(msg.op, msg.array)
        self._env.emit(
            PrepareDevices(
                msg.op,
                msg.array,
                msg.claims,
                msg.stopping,
                msg.readonly,
                paths_are_local=msg.paths_are_local,
                size_sectors=msg.size_sectors,
            )
        )

    def _is_superseded(self, msg: Prepare) -> bool:
        """Return whether to ignore `msg` because a newer round of the array has been seen.
        A delayed round could otherwise stop a restarted array, or cancel a prepared stop."""
        known = self._newest_prepare.pop(msg.array, msg)
        newest = self._newest_prepare[msg.array] = known if known.op > msg.op else msg
        if len(self._newest_prepare) > ENDED_ROUNDS_KEPT_MAX:
            del self._newest_prepare[next(iter(self._newest_prepare))]
        return msg.op < newest.op and (msg.stopping or newest.stopping)

    def _refusal(self, msg: Prepare) -> str | None:
        if self._departures.shutting_down:
            return SHUTTING_DOWN
        if self._spectator() and not (msg.stopping or msg.readonly or msg.paths_are_local):
            return SPECTATOR
        why = self._departures.left.get(msg.array)
        if why is not None and msg.stopping:
            # Refuse the stop: once committed, it would cancel the resync of unfinished writes.
            return f"this node is still leaving the array ({why}); try again"
        if why is not None and not (msg.stopping or msg.readonly or msg.paths_are_local):
            cure = mdcadm("--assemble", "--local", msg.array)
            return f"this node left the array ({why}); run {cure} on it, or restart its daemon"
        opens = bool(msg.claims) and not any(claim.nonce for claim in msg.claims)
        if opens and self._departures.still_runs(msg.array):
            # Refuse the join: md could acknowledge an old write that a resync has since undone.
            return STILL_RUNS
        return None

    def on_prepared(self, ev: Prepared) -> None:
        request = self._requests.get(ev.op)
        if request is not None:
            reply = PrepareReply(request[1], ev.op, ev.problem, ev.found, ev.missing, request[2])
            self._env.send(request[0], reply)

    def on_abandon(self, _: Incarnation, msg: Abandon) -> None:
        self._watchdog_deadline.on_round_abandoned(msg.op)
        if self._requests.pop(msg.op, None) is not None:
            self._env.timers.cancel((TIMER, str(msg.op)))
            self._env.emit(ForgetPrepared(msg.op))

    def on_probe(self, sender: Incarnation, msg: Probe) -> None:
        if msg.op in self._probes or [*self._probes.values()].count(msg.device) >= _PROBES_MAX:
            return  # The writer repeats its request, and probes of a slow disk must not pile up.
        self._probes[msg.op] = msg.device
        self._note_request(msg.op, sender.node, msg.term)
        self._env.emit(ProbeMember(msg.op, msg.array, msg.device))

    def on_probed(self, ev: Probed) -> None:
        self._probes.pop(ev.op, None)
        request = self._requests.pop(ev.op, None)
        if request is not None:
            self._env.send(request[0], ProbeReply(request[1], ev.op, ev.problem))

    def _note_request(self, op: int, writer: NodeId, term: int, pause_ms: int = 0) -> None:
        self._requests[op] = (writer, term, pause_ms)
        while len(self._requests) > ENDED_ROUNDS_KEPT_MAX:
            del self._requests[next(iter(self._requests))]

    def on_timer(self, op: int) -> None:
        """Repeat the reply to a stop or read-only round, in case its cancellation was lost."""
        request = self._requests.get(op)
        if request is not None:
            self._env.send(request[0], PrepareReply(request[1], op, "", (), ()))
            self._env.set_timer_in((TIMER, str(op)), 2 * self._env.timing.prepare_deadline_ms)

    def forget_rounds_before(self, term: int) -> None:
        """Drop the rounds of earlier terms, whose writers no longer wait for replies."""
        for op, (_, request_term, _) in list(self._requests.items()):
            if request_term < term:
                del self._requests[op]
                self._env.timers.cancel((TIMER, str(op)))
