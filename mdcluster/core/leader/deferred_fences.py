"""Deferred fences: continuing before a node is fenced from members that were lost with it.

The node must never acknowledge a write that the surviving members lack, and its late writes to a
lost member must do no harm (docs/adr/0027-site-loss.md).

* If the node cannot be preempted on a member for `path_retry_ms`, one commit fails the member and
  defers its fence. The node has not applied that failure, so each of its writes still needs a
  surviving member, where it is fenced.
* Nothing is deferred if the node's host is known to be up without a working daemon. Its md could
  then drop a surviving member by itself, and acknowledge writes that only the lost member has.
* After the deferral is committed, writes are unblocked once the node is reset or locked out of all
  remaining members. It can then complete no write. Everything else waits for the full fence.
* The deferral ends when the node applies the failure or a provider confirms the fence. Until then
  the node gets no I/O lease (`membership.py`), and the member is not reused (`site_loss.py`).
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
"""Interval between fence attempts while the writer measures the length of a member's outage."""


@dataclass(slots=True)
class _Progress:
    """The fence providers' latest result. It is valid until the node is heard from again."""

    answer: FenceWaits
    unreachable_ms: dict[DeviceId, int]  # when each member's continuous outage began


class DeferredFences:
    """Defers and later completes fences. It has state only while this node is the writer."""

    def __init__(self, node: "Node") -> None:
        self._node = node
        self._progress: dict[Life, _Progress] = {}
        self._confirmed: set[Life] = set()
        self._asked: dict[Life, tuple[int, str]] = {}  # next attempt's time, and the last result

    def end_term(self) -> None:
        self._progress, self._confirmed, self._asked = {}, set(), {}

    # --- deferring a fence -------------------------------------------------------------------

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
            return True  # the node that reported the I/O error has already waited out the outage
        return self._node.env.now_ms - since_ms >= (self._node.commits.outages.retry_ms or 0)

    def _undeferred(self, state: ArrayState, life: Life) -> set[DeviceId]:
        """Return the failed members that the node may still write to and that have no deferral."""
        in_use = {member.device for member in state.writable}
        return members_at_risk(self._node, state) - in_use - deferred_for(state, life)

    @staticmethod
    def _cannot_write(state: ArrayState, progress: _Progress) -> bool:
        locked_out = {m.device for m in state.writable} <= set(progress.answer.locked_out)
        return progress.answer.stopped or locked_out

    def is_harmless(self, state: ArrayState, life: Life) -> bool:
        """Return whether writes may be unblocked before this incarnation applies `state`."""
        progress = self._progress_of(life)
        if progress is None or not deferred_for(state, life) or self._undeferred(state, life):
            return False
        return self._cannot_write(state, progress)

    def on_deferred(self, state: ArrayState) -> None:
        """Retry fencing at once, because a committed deferral leaves fewer members to fence."""
        for life in sorted({life for life, _ in state.unfenced}):
            self._node.membership.ask_again_in(life, 0)

    # --- completing a deferred fence ---------------------------------------------------------

    def on_confirmed(self, ev: Fenced) -> None:
        if ev.deferred and ev.heard_ms == self._node.membership.heard_ms(ev.life):
            self.confirm(ev.life)

    def confirm(self, life: Life) -> None:
        """Record that no write of this incarnation can reach any member."""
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
