"""The phases of a failover's run on this host, and their transitions. `Run` does the work.

An event without a transition is ignored. The agent repeats its order as an event at every tick.
"""

from enum import Enum, auto
from typing import Final

from mdcluster.core.model.failover import Action


class RunPhase(Enum):
    NEW = auto()  # This agent has not steered the run yet. An earlier agent may have started parts.
    STARTING = auto()  # Each part is started, unless the saved progress shows that this has ended.
    WATCHING = auto()  # Each part is checked in turn.
    CHANGING = auto()  # Some parts are stopped or started, while the others keep running.
    PAUSING = auto()  # The units are frozen. Programs cannot be frozen, so they are being stopped.
    PAUSED = auto()
    STOPPING = auto()
    KILLING = auto()  # This is a stop that kills the processes first.
    DOWN = auto()


class RunEvent(Enum):
    RUN = auto()  # The order is to run, and the host has its lease.
    PAUSE = auto()  # The order is to run, but the lease has ended.
    STOP = auto()  # The order is to stop, and the host has its lease.
    KILL = auto()  # The order is to abort, or a stop has no lease or has taken too long.
    STARTED = auto()
    REVISED = auto()  # The order has other services than those that run.
    CHANGED = auto()  # The change is complete, or has been undone.
    PROGRAMS_STOPPED = auto()
    STOPPED = auto()


def steering_event(action: Action, *, has_lease: bool) -> RunEvent:
    if action is Action.RUN:
        return RunEvent.RUN if has_lease else RunEvent.PAUSE
    return RunEvent.STOP if action is Action.STOP and has_lease else RunEvent.KILL


_END = {RunEvent.STOP: RunPhase.STOPPING, RunEvent.KILL: RunPhase.KILLING}
_PAUSE_OR_END = {RunEvent.PAUSE: RunPhase.PAUSING, **_END}
TRANSITIONS: Final[dict[RunPhase, dict[RunEvent, RunPhase]]] = {
    RunPhase.NEW: {RunEvent.RUN: RunPhase.STARTING, **_PAUSE_OR_END},
    RunPhase.STARTING: {RunEvent.STARTED: RunPhase.WATCHING, **_PAUSE_OR_END},
    RunPhase.WATCHING: {RunEvent.REVISED: RunPhase.CHANGING, **_PAUSE_OR_END},
    RunPhase.CHANGING: {RunEvent.CHANGED: RunPhase.WATCHING, **_PAUSE_OR_END},
    RunPhase.PAUSING: {
        RunEvent.PROGRAMS_STOPPED: RunPhase.PAUSED,
        RunEvent.RUN: RunPhase.STARTING,
        **_END,
    },
    RunPhase.PAUSED: {RunEvent.RUN: RunPhase.STARTING, **_END},
    RunPhase.STOPPING: {RunEvent.KILL: RunPhase.KILLING, RunEvent.STOPPED: RunPhase.DOWN},
    RunPhase.KILLING: {RunEvent.STOP: RunPhase.STOPPING, RunEvent.STOPPED: RunPhase.DOWN},
    RunPhase.DOWN: {},
}
SERVING: Final = frozenset((RunPhase.STARTING, RunPhase.WATCHING, RunPhase.CHANGING))
"""In these phases, the failover's units may start and run."""
FROZEN: Final = frozenset((RunPhase.PAUSING, RunPhase.PAUSED))
