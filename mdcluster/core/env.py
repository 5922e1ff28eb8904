"""The context that all parts of a node share: settings, time, timers and emitted effects.

`Node` sets `now_ms` at every step and collects the effects, so no part reads a clock.
"""

from collections.abc import Callable

from mdcluster.core.config import NodeConfig
from mdcluster.core.effects import Effect, Notify, Send
from mdcluster.core.messages import Message
from mdcluster.core.model.cluster import Voter
from mdcluster.core.model.ids import NodeId

TimerKey = tuple[str, ...]
"""A timer's key: the name of its handler, such as 'election', and then the handler's arguments."""


class Timers:
    """Deadlines by key. Setting a key again replaces its deadline."""

    def __init__(self) -> None:
        self._deadlines_ms: dict[TimerKey, int] = {}

    def set(self, key: TimerKey, at_ms: int) -> None:
        self._deadlines_ms[key] = at_ms

    def cancel(self, key: TimerKey) -> None:
        self._deadlines_ms.pop(key, None)

    def cancel_all(self, *prefix: str) -> None:
        for key in [k for k in self._deadlines_ms if k[: len(prefix)] == prefix]:
            del self._deadlines_ms[key]

    def at_ms(self, key: TimerKey) -> int | None:
        return self._deadlines_ms.get(key)

    def take_due(self, now_ms: int) -> list[TimerKey]:
        """Remove and return the keys that are due, earliest first. Ties are ordered by key."""
        due = sorted((at, key) for key, at in self._deadlines_ms.items() if at <= now_ms)
        for _, key in due:
            del self._deadlines_ms[key]
        return [key for _, key in due]

    @property
    def next_ms(self) -> int | None:
        return min(self._deadlines_ms.values(), default=None)


class Jitter:
    """Knuth's 64-bit linear congruential generator (MMIX), for reproducible random timeouts."""

    def __init__(self, seed: int) -> None:
        self._generator_state = seed & 0xFFFFFFFFFFFFFFFF

    def between(self, low: int, high: int) -> int:
        """Return an integer from `low` to `high`, inclusive."""
        self._generator_state = (
            self._generator_state * 6364136223846793005 + 1442695040888963407
        ) & 0xFFFFFFFFFFFFFFFF
        return low + (self._generator_state >> 33) % (high - low + 1)


class Env:
    """A node's identity, settings and current time, and the collector of one step's effects."""

    def __init__(
        self,
        config: NodeConfig,
        now_ms: int = 0,
        voter_of: Callable[[NodeId], Voter | None] = lambda _: None,
    ) -> None:
        self.config = config  # `Node` replaces this object on a reload, so do not keep a copy
        self.me = config.me
        self.name = config.name
        self.timing = config.timing  # the timings in force
        self.names: dict[NodeId, str] = {self.me.node: self.name}
        """The clusterips name of every node seen so far, including this node."""
        self.voter_of = voter_of
        self.now_ms = now_ms
        self.timers = Timers()
        self.jitter = Jitter(config.seed)
        self._effects: list[Effect] = []
        self._last_local_op = 0

    def emit(self, *effects: Effect) -> None:
        self._effects.extend(effects)

    def send(self, to: NodeId, message: Message, *, urgent: bool = False) -> None:
        self._effects.append(Send(to, message, urgent))

    def notify(self, kind: str, **facts: str | int) -> None:
        self._effects.append(Notify(kind, tuple(facts.items())))

    def new_local_op(self) -> int:
        """Return an ID for a request of this node's own. It is negative, unlike those of rounds."""
        self._last_local_op -= 1
        return self._last_local_op

    def set_timer_in(self, key: TimerKey, delay_ms: int) -> None:
        self.timers.set(key, self.now_ms + delay_ms)

    def name_of(self, node: NodeId) -> str:
        if node in self.names:
            return self.names[node]
        voter = self.voter_of(node)
        return node if voter is None else voter.name

    @property
    def sites(self) -> dict[str, str]:
        return {spec.name: spec.site for spec in self.config.node_specs if spec.site}

    def site_of(self, node: NodeId) -> str:
        return self.sites.get(self.name_of(node), "")

    def take_effects(self) -> list[Effect]:
        out, self._effects = self._effects, []
        return out
