"""The writer's requests to suspend ranges, and the nodes' confirmations.

A sync relies on `confirmed` to mean that no other node writes in the window.

* Serials increase with each request, also across the syncs of one writer. So a delayed or duplicate
  request cannot undo a later one.
* A confirmation counts only if it matches the serial and range of the node's latest request, and
  the node has no failed write blocked there. Unconfirmed requests are resent with backoff.

Some kernels can hang while they move a range (`Report.serial_suspend`). Such nodes take turns, so
one error cannot hang two of them. A turn ends when the node answers or is fenced. Each turn has its
own serial, so a duplicate neither starts nor ends a turn. When a range is lifted, the writer awaits
only these nodes' replies.
"""

from collections.abc import Callable
from dataclasses import replace

from mdcluster.core.env import Env, TimerKey
from mdcluster.core.local.suspensions import request_serial
from mdcluster.core.messages import SuspendRange, SuspendRangeAck
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import Incarnation
from mdcluster.core.rules.geometry import range_to_suspend


class SuspendCoordinator:
    """Sends one sync's suspend requests, converting md's sync positions to array sectors.
    `serial_suspend` returns whether a node's kernel can hang while it moves a suspended range. Such
    nodes get their requests one at a time."""

    def __init__(
        self,
        env: Env,
        term: int,
        state: ArrayState,
        serial: int,
        others: frozenset[Incarnation],
        serial_suspend: Callable[[Incarnation], bool],
    ) -> None:
        self._env, self._term, self._state, self._serial = env, term, state, serial
        self.others = set(others)
        self.window = (0, 0)
        self.announced_ms = env.now_ms  # when the current window was first requested
        self._request_count = env.now_ms
        self._message: SuspendRange | None = None
        self._unanswered: dict[Incarnation, SuspendRange] = {}  # some await their turn to be sent
        self._unconfirmed: set[Incarnation] = set()
        self._serial_suspend = serial_suspend
        self._turn_holder: Incarnation | None = None
        self._turn_ended_ms = 0
        self._unsuspended: set[Incarnation] = set()  # tracked only for nodes that take turns
        self._problems: dict[Incarnation, str] = {}
        self._idle: dict[Incarnation, bool] = {}
        self._resend_ms = 0
        self.timer_key: TimerKey = ("resync", state.uuid, "hold")

    @property
    def confirmed(self) -> bool:
        return not self._unconfirmed

    @property
    def others_idle(self) -> bool:
        return all(self._idle.get(incarnation) for incarnation in self.others)

    @property
    def all_answered(self) -> bool:
        return not self._unanswered

    @property
    def overdue(self) -> bool:
        """Whether a confirmation is late. If nodes take turns, each turn restarts the deadline."""
        waited_ms = self._env.now_ms - max(self.announced_ms, self._turn_ended_ms)
        return bool(self._unconfirmed) and waited_ms >= self._env.timing.hold_deadline_ms

    def continue_from(self, former: "SuspendCoordinator") -> None:
        """Inherit a stopped sync's turn and request count, as its last request may be running."""
        self._turn_holder = former._turn_holder
        self._request_count = max(self._request_count, former._request_count)

    def announce(self, lo: int, hi: int) -> None:
        """Ask the other nodes to suspend exactly [lo, hi). The sync is complete below `lo`."""
        if hi != self.window[1]:
            self.announced_ms = self._env.now_ms
        self._request((lo, hi), lo, self.others)

    def announce_whole(self, end: int) -> None:
        """Ask all nodes, including the writer, to suspend the whole array at the sync's end."""
        self.announced_ms = self._env.now_ms
        self._request((0, end), end, {*self.others, self._env.me})

    def lift(self, complete: int) -> None:
        """Let the other nodes resume their suspended writes. The sync does not await replies."""
        if self.window[0] < self.window[1]:
            self._request((complete, complete), complete, self.others)
        self._stop_awaiting()

    def lift_everywhere(self, complete: int) -> None:
        own = {self._env.me} & set(self._state.running)
        self._request((complete, complete), complete, self.others | own)
        self._stop_awaiting()

    def lift_locally(self, complete: int) -> None:
        """Resume the writes that this node suspended for the previous writer."""
        self._request((complete, complete), complete, {self._env.me})
        self._stop_awaiting()

    def _stop_awaiting(self) -> None:
        self._unconfirmed.clear()
        self._problems.clear()
        self._unanswered = {n: r for n, r in self._unanswered.items() if self._serial_suspend(n)}
        if not self._unanswered:
            self._env.timers.cancel(self.timer_key)

    def _request(self, window: tuple[int, int], complete: int, nodes: set[Incarnation]) -> None:
        lo, hi = range_to_suspend(self._state, *window)
        self.window = window
        serial = self._next_serial()
        self._message = SuspendRange(self._term, self._state.uuid, serial, lo, hi, complete)
        self._unconfirmed = set(nodes)
        self._problems.clear()
        self._resend_ms = self._env.timing.retry_min_ms
        if lo < hi:
            self._unsuspended -= nodes
        self._unanswered.update(dict.fromkeys(nodes - self._unsuspended, self._message))
        self._send()

    def _next_serial(self) -> int:
        self._request_count += 1
        return request_serial(self._serial, self._request_count)

    def _for_new_turn(self, incarnation: Incarnation, request: SuspendRange) -> SuspendRange:
        if self._serial_suspend(incarnation):
            return replace(request, serial=self._next_serial())
        return request

    def _send(self) -> None:
        """Send the unanswered requests. Of the nodes that take turns, only one gets its request."""
        for incarnation, request in sorted(self._unanswered.items()):
            if not self._serial_suspend(incarnation) or self._has_turn(incarnation):
                self._env.send(incarnation.node, request)
        if self._unanswered:
            self._env.set_timer_in(self.timer_key, self._resend_ms)

    def _has_turn(self, incarnation: Incarnation) -> bool:
        if self._turn_holder not in self._unanswered:
            self._turn_holder = incarnation
        return self._turn_holder == incarnation

    def _next_turn(self, after: Incarnation) -> None:
        if self._turn_holder != after:
            return
        waiting = sorted(filter(self._serial_suspend, self._unanswered))
        later = [incarnation for incarnation in waiting if incarnation > after]
        self._turn_holder = next(iter(later or waiting), None)
        # Once every node has been asked, only the timer retries a node that reported an error.
        if self._turn_holder is not None and (later or self._turn_holder not in self._problems):
            self._env.send(self._turn_holder.node, self._unanswered[self._turn_holder])
            self._resend_ms = self._env.timing.retry_min_ms
            self._env.set_timer_in(self.timer_key, self._resend_ms)

    def resend(self) -> None:
        self._resend_ms = min(2 * self._resend_ms, self._env.timing.retry_max_ms)
        self._send()

    def on_ack(self, sender: Incarnation, msg: SuspendRangeAck) -> bool:
        """Record a reply, and return whether it was the last missing confirmation."""
        sent = self._unanswered.get(sender)
        if sent is None or (msg.term, msg.serial) != (sent.term, sent.serial):
            return False
        if (msg.lo_sectors, msg.hi_sectors) != (sent.lo_sectors, sent.hi_sectors):
            return False
        self._idle[sender] = msg.idle
        if msg.problem:
            self._problems[sender] = msg.problem  # the timer resends the request
            self._unanswered[sender] = self._for_new_turn(sender, sent)
            self._next_turn(sender)
            return False
        if sent.lo_sectors == sent.hi_sectors and self._serial_suspend(sender):
            self._unsuspended.add(sender)
        return self._finish_request(sender)

    def remove_node(self, incarnation: Incarnation) -> bool:
        """Stop waiting for the incarnation. Return whether it was the last unconfirmed node."""
        self.others.discard(incarnation)
        return incarnation in self._unanswered and self._finish_request(incarnation)

    def _finish_request(self, incarnation: Incarnation) -> bool:
        waited = incarnation in self._unconfirmed
        if self._serial_suspend(incarnation):
            self._turn_ended_ms = self._env.now_ms
        del self._unanswered[incarnation]
        self._unconfirmed.discard(incarnation)
        self._problems.pop(incarnation, None)
        self._next_turn(incarnation)
        if not self._unanswered:
            self._env.timers.cancel(self.timer_key)
        return waited and not self._unconfirmed

    def add_node(self, incarnation: Incarnation) -> None:
        if incarnation == self._env.me or incarnation in self.others:
            return
        self.others.add(incarnation)
        if self._message is not None and self.window[0] < self.window[1]:
            self._request_from(incarnation, self._message)

    def _request_from(self, incarnation: Incarnation, message: SuspendRange) -> None:
        self._unconfirmed.add(incarnation)
        self._unanswered[incarnation] = message = self._for_new_turn(incarnation, message)
        self._resend_ms = self._env.timing.retry_min_ms
        if not self._serial_suspend(incarnation) or self._has_turn(incarnation):
            self._env.send(incarnation.node, message)
        self._env.set_timer_in(self.timer_key, self._resend_ms)

    def on_restarted(self, incarnation: Incarnation, complete: int) -> None:
        """Send the current range to a restarted daemon, which suspends all writes until then."""
        if incarnation not in self.others:
            return
        self.announced_ms = self._env.now_ms
        self._unsuspended.discard(incarnation)
        if self._message is None:
            self._request((complete, complete), complete, {incarnation})
        else:
            self._request_from(incarnation, self._message)

    def describe_unconfirmed(self) -> str:
        return ", ".join(
            f"{self._env.name_of(one.node)} ({self._problems.get(one, 'no answer')})"
            for one in sorted(self._unconfirmed)
        )

    @property
    def unconfirmed_names(self) -> tuple[str, ...]:
        return tuple(self._env.name_of(one.node) for one in sorted(self._unconfirmed))
