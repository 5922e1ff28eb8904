"""The replay log that `--replay SEED` prints: one line per event, with time and host."""

from __future__ import annotations

from dataclasses import fields, is_dataclass
from typing import TYPE_CHECKING, TextIO

from mdcluster.core.effects import Effect, PersistEntry
from mdcluster.core.events import Event, Received, Tick
from mdcluster.core.messages import Heartbeat, HeartbeatAck
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import ClusterState, Entry
from mdcluster.core.model.ids import CommitVersion, Incarnation

if TYPE_CHECKING:
    from tests.sim.hosts import Host
    from tests.sim.world import World

HIDDEN_MESSAGES = (Heartbeat, HeartbeatAck)


def format_value(value: object) -> str:
    """Format a value compactly for the replay log."""
    if isinstance(value, CommitVersion):
        return f"{value.term}.{value.seq}"
    if isinstance(value, Incarnation):
        return value.boot_id
    if isinstance(value, Entry):
        return f"{value.key}@{format_value(value.version)}({format_value(value.state)})"
    if isinstance(value, ArrayState):
        return _array(value)
    if isinstance(value, ClusterState):
        return "voters " + " ".join(f"{v.name}={v.node}" for v in value.voters)
    if isinstance(value, tuple):
        return "[" + " ".join(format_value(one) for one in value[:12]) + "]"
    if is_dataclass(value):
        facts = " ".join(f"{f.name}={format_value(getattr(value, f.name))}" for f in fields(value))
        return f"{type(value).__name__}({facts})"
    return str(value)


def _array(state: ArrayState) -> str:
    members = " ".join(f"{m.device}:{m.role}:{m.state}" for m in state.members)
    slots = " ".join(
        f"{s.index}={s.incarnation.boot_id}{'!' if s.dirty else ''}" for s in state.slots
    )
    running = " ".join(incarnation.boot_id for incarnation in state.running)
    return (
        f"{'active' if state.active else 'stopped'} {members}; resync {state.resync_sectors} "
        f"sync {format_value(state.sync)}; slots {slots}; running {running}"
    )


class ReplayLog:
    """Writes the replay log. `everything` adds heartbeats, ticks and `PersistEntry` effects."""

    def __init__(self, out: TextIO, *, everything: bool = False) -> None:
        self.out = out
        self.everything = everything

    def line(self, world: World, host: Host | None, text: str) -> None:
        name = host.name if host is not None else "world"
        self.out.write(f"{world.now_us / 1e6:10.6f} {name:>6} {text}\n")

    def event(self, world: World, host: Host, event: Event) -> None:
        if isinstance(event, Received):
            if self.everything or not isinstance(event.message, HIDDEN_MESSAGES):
                self.line(
                    world, host, f"<- {format_value(event.sender)} {format_value(event.message)}"
                )
        elif self.everything or not isinstance(event, Tick):
            self.line(world, host, f"!  {format_value(event)}")

    def effect(self, world: World, host: Host, effect: Effect) -> None:
        if self.everything or not isinstance(effect, PersistEntry):
            self.line(world, host, f"   {format_value(effect)}")
