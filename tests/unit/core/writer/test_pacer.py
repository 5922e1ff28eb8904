"""The limit on re-adds and sync starts that the writer begins at once."""

from mdcluster.core.config import NodeConfig
from mdcluster.core.env import Env
from mdcluster.core.timing import Timing
from mdcluster.core.writer.pacer import COUNTS_FOR_MS, Pacer
from tests.support.writer_world import ARRAYS, INCARNATIONS


def new_pacer(places: int) -> tuple[Env, Pacer]:
    env = Env(NodeConfig(INCARNATIONS[0], "a", Timing(), seed=1))
    return env, Pacer(env, places)


def test_arrays_that_keep_trying_starve_no_others() -> None:
    """The reconciler asks in the same order at each heartbeat, and no attempt ever ends."""
    env, pacer = new_pacer(2)
    admitted = set()
    for now_ms in range(0, len(ARRAYS) // 2 * COUNTS_FOR_MS, env.timing.heartbeat_ms):
        env.now_ms = now_ms
        busy = set(filter(pacer.admit, ARRAYS))
        assert len(busy) <= 2
        admitted |= busy
    assert admitted == set(ARRAYS)


def test_a_freed_place_goes_to_the_array_that_has_waited_longest() -> None:
    _, pacer = new_pacer(1)
    first, second, third = ARRAYS[:3]
    assert [pacer.admit(array) for array in (first, second, third)] == [True, False, False]
    assert pacer.release(third) is None
    assert pacer.release(first) == second
    assert pacer.admit(second)
    assert pacer.release(second) == third


def test_an_array_that_no_longer_asks_loses_its_turn() -> None:
    env, pacer = new_pacer(1)
    first, gone, third = ARRAYS[:3]
    assert [pacer.admit(array) for array in (first, gone, third)] == [True, False, False]
    pacer.release(first)
    env.now_ms += 3 * env.timing.heartbeat_ms
    assert pacer.admit(third)
