"""Replays of recordings from real kernels, which the simulator's md model must reproduce.

`KNOWN_DIFFERENCES` lists the differences, each with the first step that differs and the reason.
"""

from typing import Final

import pytest

from tests.sim.trace_bench import ModelBench
from tests.unit.md.trace_player import Player, TraceLine
from tests.unit.md.trace_replay import KERNEL_VERSIONS, TraceMismatchError, load_traces, replay

STEP_TIMEOUT_S: Final = 0.02
"""The time allowed for a step. The model is instant, but its replies go through the event loop."""
NOT_MODELLED: Final = ("raid10", "spectator")
"""Skipped recordings. The model places raid10 blocks differently; spectators have other tests."""

KNOWN_DIFFERENCES: Final = {
    "last good member": (11, "its refused write ends with the next activate"),
    "6.1 hold over a failed write": (6, "it returns at once, there when the member is unblocked"),
    "6.12 hold over a failed write": (10, "what waits behind a failure has not passed the hold"),
    "resync meets a bad member": (18, "what a write missed is copied once more"),
    "a member faulty in a resync": (17, "degraded, it is to be copied again all the same"),
    "added by bitmap": (14, "a kernel copies a chunk more than the model"),
    "spare": (4, "the model's md knows nothing of spares"),
    "replacement": (13, "a kernel's md ends the use of the old one as it takes the new one in"),
    "a degraded array's bits": (8, "a driver tells of none that md has set by itself"),
    "restart while a write is held": (10, "what waits behind a failure has not passed the hold"),
    "restart while it copies": (8, "a new driver takes it for write-pending until it is activated"),
}


def _first_differing_step(series: str, name: str, length: int) -> int:
    found = KNOWN_DIFFERENCES.get(f"{series} {name}") or KNOWN_DIFFERENCES.get(name)
    return found[0] if found else length


CASES: Final = [
    pytest.param(
        series, trace, _first_differing_step(series, name, len(trace)), id=f"{series} {name}"
    )
    for series in KERNEL_VERSIONS
    for name, trace in load_traces(series).items()
    if name not in NOT_MODELLED
]


@pytest.mark.parametrize(("series", "trace", "same"), CASES)
async def test_the_model_matches_the_kernel_recording(
    series: str, trace: list[TraceLine], same: int
) -> None:
    """The model must match the recording up to the known difference, and differ exactly there."""
    try:
        await replay(Player(ModelBench(series)), trace, STEP_TIMEOUT_S)
    except TraceMismatchError as found:
        assert found.step_index == same, str(found)
    else:
        assert same == len(trace), "it does not differ any more"
