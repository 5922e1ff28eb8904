"""Dry runs on the writer: the effects that changes would have, without committing them.

A dry run evaluates the committed state with the same code as a real proposal. The only round that
it runs opens the members for a start, which changes nothing. The plan merely lists other rounds, so
a dry run cannot detect that a node misses a new device or has the array in use.
"""

from collections.abc import Callable

from mdcluster.core.cures import cures_of
from mdcluster.core.env import Env
from mdcluster.core.leader.commits import Commits, key_of
from mdcluster.core.leader.evaluation import state_of
from mdcluster.core.leader.preparing import Opened, Preparing
from mdcluster.core.leader.tracks import Ask, Stage, Track
from mdcluster.core.messages import Advice, Consult
from mdcluster.core.model import (
    CLUSTER_KEY,
    AdoptArray,
    ArrayState,
    Change,
    ClusterState,
    CreateArray,
    Life,
    Outlook,
    Plan,
    StartArray,
    StopArray,
)
from mdcluster.core.reasons import Code, Reason, reason_of
from mdcluster.core.rules.arrays import Refused
from mdcluster.core.rules.unowned import as_reported, needs_stopped
from mdcluster.core.waits import Wait

Advise = Callable[[Plan | str], None]
"""Callback that receives the plan, or the reason for a refusal."""


class Foresight:
    """Answers dry-run requests. `waiting` returns the writer's current `--why` records."""

    def __init__(
        self,
        env: Env,
        commits: Commits,
        preparing: Preparing,
        waiting: Callable[[], list[Wait]],
    ) -> None:
        self._env = env
        self._commits = commits
        self._preparing = preparing
        self._waiting = waiting
        self._opening: set[str] = set()  # IDs of the dry runs whose open round is running

    def end_term(self) -> None:
        self._opening.clear()

    def on_consult(self, sender: Life, msg: Consult) -> None:
        """Answer a dry-run request. A start is answered after the nodes have opened the members."""

        def advise(found: Plan | str) -> None:
            plan, refusal = (None, found) if isinstance(found, str) else (found, "")
            code = reason_of(refusal, Code.CONFLICT).code if refusal else ""
            advice = Advice(msg.term, msg.proposal, str(refusal), plan, code, cures_of(refusal))
            self._env.send(sender.node, advice)

        asks = [Ask(msg.proposal, change, msg.force, None) for change in msg.changes]
        first = asks[0].change if asks else None
        track = self._commits.tracks.get(key_of(first)) if first is not None else None
        if len({key_of(ask.change) for ask in asks} - {CLUSTER_KEY}) > 1:
            advise(Reason(Code.INVALID, "a request can change only one array"))
        elif refusal := self._commits.no_room(track):
            advise(refusal)
        elif isinstance(first, StartArray):
            self._start(track, asks, first, advise)
        else:
            advise(self._plan(track, asks))

    def _start(self, track: Track | None, asks: list[Ask], change: StartArray, to: Advise) -> None:
        state = track.committed.state if track and track.committed else None
        state = as_reported(state) if isinstance(state, ArrayState) else None
        refusal = self._plan(track, asks)
        if (
            isinstance(refusal, str)
            or state is None
            or (state.running and (not state.exclusive or change.node in state.started_on))
        ):
            to(refusal)
            return

        if (stop := self._stop_before(change)) is not None and stop.node == change.node:
            runner = tuple(x for x in self._preparing.candidates() if x.node == stop.node)
            to(self._plan(track, asks, Opened(runner, ())))  # the node has all members open already
            return
        if asks[0].proposal in self._opening:
            return
        self._opening.add(asks[0].proposal)

        def opened(found: Opened | str) -> None:
            self._opening.discard(asks[0].proposal)
            if isinstance(found, str):
                to(reason_of(found, Code.PREPARE_FAILED))
            else:
                to(self._plan(track, asks, found))

        self._preparing.try_open(change, state, asks[0].force and not state.running, opened)

    def _plan(
        self, track: Track | None, asks: list[Ask], opened: Opened | None = None
    ) -> Plan | str:
        """Evaluate the changes in sequence, each on the state that its predecessors produce."""
        track = track or Track(key_of(asks[0].change) if asks else "")
        states: dict[str, ArrayState | ClusterState] = {}
        made: list[Change] = list(opened.failures) if opened else []
        outlooks = []
        for ask in asks:
            key = key_of(ask.change)
            about = track if track.key == key else self._commits.tracks.get(key) or Track(key)
            outlook = self._outlook(about, ask, states.get(key, state_of(about)), made, opened)
            if isinstance(outlook, str):
                return outlook
            outlooks.append(outlook)
            states[key] = outlook.after
            made.append(ask.change)
        return Plan(tuple(outlooks), tuple(self._waits(track, asks)))

    def _outlook(
        self,
        track: Track,
        ask: Ask,
        before: ArrayState | ClusterState | None,
        made: list[Change],
        opened: Opened | None,
    ) -> Outlook | str:
        if (stop := self._stop_before(ask.change)) is not None:
            made = [stop, *made]
            before = as_reported(before) if isinstance(before, ArrayState) else before
        state = before if isinstance(before, ArrayState) else None
        kind, asked = self._preparing.need(ask.change, state) or ("", set())
        runners = opened.runners if opened else ()
        if isinstance(ask.change, CreateArray | AdoptArray):
            runners = tuple(sorted(asked))
        after = self._commits.evaluation.evaluate(track, ask, runners, made)
        if isinstance(after, Refused):
            early = self._commits.evaluation.too_early(track, ask.change)
            return Reason(Code.BUSY, early) if early else after.why
        must = {life for s in (before, after) if isinstance(s, ArrayState) for life in s.running}
        return Outlook(before, after, str(kind), tuple(sorted(asked)), tuple(sorted(must)))

    def _stop_before(self, change: Change) -> StopArray | None:
        """Return the stop that must precede the change if the array runs only for a sync."""
        track = self._commits.tracks.get(getattr(change, "array", ""))
        state = state_of(track) if track else None
        if isinstance(state, ArrayState) and state.sync_only and needs_stopped(change):
            return StopArray(state.uuid, state.running[0].node)
        return None

    def _waits(self, track: Track, asks: list[Ask]) -> list[str]:
        """Describe everything that the first change would have to wait for."""
        waits = [wait.text for wait in self._waiting() if wait.key == track.key]
        busy = len(track.queue) + (track.stage is not Stage.IDLE)
        if busy:
            waits.append(f"{busy} earlier change(s) in the queue")
        for ask in asks:
            if early := self._commits.evaluation.too_early(track, ask.change):
                waits.append(early)
            if term := self._commits.evaluation.term_needed(ask.change):
                waits.append(f"an election for a term above {term}: the writer steps down first")
        return list(dict.fromkeys(waits))
