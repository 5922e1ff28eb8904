"""Who has applied which commit, as the writer knows it, and who is late with it.

Rules of this file:

* a life is late that has not applied the oldest open commit within its deadline, counted from when
  another one had: what nobody can apply is nobody's fault (docs/adr/0014); who does not run the
  array proves nothing, for it has nothing to do;
* who says that it is at it has longer: a disk that dies may keep md waiting for minutes, and that
  of all nodes at the same time (docs/adr/0015);
* a daemon that has started again has its deadline anew;
* a late node that still answers is fenced only if writes or a repair wait for it.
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
"""How long a life may be at one commit: its driver says before that that it cannot do it."""


class AppliedBy:
    """What the nodes have said of the commits of this term."""

    def __init__(self, env: Env, membership: Membership) -> None:
        self._env = env
        self._membership = membership
        self._restarted_ms: dict[Life, int] = {}

    def end_term(self) -> None:
        self._restarted_ms = {}

    def told(self, track: Track, sender: Life, msg: ApplyAck) -> None:
        """A life says how far it is."""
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
            track.at_it_ms[sender] = self._env.now_ms  # else it tries again what it could not do
            track.under_way[sender] = msg.under_way

    def restarted(self, life: Life, tracks: Iterable[Track]) -> None:
        """Its daemon is another one: what the former one had applied is not known to it."""
        self._restarted_ms[life] = self._env.now_ms
        for track in tracks:
            track.applied_by.pop(life, None)
            track.problems.pop(life, None)

    def missing(self, track: Track, commit: Commit) -> list[Life]:
        """The listed lives that have neither applied this commit nor been fenced."""
        return sorted(
            life
            for life in commit.must
            if life not in self._membership.fenced
            and track.applied_by.get(life, ZERO) < commit.entry.stamp
        )

    def missed_stop(self, track: Track, life: Life) -> bool:
        """Whether a commit has stopped the array on this life, and the life has not applied it."""
        pending = track.entry if track.stage is Stage.REPLICATING else None
        if pending and _lists(track.before, life) and not _lists(pending.state, life):
            return True
        stops = (commit for commit in track.open if not _lists(commit.entry.state, life))
        return any(life in self.missing(track, commit) for commit in stops)

    def others(self, track: Track, node: NodeId, harmless: Container[Life] = ()) -> Others:
        """How far all but this node are with what is open. harmless: they can complete no write."""
        behind = {life for commit in track.open for life in self.missing(track, commit)}
        others = [life for life in behind if life.node != node and life not in harmless]
        newest = track.committed.stamp if track.committed else ZERO
        if any(track.under_way.get(life, ZERO) < newest for life in others):
            return Others.BEHIND
        return Others.AT_IT if others else Others.DONE

    def is_late(self, track: Track, life: Life) -> bool:
        """Whether it has not applied the oldest open commit within its deadline."""
        if not track.open or life not in self.missing(track, track.open[0]):
            return False
        first_ms = track.open[0].applied_ms
        if first_ms is None:
            return False
        now_ms, since_ms = self._env.now_ms, max(first_ms, self._restarted_ms.get(life, 0))
        heard_ms = min(track.at_it_ms.get(life, 0), since_ms + AT_IT_MAX_MS)
        return now_ms - max(since_ms, heard_ms) > self._env.timing.apply_deadline_ms

    def must_go(self, track: Track, life: Life) -> bool:
        """Whether it is late, and the safety of data waits for it or it will never answer."""
        if not self.is_late(track, life):
            return False
        return _is_critical(track) or self._membership.died_unlisted(life)

    def why_late(self, track: Track) -> str:
        """For whoever asked for a change that nodes are late with; '' while none is."""
        missing = self.missing(track, track.open[0]) if track.open else []
        if missing and track.open[0].applied_ms is None:  # no deadline runs, so nobody is fenced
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
        """For people: one for each life that has not applied this commit."""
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
    """Whether a node may suspend writes until this commit is released."""
    after = commit.entry.state
    if commit.ask is None or not (isinstance(before, ArrayState) and isinstance(after, ArrayState)):
        return True  # a new array, or a new term: what is suspended is not known
    return (
        not {m.device for m in before.writable} <= {m.device for m in after.writable}
        or not set(after.running) <= set(before.running)
        or (before.sync is not None and after.sync is None)
        or (before.readonly, before.size_sectors) != (after.readonly, after.size_sectors)
    )


def _is_critical(track: Track) -> bool:
    """Whether the open commits hold up writes or a repair, or leave no room to fail a member."""
    state = track.committed.state if track.committed else None
    repair = isinstance(state, ArrayState) and not state.still and needs_sync(state) is not None
    return track.blocks_writes or repair or len(track.open) >= OPEN_MAX


def _lists(state: ArrayState | ClusterState | None, life: Life) -> bool:
    return isinstance(state, ArrayState) and life in state.running


def _runners(track: Track) -> tuple[Life, ...]:
    """The lives that run the array by its newest commit."""
    newest = track.committed.state if track.committed else None
    return newest.running if isinstance(newest, ArrayState) else ()
