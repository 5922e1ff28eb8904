"""The writer's requests to suspend ranges, and the nodes' confirmations.

A sync relies on `all_confirmed` to mean that no other node writes in the window.

* Serials increase with each request, also across the syncs of one writer. So a delayed or duplicate
  request cannot undo a later one.
* A confirmation counts only if it matches the serial and range of the node's latest request, and
  the node has no failed write blocked there. Unconfirmed requests are resent with backoff.

Some kernels can hang while they move a range (`Report.serial_suspend`). Such nodes take turns, so
one error cannot hang two. A turn ends when the node answers or is fenced. Each turn has its own
serial, so a duplicate neither starts nor ends a turn. Lifting a range waits only for these nodes.
"""

from collections.abc import Callable
from dataclasses import replace

from mdcluster.core.backoff import doubled
from mdcluster.core.env import Env, TimerKey
from mdcluster.core.local.suspensions import pack_request_serial
from mdcluster.core.messages import SuspendRange, SuspendRangeAck
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import Incarnation
from mdcluster.core.rules.geometry import range_to_suspend


class SuspendCoordinator:
    """Sends one sync's suspend requests, converting md's sync positions to array sectors.
    `must_take_turns` says whether a node's kernel can hang while it moves a suspended range."""

    def __init__(
        self,
        env: Env,
        term: int,
        state: ArrayState,
        sync_serial: int,
        other_nodes: frozenset[Incarnation],
        must_take_turns: Callable[[Incarnation], bool],
    ) -> None:
        self._env, self._term, self._state, self._sync_serial = env, term, state, sync_serial
        self.other_nodes = set(other_nodes)
        self.window = (0, 0)
        self.has_stray_ranges = False  # other nodes may suspend a range although `window` is empty
        self.requested_ms = env.now_ms  # when the current window was first requested
        self.request_count = env.now_ms
        self._message: SuspendRange | None = None
        self._open_requests: dict[Incarnation, SuspendRange] = {}  # sent, or awaiting their turn
        self._unconfirmed_nodes: set[Incarnation] = set()
        self._must_take_turns = must_take_turns
        self.node_with_turn: Incarnation | None = None
        self._turn_ended_ms = 0
        self._nodes_not_suspending: set[Incarnation] = set()  # lists only nodes that take turns
        self._problems: dict[Incarnation, str] = {}
        self._idle_by_node: dict[Incarnation, bool] = {}
        self._resend_ms = 0
        self.timer_key: TimerKey = ("resync", state.uuid, "hold")

    @property
    def all_confirmed(self) -> bool:
        return not self._unconfirmed_nodes

    @property
    def others_idle(self) -> bool:
        return all(self._idle_by_node.get(incarnation) for incarnation in self.other_nodes)

    @property
    def all_answered(self) -> bool:
        return not self._open_requests

    @property
    def confirmation_overdue(self) -> bool:
        """Whether a confirmation is late. If nodes take turns, each turn restarts the deadline."""
        waited_ms = self._env.now_ms - max(self.requested_ms, self._turn_ended_ms)
        return bool(self._unconfirmed_nodes) and waited_ms >= self._env.timing.hold_deadline_ms

    def continue_from(self, former: SuspendCoordinator) -> None:
        """Inherit a stopped sync's turn and request count, as its last request may be running."""
        self.node_with_turn = former.node_with_turn
        self.request_count = max(self.request_count, former.request_count)

    def suspend_range(self, lo: int, hi: int) -> None:
        """Ask the other nodes to suspend exactly [lo, hi). The sync is complete below `lo`."""
        if hi != self.window[1]:
            self.requested_ms = self._env.now_ms
        self._request_range((lo, hi), lo, self.other_nodes)

    def suspend_whole_array(self, end: int) -> None:
        """Ask all nodes, including the writer, to suspend the whole array at the sync's end."""
        self.requested_ms = self._env.now_ms
        self._request_range((0, end), end, {*self.other_nodes, self._env.me})

    def resume_others(self, complete: int) -> None:
        """Let the other nodes resume their suspended writes. The sync does not await replies, but
        the request is resent until it is answered, since the next window may be hours away."""
        if self.window[0] < self.window[1] or self.has_stray_ranges:
            self.has_stray_ranges = False
            self._request_range((complete, complete), complete, self.other_nodes)
        self._unconfirmed_nodes.clear()
        self._problems.clear()

    def resume_everywhere(self, complete: int) -> None:
        own = {self._env.me} & set(self._state.running)
        self._request_range((complete, complete), complete, self.other_nodes | own)
        self.has_stray_ranges = True  # The request may get lost.
        self._stop_awaiting_acks()

    def resume_locally(self, complete: int) -> None:
        """Resume the writes that this node suspended for the previous writer."""
        self._request_range((complete, complete), complete, {self._env.me})
        self._stop_awaiting_acks()

    def _stop_awaiting_acks(self) -> None:
        self._unconfirmed_nodes.clear()
        self._problems.clear()
        self._open_requests = {
            n: r for n, r in self._open_requests.items() if self._must_take_turns(n)
        }
        if not self._open_requests:
            self._env.timers.cancel(self.timer_key)

    def _request_range(
        self, window: tuple[int, int], complete: int, nodes: set[Incarnation]
    ) -> None:
        lo, hi = range_to_suspend(self._state, *window)
        self.window = window
        serial = self._next_serial()
        self._message = SuspendRange(self._term, self._state.uuid, serial, lo, hi, complete)
        self._unconfirmed_nodes = set(nodes)
        self._problems.clear()
        self._resend_ms = self._env.timing.retry_min_ms
        if lo < hi:
            self._nodes_not_suspending -= nodes
        self._open_requests.update(dict.fromkeys(nodes - self._nodes_not_suspending, self._message))
        self._send()

    def _next_serial(self) -> int:
        self.request_count += 1
        return pack_request_serial(self._sync_serial, self.request_count)

    def _renumber_for_turn(self, incarnation: Incarnation, request: SuspendRange) -> SuspendRange:
        if self._must_take_turns(incarnation):
            return replace(request, serial=self._next_serial())
        return request

    def _send(self) -> None:
        """Send the unanswered requests. Of the nodes that take turns, only one gets its request."""
        for incarnation, request in sorted(self._open_requests.items()):
            if not self._must_take_turns(incarnation) or self._try_take_turn(incarnation):
                self._env.send(incarnation.node, request)
        if self._open_requests:
            self._env.set_timer_in(self.timer_key, self._resend_ms)

    def _try_take_turn(self, incarnation: Incarnation) -> bool:
        if self.node_with_turn not in self._open_requests:
            self.node_with_turn = incarnation
        return self.node_with_turn == incarnation

    def _pass_turn_on(self, after: Incarnation) -> None:
        if self.node_with_turn != after:
            return
        waiting = sorted(filter(self._must_take_turns, self._open_requests))
        later = [incarnation for incarnation in waiting if incarnation > after]
        self.node_with_turn = next(iter(later or waiting), None)
        # Once every node has been asked, only the timer retries a node that reported an error.
        if self.node_with_turn is not None and (later or self.node_with_turn not in self._problems):
            self._env.send(self.node_with_turn.node, self._open_requests[self.node_with_turn])
            self._resend_ms = self._env.timing.retry_min_ms
            self._env.set_timer_in(self.timer_key, self._resend_ms)

    def resend(self) -> None:
        self._resend_ms = doubled(self._resend_ms, self._env.timing.retry_max_ms)
        self._send()

    def on_ack(self, sender: Incarnation, msg: SuspendRangeAck) -> bool:
        """Record a reply, and return whether it was the last missing confirmation."""
        sent = self._open_requests.get(sender)
        if sent is None or (msg.term, msg.serial) != (sent.term, sent.serial):
            return False
        if (msg.lo_sectors, msg.hi_sectors) != (sent.lo_sectors, sent.hi_sectors):
            return False
        self._idle_by_node[sender] = msg.idle
        if msg.problem:
            self._problems[sender] = msg.problem  # the timer resends the request
            self._open_requests[sender] = self._renumber_for_turn(sender, sent)
            self._pass_turn_on(sender)
            return False
        if sent.lo_sectors == sent.hi_sectors and self._must_take_turns(sender):
            self._nodes_not_suspending.add(sender)
        return self._finish_request(sender)

    def remove_node(self, incarnation: Incarnation) -> bool:
        """Stop waiting for the incarnation. Return whether it was the last unconfirmed node."""
        self.other_nodes.discard(incarnation)
        return incarnation in self._open_requests and self._finish_request(incarnation)

    def _finish_request(self, incarnation: Incarnation) -> bool:
        waited = incarnation in self._unconfirmed_nodes
        if self._must_take_turns(incarnation):
            self._turn_ended_ms = self._env.now_ms
        del self._open_requests[incarnation]
        self._unconfirmed_nodes.discard(incarnation)
        self._problems.pop(incarnation, None)
        self._pass_turn_on(incarnation)
        if not self._open_requests:
            self._env.timers.cancel(self.timer_key)
        return waited and not self._unconfirmed_nodes

    def add_node(self, incarnation: Incarnation) -> None:
        if incarnation == self._env.me or incarnation in self.other_nodes:
            return
        self.other_nodes.add(incarnation)
        if self._message is not None and self.window[0] < self.window[1]:
            self._request_from(incarnation, self._message)

    def _request_from(self, incarnation: Incarnation, message: SuspendRange) -> None:
        self._unconfirmed_nodes.add(incarnation)
        self._open_requests[incarnation] = message = self._renumber_for_turn(incarnation, message)
        self._resend_ms = self._env.timing.retry_min_ms
        if not self._must_take_turns(incarnation) or self._try_take_turn(incarnation):
            self._env.send(incarnation.node, message)
        self._env.set_timer_in(self.timer_key, self._resend_ms)

    def on_restarted(self, incarnation: Incarnation, complete: int) -> None:
        """Send the current range to a restarted daemon, which suspends all writes until then."""
        if incarnation not in self.other_nodes:
            return
        self.requested_ms = self._env.now_ms
        self._nodes_not_suspending.discard(incarnation)
        if self._message is None:
            self._request_range((complete, complete), complete, {incarnation})
        else:
            self._request_from(incarnation, self._message)

    def describe_unconfirmed(self) -> str:
        return ", ".join(
            f"{self._env.name_of(one.node)} ({self._problems.get(one, 'no answer')})"
            for one in sorted(self._unconfirmed_nodes)
        )

    @property
    def unconfirmed_names(self) -> tuple[str, ...]:
        return tuple(self._env.name_of(one.node) for one in sorted(self._unconfirmed_nodes))
