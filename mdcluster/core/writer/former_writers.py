"""Former writers whose metadata writes may still land.

The write gate is checked before each write, so a daemon that stalls after the check writes late.
The next superblock write undoes such a write, unless the disk has since been released, erased or
reused. These rules keep late writes away from such disks:

* A writer is listed in the cluster entry before its write gate opens, so all successors know of it.
* It stays listed until it can have no write in flight: it has said so in a heartbeat reply or
  with the transfer of the role, has been restarted or fenced, or is no longer a voter.
* Until then, an erasure waits. So do `--release` and the first write to a disk that it has claimed,
  unless it has reported that its writes concern only other arrays.
* A claim of a new disk waits only for a silent former writer. A former writer that answers joins
  the claim round instead, and cannot complete the round while its write to that disk hangs.
* A silent former writer is fenced only when a change waits for it.
"""

from mdcluster.core.effects import NEVER
from mdcluster.core.env import Env
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.messages import HeartbeatAck
from mdcluster.core.model import changes
from mdcluster.core.model.cures import NODE, Hint, mdcadm
from mdcluster.core.model.ids import ArrayId, Incarnation
from mdcluster.core.quorum.stable_state import StableState


class FormerWriters:
    def __init__(self, env: Env, stable_state: StableState, detector: FailureDetector) -> None:
        self._env = env
        self._stable_state = stable_state
        self._detector = detector
        self._done_writing: set[Incarnation] = set()
        # The arrays of each one's writes in flight. An empty set stands for any array.
        self._reported_writing: dict[Incarnation, frozenset[ArrayId]] = {}

    def on_heartbeat(self, incarnation: Incarnation, msg: HeartbeatAck) -> frozenset[ArrayId]:
        """Record a heartbeat reply, which proves that the sender has closed its write gate.
        Return the arrays on which its late writes have just ended."""
        if incarnation not in self._stable_state.cluster.writers:
            return frozenset()
        before = self._reported_writing.pop(incarnation, frozenset())
        if msg.writing:
            self._reported_writing[incarnation] = frozenset(msg.writing_to)
        else:
            self._done_writing.add(incarnation)
        return before.difference(msg.writing_to)

    def on_confirmed_dead(self, incarnation: Incarnation) -> None:
        if incarnation in self._stable_state.cluster.writers:
            self._done_writing.add(incarnation)

    def next_step(self) -> changes.ForgetWriter | None:
        return next(
            map(changes.ForgetWriter, filter(self._is_done_writing, self._former_writers)), None
        )

    @property
    def possibly_writing(self) -> list[Incarnation]:
        return [
            incarnation
            for incarnation in self._former_writers
            if not self._is_done_writing(incarnation)
        ]

    def possibly_writing_to(self, array: ArrayId) -> list[Incarnation]:
        reported = self._reported_writing
        return [x for x in self.possibly_writing if not reported.get(x) or array in reported[x]]

    @property
    def answering(self) -> set[Incarnation]:
        incarnations = self._reported_writing.keys() & self.possibly_writing
        return {x for x in incarnations if not self._detector.is_silent(x)}

    def wait_reason(self, change: changes.Change) -> str | None:
        if isinstance(change, changes.ReleaseArray):
            return self.fence_silent_writers(self.possibly_writing_to(change.array))
        if isinstance(change, changes.EraseDevice):
            return self.fence_silent_writers(self.possibly_writing)
        if isinstance(change, changes.CreateArray | changes.AdoptArray | changes.AddMember):
            return self.fence_silent_writers(
                [x for x in self.possibly_writing if x not in self.answering]
            )
        return None

    def fence_silent_writers(self, incarnations: list[Incarnation]) -> str | None:
        """Fence those former writers that are silent. Return the reason to wait, or None."""
        for incarnation in incarnations:
            if self._detector.died_after_leaving(incarnation):
                self._detector.evict(incarnation)
        if not incarnations:
            return None
        names = " and ".join(sorted({self._env.name_of(x.node) for x in incarnations}))
        return Hint(
            f"the former writer {names} may still write to the disks; waiting until it answers or "
            "is fenced (only if its host is powered off: ",
            mdcadm("--fence-ack", NODE, risky=True),
            ")",
        )

    @property
    def _former_writers(self) -> list[Incarnation]:
        return [x for x in self._stable_state.cluster.writers if x != self._env.me]

    def _is_done_writing(self, incarnation: Incarnation) -> bool:
        if incarnation in self._done_writing or incarnation in self._detector.fenced:
            return True
        if (succeeded_ms := self._detector.successor_seen_ms(incarnation)) != NEVER:
            # The node has restarted. Wait for its earlier writes, which may still be in the SAN.
            config = self._env.config  # The former writer may have another driver than this node.
            has_rebooted = config.arrays_outlive_daemon or config.may_lose_bits(incarnation)
            landed_ms = self._env.timing.write_settle_ms if has_rebooted else 0
            return self._env.now_ms >= succeeded_ms + landed_ms
        return self._stable_state.cluster.voter(incarnation.node) is None
