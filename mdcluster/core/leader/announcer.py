"""The writer's requests to suspend ranges, and the nodes' confirmations.

A sync relies on `confirmed` to mean that no other node writes in the window.

* Serials increase with each request, also across the syncs of one writer. So a delayed or duplicate
  request cannot undo a later one.
* A confirmation counts only if it matches the serial and range of the node's latest request, and
  the node has no failed write blocked there. Unconfirmed requests are resent with backoff.

Some kernels can hang while they move a range (`Report.serial_holds`). Such nodes take turns, so one
error cannot hang two of them. A turn ends when the node answers or is fenced. Each turn has its own
serial, so a duplicate neither starts nor ends a turn. When a range is lifted, the writer awaits
only these nodes' replies.
"""

from collections.abc import Callable
from dataclasses import replace

from mdcluster.core.env import Env, TimerKey
from mdcluster.core.local.holds import announcement
from mdcluster.core.messages import Hold, HoldAck
from mdcluster.core.model import ArrayState, Life
from mdcluster.core.rules.geometry import hold_range


class Announcer:
    """Sends one sync's suspend requests. It takes sync positions and sends array sectors.

    `moves_alone` returns whether a node must wait for its turn to move its suspended range.
    """

    def __init__(
        self,
        env: Env,
        term: int,
        state: ArrayState,
        serial: int,
        others: frozenset[Life],
        moves_alone: Callable[[Life], bool],
    ) -> None:
        self._env, self._term, self._state, self._serial = env, term, state, serial
        self.others = set(others)
        self.window = (0, 0)
        self.since_ms = env.now_ms
        """The time at which the window's current end was first announced."""
        self._number = env.now_ms
        self._message: Hold | None = None
        self._due: dict[Life, Hold] = {}  # requests that are unsent or unanswered
        self._unconfirmed: set[Life] = set()  # the nodes whose confirmation the sync waits for
        self._moves_alone = moves_alone
        self._moving: Life | None = None  # the node whose turn it is to move its range
        self._moved_ms = 0  # when the latest turn ended
        self._free: set[Life] = set()  # turn-taking nodes that are known to suspend nothing
        self._problems: dict[Life, str] = {}
        self._idle: dict[Life, bool] = {}
        self._resend_ms = 0
        self.key: TimerKey = ("resync", state.uuid, "hold")

    @property
    def confirmed(self) -> bool:
        """Whether every node has confirmed the latest request, or has left."""
        return not self._unconfirmed

    @property
    def others_idle(self) -> bool:
        """Whether every other node reported in its latest reply that it is not writing."""
        return all(self._idle.get(life) for life in self.others)

    @property
    def settled(self) -> bool:
        """Whether no request remains to be sent or answered."""
        return not self._due

    @property
    def overdue(self) -> bool:
        """Whether a confirmation is late. The deadline restarts with each node's turn."""
        waited_ms = self._env.now_ms - max(self.since_ms, self._moved_ms)
        return bool(self._unconfirmed) and waited_ms >= self._env.timing.hold_deadline_ms

    def take_over(self, former: "Announcer") -> None:
        """Continue from an abandoned sync, whose current turn may not have ended yet."""
        self._moving, self._number = former._moving, max(self._number, former._number)

    def announce(self, lo: int, hi: int) -> None:
        """Ask the other nodes to suspend exactly [lo, hi). The sync is complete below `lo`."""
        if hi != self.window[1]:
            self.since_ms = self._env.now_ms
        self._tell((lo, hi), lo, self.others)

    def announce_whole(self, end: int) -> None:
        """Ask all nodes, including the writer, to suspend the whole array at the sync's end."""
        self.since_ms = self._env.now_ms
        self._tell((0, end), end, {*self.others, self._env.me})

    def release(self, complete: int) -> None:
        """Lift the other nodes' suspended range. The sync does not wait for their replies."""
        if self.window[0] < self.window[1]:
            self._tell((complete, complete), complete, self.others)
        self._expect_nothing()

    def release_whole(self, complete: int) -> None:
        """Lift any suspended range on all nodes that run the array, including the writer."""
        own = {self._env.me} & set(self._state.running)
        self._tell((complete, complete), complete, self.others | own)
        self._expect_nothing()

    def release_own(self, complete: int) -> None:
        """Lift the range that this node suspended for the previous writer."""
        self._tell((complete, complete), complete, {self._env.me})
        self._expect_nothing()

    def _expect_nothing(self) -> None:
        self._unconfirmed.clear()
        self._problems.clear()
        self._due = {life: hold for life, hold in self._due.items() if self._moves_alone(life)}
        if not self._due:
            self._env.timers.cancel(self.key)

    def _tell(self, window: tuple[int, int], complete: int, lives: set[Life]) -> None:
        lo, hi = hold_range(self._state, *window)
        self.window = window
        self._message = Hold(self._term, self._state.uuid, self._next_serial(), lo, hi, complete)
        self._unconfirmed = set(lives)
        self._problems.clear()
        self._resend_ms = self._env.timing.retry_min_ms
        if lo < hi:
            self._free -= lives
        self._due.update(dict.fromkeys(lives - self._free, self._message))
        self._send()

    def _next_serial(self) -> int:
        self._number += 1
        return announcement(self._serial, self._number)

    def _for_new_turn(self, life: Life, hold: Hold) -> Hold:
        return replace(hold, serial=self._next_serial()) if self._moves_alone(life) else hold

    def _send(self) -> None:
        """Send the unanswered requests, except to nodes that are waiting for their turn."""
        for life, hold in sorted(self._due.items()):
            if not self._moves_alone(life) or self._has_turn(life):
                self._env.send(life.node, hold)
        if self._due:
            self._env.after(self.key, self._resend_ms)

    def _has_turn(self, life: Life) -> bool:
        if self._moving not in self._due:
            self._moving = life
        return self._moving == life

    def _next_turn(self, after: Life) -> None:
        """End the turn of `after`, and send the request to the next node in order."""
        if self._moving != after:
            return
        waiting = sorted(life for life in self._due if self._moves_alone(life))
        later = [life for life in waiting if life > after]
        self._moving = next(iter(later or waiting), None)
        # After a full cycle, a node that reported an error is retried only by the timer.
        if self._moving is not None and (later or self._moving not in self._problems):
            self._env.send(self._moving.node, self._due[self._moving])
            self._resend_ms = self._env.timing.retry_min_ms
            self._env.after(self.key, self._resend_ms)

    def ask_again(self) -> None:
        self._resend_ms = min(2 * self._resend_ms, self._env.timing.retry_max_ms)
        self._send()

    def on_ack(self, sender: Life, msg: HoldAck) -> bool:
        """Record a reply, and return whether it was the last missing confirmation."""
        told = self._due.get(sender)
        if told is None:
            return False
        if (msg.term, msg.serial) != (told.term, told.serial):
            return False
        if (msg.lo_sectors, msg.hi_sectors) != (told.lo_sectors, told.hi_sectors):
            return False
        self._idle[sender] = msg.idle
        if msg.problem:
            self._problems[sender] = msg.problem  # the timer resends the request
            self._due[sender] = self._for_new_turn(sender, told)
            self._next_turn(sender)
            return False
        if told.lo_sectors == told.hi_sectors and self._moves_alone(sender):
            self._free.add(sender)
        return self._done_with(sender)

    def gone(self, life: Life) -> bool:
        """Stop waiting for the incarnation. Return whether it was the last unconfirmed node."""
        self.others.discard(life)
        return life in self._due and self._done_with(life)

    def _done_with(self, life: Life) -> bool:
        waited = life in self._unconfirmed
        if self._moves_alone(life):
            self._moved_ms = self._env.now_ms
        del self._due[life]
        self._unconfirmed.discard(life)
        self._problems.pop(life, None)
        self._next_turn(life)
        if not self._due:
            self._env.timers.cancel(self.key)
        return waited and not self._unconfirmed

    def joined(self, life: Life) -> None:
        """Add an incarnation, which must confirm the current window like all other nodes."""
        if life == self._env.me or life in self.others:
            return
        self.others.add(life)
        if self._message is not None and self.window[0] < self.window[1]:
            self._tell_too(life, self._message)

    def _tell_too(self, life: Life, message: Hold) -> None:
        """Send the latest request to a new or restarted node, and await its confirmation."""
        self._unconfirmed.add(life)
        self._due[life] = message = self._for_new_turn(life, message)
        self._resend_ms = self._env.timing.retry_min_ms
        if not self._moves_alone(life) or self._has_turn(life):
            self._env.send(life.node, message)
        self._env.after(self.key, self._resend_ms)

    def restarted(self, life: Life, complete: int) -> None:
        """Send the current range to a restarted daemon, which suspends all writes until then."""
        if life not in self.others:
            return
        self.since_ms = self._env.now_ms
        self._free.discard(life)
        if self._message is None:
            self._tell((complete, complete), complete, {life})
        else:
            self._tell_too(life, self._message)

    def missing(self) -> str:
        """Describe the unconfirmed nodes and their errors, for messages to the user."""
        return ", ".join(
            f"{self._env.name_of(life.node)} ({self._problems.get(life, 'no answer')})"
            for life in sorted(self._unconfirmed)
        )

    @property
    def awaited(self) -> tuple[str, ...]:
        """The names of the nodes that have not confirmed the latest request."""
        return tuple(self._env.name_of(life.node) for life in sorted(self._unconfirmed))
