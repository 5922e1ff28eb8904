"""The search for a seed that catches a planted bug."""

import json
from pathlib import Path

from tests.sim.cores import node_core
from tests.sim.planted import planted
from tests.sim.swarm import run_seed

HINTS = json.loads(Path(__file__).with_suffix(".json").read_text())
"""The seed to try first, by bug. A stale one only costs time; `pytest -rP` prints the new one."""


def seeds_for(name, count):
    return dict.fromkeys((HINTS.get(name, 1), *range(1, count + 1)))


def assert_caught(name, bug):
    """Some seed must show the expected violation, and must pass once the bug is removed."""
    with planted(bug):
        seeds = seeds_for(name, bug.seeds)
        found = ((seed, run_seed(seed, node_core, bug.make_config())[1]) for seed in seeds)
        seed = next((seed for seed, why in found if bug.expected_text in why), None)
    assert seed is not None, f"{name} was not caught in {bug.seeds} seeds"
    print(f'"{name}": {seed},')
    assert run_seed(seed, node_core, bug.make_config())[1] == ""
