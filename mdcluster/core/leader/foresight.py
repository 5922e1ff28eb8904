"""Dry runs at the writer: what changes would do, found out as if they were made. None is.

Rules of this file: refusals, states and rounds are those of the pipelines (commits.py,
preparing.py), of what is committed now; the only round that is held is the one that opens the
members of an array to be started, for it changes nothing. What only a round could tell (a device
that one node does not see, an array in use elsewhere) the plan names as what has to be done first.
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
"""Takes the plan, or why the changes would be refused."""


class Foresight:
    """waiting: all that does not go on."""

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
        self._opening: set[str] = set()  # dry runs of a start whose round is under way

    def end_term(self) -> None:
        self._opening.clear()

    def on_consult(self, sender: Life, msg: Consult) -> None:
        """Answered at once, or when the members of an array to be started have been opened."""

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
            to(self._plan(track, asks, Opened(runner, ())))  # it has every member open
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
        """One after the other, each made of what those before it led to."""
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
        """The stop that the writer would make first, if the array only runs for a sync."""
        track = self._commits.tracks.get(getattr(change, "array", ""))
        state = state_of(track) if track else None
        if isinstance(state, ArrayState) and state.sync_only and needs_stopped(change):
            return StopArray(state.uuid, state.running[0].node)
        return None

    def _waits(self, track: Track, asks: list[Ask]) -> list[str]:
        """What would have to be over before the first of them is begun."""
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
