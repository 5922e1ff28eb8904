"""Going on before a node is fenced from the members that were lost with it.

* A member that refuses the node's preemption for `path_retry_ms` is failed, and the fence is
  deferred for that member by the same commit. Not if the node's host is known to be up without a
  working daemon: nothing then holds its md, which may acknowledge writes that only that member has.
* Blocked writes go on once a node that has missed a failure is reset, or is locked out of all
  members that stay in use. That too needs a committed deferral. All else waits for the whole fence.
* A deferred fence ends when the node applies the failure, or when a provider confirms it. Until
  then the node gets no I/O lease (membership.py).

docs/adr/0027-site-loss.md has the argument.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from mdcluster.core.cures import Hint, mdcadm
from mdcluster.core.events import Fenced, FenceWaits
from mdcluster.core.leader.tracks import Track
from mdcluster.core.model import ZERO, ArrayState, DeferFence, DeviceId, Life, SettleFence
from mdcluster.core.reservations import members_at_risk
from mdcluster.core.rules.geometry import survives_without
from mdcluster.core.rules.re_add import SITES_LEVEL
from mdcluster.core.rules.site_loss import deferred_for
from mdcluster.core.waits import Cause, Wait

if TYPE_CHECKING:
    from mdcluster.core.node import Node

TIMING_MS = 500
"""Between two attempts while a member's outage is being timed."""


@dataclass(slots=True)
class _Progress:
    """The providers' latest answer for one silence of a node."""

    answer: FenceWaits
    unreachable_ms: dict[DeviceId, int]  # since when, in every attempt


class DeferredFences:
    """Holds nothing on other nodes than the writer."""

    def __init__(self, node: "Node") -> None:
        self._node = node
        self._progress: dict[Life, _Progress] = {}
        self._confirmed: set[Life] = set()
        self._asked: dict[Life, tuple[int, str]] = {}  # when to ask again; the latest answer

    def end_term(self) -> None:
        self._progress, self._confirmed, self._asked = {}, set(), {}

    # --- before the node's end is committed --------------------------------------------------

    def on_waits(self, ev: FenceWaits) -> None:
        node = self._node
        if ev.life in self._asked:
            self._asked[ev.life] = self._asked[ev.life][0], ev.why
        if not self._is_current(ev) or node.ledger.cluster.level < SITES_LEVEL:
            return
        node.rounds.skip_in_probes(ev.life)
        known = self._progress_of(ev.life)
        before = known.unreachable_ms if known else {}
        unreachable = () if ev.host_up or node.membership.has_closed(ev.life) else ev.unreachable
        since_ms = {device: before.get(device, node.env.now_ms) for device in unreachable}
        progress = self._progress[ev.life] = _Progress(ev, since_ms)
        for track, state in self._arrays():
            if ev.life in state.running:
                self._defer(track, state, progress)

    def _is_current(self, answer: FenceWaits) -> bool:
        membership = self._node.membership
        fencing = answer.life in membership.fencing
        return fencing and answer.heard_ms == membership.heard_ms(answer.life)

    def _progress_of(self, life: Life) -> _Progress | None:
        if life in self._progress and not self._is_current(self._progress[life].answer):
            del self._progress[life]
        return self._progress.get(life)

    def _defer(self, track: Track, state: ArrayState, progress: _Progress) -> None:
        node, life = self._node, progress.answer.life
        at_risk = members_at_risk(node, state) - deferred_for(state, life)
        lost = at_risk & progress.unreachable_ms.keys()
        if lost and survives_without(state, *lost):
            if all(self._has_lasted(state, one, progress.unreachable_ms[one]) for one in lost):
                node.commits.own(DeferFence(state.uuid, life, tuple(sorted(lost))))
                node.rounds.give_way(state.uuid)
            else:
                node.membership.ask_again_in(life, TIMING_MS)
        elif self._cannot_write(state, progress) and (dropped := self._undeferred(state, life)):
            node.commits.own(DeferFence(state.uuid, life, tuple(sorted(dropped))))
        node.commits.unblock_early(track)

    def _has_lasted(self, state: ArrayState, device: DeviceId, since_ms: int) -> bool:
        member = state.member(device)
        if member is not None and member.io_error:
            return True  # its outage has been timed by whoever failed it
        return self._node.env.now_ms - since_ms >= (self._node.commits.outages.retry_ms or 0)

    def _undeferred(self, state: ArrayState, life: Life) -> set[DeviceId]:
        """Failed members that the life may still use, with no record of that."""
        in_use = {member.device for member in state.writable}
        return members_at_risk(self._node, state) - in_use - deferred_for(state, life)

    @staticmethod
    def _cannot_write(state: ArrayState, progress: _Progress) -> bool:
        locked_out = {m.device for m in state.writable} <= set(progress.answer.locked_out)
        return progress.answer.stopped or locked_out

    def is_harmless(self, state: ArrayState, life: Life) -> bool:
        """Whether blocked writes of this committed state need not wait for the life."""
        progress = self._progress_of(life)
        if progress is None or not deferred_for(state, life) or self._undeferred(state, life):
            return False
        return self._cannot_write(state, progress)

    def on_deferred(self, state: ArrayState) -> None:
        """A deferral is committed, so the providers have less to do."""
        for life in sorted({life for life, _ in state.unfenced}):
            self._node.membership.ask_again_in(life, 0)

    # --- afterwards --------------------------------------------------------------------------

    def on_confirmed(self, ev: Fenced) -> None:
        if ev.deferred and ev.heard_ms == self._node.membership.heard_ms(ev.life):
            self.confirm(ev.life)

    def confirm(self, life: Life) -> None:
        """No write of this life can reach any member."""
        if self._node.election.is_writer and life in self._node.ledger.unfenced:
            self._confirmed.add(life)

    def tend(self) -> None:
        node = self._node
        unfenced = node.ledger.unfenced
        self._confirmed &= unfenced
        self._asked = {life: asked for life, asked in self._asked.items() if life in unfenced}
        for track, state in self._arrays() if unfenced else ():
            for life in sorted({life for life, _ in state.unfenced}):
                if life in self._confirmed or self._has_applied(track, life):
                    node.commits.own(SettleFence(state.uuid, life))
                elif life not in node.membership.listed() and life != node.me:
                    self._ask_providers(life)

    def _has_applied(self, track: Track, life: Life) -> bool:
        assert track.committed is not None
        applied = track.applied_by.get(life, ZERO) >= track.committed.stamp
        return applied and self._node.membership.answered(life)

    def _ask_providers(self, life: Life) -> None:
        env = self._node.env
        due_ms, why = self._asked.get(life, (0, "a fence provider"))
        if env.now_ms >= due_ms:
            self._asked[life] = env.now_ms + env.timing.retry_max_ms, why
            env.emit(self._node.membership.request_for(life, deferred=True))

    def _arrays(self) -> list[tuple[Track, ArrayState]]:
        tracks = self._node.commits.tracks.values()
        states = ((track, track.committed.state) for track in tracks if track.committed)
        return [(track, state) for track, state in states if isinstance(state, ArrayState)]

    def waiting(self) -> list[Wait]:
        waits = []
        for _, state in self._arrays() if self._asked else ():
            for life, (_, why) in sorted(self._asked.items()):
                if devices := sorted(deferred_for(state, life)):
                    name = self._node.env.name_of(life.node)
                    text = f"{', '.join(devices)} cannot return while {name} may write to it: {why}"
                    ends = Hint(
                        f"the member is reachable, or {name} has rebooted; only if its host is "
                        "powered off: ",
                        mdcadm("--fence-ack", name, risky=True),
                    )
                    waits.append(Wait(state.uuid, Cause.FENCING, text, (name, *devices), ends))
        return waits
