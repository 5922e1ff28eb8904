"""This node's I/O lease, without which it suspends all writes.

Each heartbeat acknowledgement requests a lease, which the *next* heartbeat grants. The lease counts
from when this node sent the request. `failure_detector.py` explains how fencing relies on that.
After a restart or a handover, the suspension comes a little later (`write_grace.py`).
"""

from mdcluster.core.effects import SuspendAllWrites
from mdcluster.core.env import Env
from mdcluster.core.events import Preempted
from mdcluster.core.liveness.write_grace import WriteGrace
from mdcluster.core.messages import Heartbeat, HeartbeatAck
from mdcluster.core.model.ids import ArrayId, Incarnation
from mdcluster.core.quorum.election import Election
from mdcluster.core.quorum.stable_state import StableState

LEASE_REQUESTS_MAX = 64


class IoLease:
    def __init__(self, env: Env, stable_state: StableState, election: Election) -> None:
        self._env = env
        self._stable_state = stable_state
        self._election = election
        self._last_request_number = 0
        self._request_sent_ms: dict[int, int] = {}
        self._granted_until_ms = 0
        self.all_suspended = False  # no lease; only the arrays in `spared` may still write
        self.grace = WriteGrace(env)
        self.spared: tuple[ArrayId, ...] = ()
        self._has_reported_hold = False
        self.storage_error = ""  # why this node cannot write its state directory
        self.reboot_reason = ""  # why this node needs a reboot; if set, it requests no more leases

    def on_heartbeat(
        self, sender: Incarnation, msg: Heartbeat, digest: int, writing_to: set[ArrayId]
    ) -> None:
        if self.reboot_reason:
            return  # a node that needs a reboot stays silent, so that the writer fences it
        sent_ms = self._request_sent_ms.get(msg.granted_request)
        if sent_ms is not None:
            until_ms = sent_ms + self._env.timing.io_lease_usable_ms
            self._granted_until_ms = max(self._granted_until_ms, until_ms)
        self._last_request_number += 1
        self._request_sent_ms[self._last_request_number] = self._env.now_ms
        self._request_sent_ms.pop(self._last_request_number - LEASE_REQUESTS_MAX, None)
        ack = HeartbeatAck(
            msg.term,
            msg.round,
            self._last_request_number,
            digest,
            self._env.config.clusterips_digest,
            self.storage_error,
            bool(writing_to),
            tuple(sorted(writing_to)),
        )
        self._env.send(sender.node, ack, urgent=True)
        self.check()

    def on_new_writer(self) -> None:
        self._request_sent_ms = {}

    @property
    def until_ms(self) -> int:
        """The end of this node's I/O lease. The writer's lease also serves as its I/O lease."""
        own = self._election.lease_until_ms if self._election.ready else 0
        return max(self._granted_until_ms, own)

    def check(self) -> None:
        """Suspend all writes if this node has no I/O lease, and resume them when it has one."""
        until_ms = self.until_ms
        is_barred = bool(self.reboot_reason) or self._stable_state.has_deferred_fence(self._env.me)
        if is_barred:
            self.grace.end()
        out = is_barred or self._env.now_ms >= until_ms
        spared = self.grace.arrays if out else ()
        if (out, spared) != (self.all_suspended, self.spared):
            self.all_suspended, self.spared = out, spared
            self._env.emit(SuspendAllWrites(out, spared))
        if (is_held := out and not spared) != self._has_reported_hold:
            self._has_reported_hold = is_held
            self._env.notify("io_held" if is_held else "io_resumed", node=self._env.me.node)
        if is_held:
            self._env.timers.cancel(("io",))
        else:
            self._env.timers.set(("io",), self.grace.until_ms if out else until_ms)

    def on_preempted(self, ev: Preempted) -> None:
        """Suspend all writes and leave the cluster until a reboot, as this node is locked out."""
        why = f"{self._env.name} is fenced: a reservation locks it out of {ev.path}; reboot it"
        if not self.reboot_reason:
            self._env.notify("preempted", why=why)
        self.give_up(why)

    def give_up(self, why: str) -> None:
        """Request no more leases, so that the writer fences this node."""
        self.reboot_reason = self._election.ineligible_reason = why
        if self._election.is_writer:
            self._election.step_down(why)
