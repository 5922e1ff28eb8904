"""The writer's record of which nodes have applied each commit, and their deadlines.

* The deadline for a commit starts when the first node that runs the array has applied it. So no
  node is fenced for a commit that no node can apply (docs/adr/0014).
* A progress report restarts a node's deadline, because a dying disk can block md for minutes on all
  nodes at once (docs/adr/0015). A daemon restart also restarts the deadline.
* A late node that still answers is fenced only if it delays writes, a sync or further commits.
"""

from collections.abc import Container, Iterable

from mdcluster.core.env import Env
from mdcluster.core.leader.tracks import OPEN_MAX, Commit, Stage, Track
from mdcluster.core.membership import Membership
from mdcluster.core.messages import ApplyAck, Others
from mdcluster.core.model import ZERO, ArrayState, ClusterState, Life, NodeId
from mdcluster.core.rules.geometry import needs_sync
from mdcluster.core.waits import Cause, Wait

AT_IT_MAX_MS = 600_000
"""Longest time for which progress reports extend a deadline. Drivers give up before this."""


class AppliedBy:
    """Tracks each node's progress in applying the commits of this term."""

    def __init__(self, env: Env, membership: Membership) -> None:
        self._env = env
        self._membership = membership
        self._restarted_ms: dict[Life, int] = {}

    def end_term(self) -> None:
        self._restarted_ms = {}

    def told(self, track: Track, sender: Life, msg: ApplyAck) -> None:
        """Record the progress or the error that an `ApplyAck` reports."""
        if msg.stamp > track.applied_by.get(sender, ZERO):
            track.applied_by[sender] = msg.stamp
            runners = _runners(track)
            proves = sender in runners or not runners
            for commit in track.open:
                if proves and commit.applied_ms is None and msg.stamp >= commit.entry.stamp:
                    commit.applied_ms = self._env.now_ms
        if track.committed is not None and track.committed.stamp == msg.stamp:
            track.held_by.add(sender.node)
        if msg.problem:
            track.problems[sender] = msg.problem
        elif msg.under_way == ZERO:
            track.problems.pop(sender, None)
        elif sender not in track.problems and not self._membership.is_condemned(sender):
            # Retries of a failed attempt do not count as progress.
            track.at_it_ms[sender] = self._env.now_ms
            track.under_way[sender] = msg.under_way

    def restarted(self, life: Life, tracks: Iterable[Track]) -> None:
        """Forget the progress of a daemon that has restarted, and restart its deadline."""
        self._restarted_ms[life] = self._env.now_ms
        for track in tracks:
            track.applied_by.pop(life, None)
            track.problems.pop(life, None)

    def missing(self, track: Track, commit: Commit) -> list[Life]:
        """Return the incarnations that must still apply this commit and are not fenced."""
        return sorted(
            life
            for life in commit.must
            if life not in self._membership.fenced
            and track.applied_by.get(life, ZERO) < commit.entry.stamp
        )

    def missed_stop(self, track: Track, life: Life) -> bool:
        """Return whether the incarnation has yet to apply a change that stops the array on it."""
        pending = track.entry if track.stage is Stage.REPLICATING else None
        if pending and _lists(track.before, life) and not _lists(pending.state, life):
            return True
        stops = (commit for commit in track.open if not _lists(commit.entry.state, life))
        return any(life in self.missing(track, commit) for commit in stops)

    def others(self, track: Track, node: NodeId, harmless: Container[Life] = ()) -> Others:
        """Summarise the progress of all nodes except `node` and the `harmless` incarnations."""
        behind = {life for commit in track.open for life in self.missing(track, commit)}
        others = [life for life in behind if life.node != node and life not in harmless]
        newest = track.committed.stamp if track.committed else ZERO
        if any(track.under_way.get(life, ZERO) < newest for life in others):
            return Others.BEHIND
        return Others.AT_IT if others else Others.DONE

    def is_late(self, track: Track, life: Life) -> bool:
        """Return whether the incarnation has missed its deadline for the oldest open commit."""
        if not track.open or life not in self.missing(track, track.open[0]):
            return False
        first_ms = track.open[0].applied_ms
        if first_ms is None:
            return False
        now_ms, since_ms = self._env.now_ms, max(first_ms, self._restarted_ms.get(life, 0))
        heard_ms = min(track.at_it_ms.get(life, 0), since_ms + AT_IT_MAX_MS)
        return now_ms - max(since_ms, heard_ms) > self._env.timing.apply_deadline_ms

    def must_go(self, track: Track, life: Life) -> bool:
        """Return whether the incarnation is late, and is dead or delays a critical commit."""
        if not self.is_late(track, life):
            return False
        return _is_critical(track) or self._membership.died_unlisted(life)

    def why_late(self, track: Track) -> str:
        """Return a message for the proposer about late or failing nodes, or ''."""
        missing = self.missing(track, track.open[0]) if track.open else []
        if missing and track.open[0].applied_ms is None:  # no deadline runs, so no node is fenced
            failing = [self._waits_for(track, x, "").text for x in missing if x in track.problems]
            return f"{'; '.join(failing)}; see --why on {self._env.name}" if failing else ""
        late = [life for life in missing if self.is_late(track, life)]
        if not late:
            return ""
        told = "; ".join(self._waits_for(track, life, "").text for life in late)
        fenced = ", or the node is fenced" * _is_critical(track)
        ends = f"it goes on when that is done{fenced}: see --why on {self._env.name}"
        return f"{told}; {ends}"

    def waits(self, track: Track, commit: Commit) -> list[Wait]:
        """Return a `--why` record for each incarnation that has not applied this commit."""
        waits = []
        for life in self.missing(track, commit):
            has_deadline = commit.applied_ms is not None and _is_critical(track)
            may_end = has_deadline or life in self._membership.fencing
            ends = "the node has applied the change" + " or is fenced" * may_end
            waits.append(self._waits_for(track, life, ends))
        return waits

    def _waits_for(self, track: Track, life: Life, ends: str) -> Wait:
        name = self._env.name_of(life.node)
        why = track.problems.get(life) or "has not applied the change"
        if trouble := self._membership.trouble_of(life.node):
            why = f"has not stored the change: {trouble}"
        heard_ms = track.at_it_ms.get(life)
        lately_ms = self._env.now_ms - self._env.timing.apply_deadline_ms
        if heard_ms is not None and heard_ms > lately_ms:
            why = "is still applying the change; md may be waiting for an unresponsive disk"
        return Wait(track.key, Cause.APPLY, f"{name} {why}", (name,), ends)


def blocks_writes(before: ArrayState | ClusterState | None, commit: Commit) -> bool:
    """Return whether a node may suspend writes until all nodes have applied this commit."""
    after = commit.entry.state
    if commit.ask is None or not (isinstance(before, ArrayState) and isinstance(after, ArrayState)):
        return True  # without an earlier state from this term, assume that writes are suspended
    return (
        not {m.device for m in before.writable} <= {m.device for m in after.writable}
        or not set(after.running) <= set(before.running)
        or (before.sync is not None and after.sync is None)
        or (before.readonly, before.size_sectors) != (after.readonly, after.size_sectors)
    )


def _is_critical(track: Track) -> bool:
    """Return whether the open commits delay writes or a sync, or have reached `OPEN_MAX`."""
    state = track.committed.state if track.committed else None
    repair = isinstance(state, ArrayState) and not state.still and needs_sync(state) is not None
    return track.blocks_writes or repair or len(track.open) >= OPEN_MAX


def _lists(state: ArrayState | ClusterState | None, life: Life) -> bool:
    return isinstance(state, ArrayState) and life in state.running


def _runners(track: Track) -> tuple[Life, ...]:
    newest = track.committed.state if track.committed else None
    return newest.running if isinstance(newest, ArrayState) else ()
