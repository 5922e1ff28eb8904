"""The undelivered alerts of one channel, and the period for which none is left."""

from collections import deque
from dataclasses import dataclass
from typing import Final

from mdcluster.control.monitors import Channel, Coverage
from mdcluster.tools.monitor.alerts import MAILED_EVENTS, Alert
from mdcluster.tools.monitor.deliveries import Deliveries, SentElsewhere
from mdcluster.tools.monitor.retries import DeliveryFailure
from mdcluster.tools.monitor.turns import LAG_MAX_MS, Ahead, ChangeWindow, DeliveryTurn

ALERTS_MAX: Final = 4096
_PROBLEM_MAX_CHARS: Final = 200


@dataclass(eq=False, slots=True)
class Item:
    alert: Alert
    seen: ChangeWindow
    attempts: int = 0
    retry_ms: int = 0
    is_repeat: bool = False  # this monitor has recently raised the same alert


class Backlog:
    """An alert is held until its turn, is then ready, and awaits a retry if its delivery fails."""

    def __init__(self, channel: Channel, now_ms: int) -> None:
        self.channel = channel
        self.held: list[Item] = []
        self._ready: deque[Item] = deque()
        self._failed: deque[Item] = deque(maxlen=ALERTS_MAX)
        self._covered_since_ms = now_ms
        self._problem = ""
        self._deliveries = Deliveries()

    def add(self, alert: Alert, seen: ChangeWindow) -> None:
        if len(self.held) + len(self._ready) >= ALERTS_MAX:
            del (self._ready or self.held)[0]
            self.disclaim(seen.end_ms)
        item = Item(alert, seen, is_repeat=self._deliveries.on_raised(alert, seen))
        (self._ready if alert.local else self.held).append(item)

    def disclaim(self, now_ms: int) -> None:
        """Leave the alerts up to now to the other monitors, which may not have raised them yet."""
        self._covered_since_ms = now_ms + LAG_MAX_MS

    def drop_sent(self, sent: SentElsewhere) -> None:
        self.held = [x for x in self.held if x.is_repeat or not sent.includes(x.alert, x.seen)]

    def take_turns(self, ahead: Ahead, now_ms: int) -> None:
        turns = [(item, ahead.turn(item.seen, now_ms)) for item in self.held]
        self._ready += (item for item, turn in turns if turn is DeliveryTurn.SEND)
        self.held = [item for item, turn in turns if turn is DeliveryTurn.WAIT]

    def next_due(self, now_ms: int) -> Item | None:
        if self._ready:
            return self._ready[0]
        return next((item for item in self._failed if item.retry_ms <= now_ms), None)

    def on_delivered(self, item: Item) -> None:
        self._remove(item)
        if not item.alert.local:
            self._deliveries.on_sent(item.alert, item.seen)
        if item.attempts or item.alert.event in MAILED_EVENTS:  # A program may skip the others.
            self._problem = ""

    def on_failed(self, item: Item, failure: DeliveryFailure, now_ms: int) -> int | None:
        """Return the delay until the next attempt, or None if this was the last."""
        self._remove(item)
        self._problem = failure.text
        if not item.attempts and not item.alert.local:
            self.disclaim(now_ms)
        item.attempts += 1
        if (delay_ms := failure.retry_delay_ms(item.attempts)) is not None:
            item.retry_ms = now_ms + delay_ms
            self._failed.append(item)
        return delay_ms

    def _remove(self, item: Item) -> None:
        (self._failed if item.attempts else self._ready).remove(item)

    def coverage(
        self, polled_ms: int, now_ms: int, setup_problem: str | None, deliveries_max: int
    ) -> Coverage:
        """Call this after adding the alerts of the poll at `polled_ms`."""
        waiting = (*self.held, *self._ready)
        end_ms = min(
            (item.seen.start_ms or item.seen.end_ms for item in waiting), default=polled_ms
        )
        problem = (setup_problem or self._problem)[:_PROBLEM_MAX_CHARS]
        start_age_ms = now_ms - self._covered_since_ms
        sent = self._deliveries.report(now_ms, deliveries_max)
        return Coverage(self.channel, start_age_ms, now_ms - end_ms, problem, sent)
