"""Draws the state diagrams in ARCHITECTURE.md from the tables of transitions.

`make generated` runs this module. A unit test fails if the committed diagrams are out of date.
"""

import re
from collections import defaultdict
from collections.abc import Mapping
from enum import Enum
from pathlib import Path
from typing import Any, NamedTuple

from mdcluster.core.writer.sync import phases
from mdcluster.failover.agent import phases as run
from mdcluster.md.kernel.error_gates import state

PAGE = Path(__file__).parents[1] / "ARCHITECTURE.md"
EXCEPTIONS_MAX = 2
"""A transition that all but this many phases have is drawn once, to keep the diagram legible."""


class Machine(NamedTuple):
    transitions: Mapping[Any, Mapping[Any, Enum]]
    initial: tuple[Enum, ...]
    final: Enum


MACHINES = {
    "sync": Machine(phases.TRANSITIONS, (phases.SyncPhase.NEW,), phases.SyncPhase.DONE),
    "failover run": Machine(run.TRANSITIONS, (run.RunPhase.NEW,), run.RunPhase.DOWN),
    "error gate": Machine(
        state.TRANSITIONS, tuple(state.INITIAL_PHASE_BY_POSITION.values()), state.GatePhase.RELEASED
    ),
}


def mermaid(machine: Machine) -> str:
    sources_of = defaultdict(list)
    for phase, row in machine.transitions.items():
        for event, target in row.items():
            sources_of[event, target].append(phase.name)
    lines = [f"[*] --> {phase.name}" for phase in machine.initial]
    for (event, target), sources in sources_of.items():
        exceptions = [phase.name for phase in machine.transitions if phase.name not in sources]
        arrow = f"--> {target.name}: {event.name.lower().replace('_', ' ')}"
        if 0 < len(exceptions) <= EXCEPTIONS_MAX:
            lines.append(f'state "any phase but {" or ".join(exceptions)}" as any_{event.name}')
            lines.append(f"any_{event.name} {arrow}")
        else:
            lines += [f"{source} {arrow}" for source in sources]
    lines.append(f"{machine.final.name} --> [*]")
    return "```mermaid\nstateDiagram-v2\n" + "".join(f"    {line}\n" for line in lines) + "```\n"


def with_diagrams(text: str) -> str:
    """Return the page with each machine's diagram between its marker comments."""
    for name, machine in MACHINES.items():
        between = rf"(?s)(?<=<!-- begin diagram: {name} -->\n).*?(?=<!-- end diagram -->)"
        text, found = re.subn(between, mermaid(machine), text, count=1)
        if not found:
            raise ValueError(f"{PAGE.name} has no markers for the diagram '{name}'")
    return text


if __name__ == "__main__":
    PAGE.write_text(with_diagrams(PAGE.read_text(encoding="utf-8")), encoding="utf-8")
