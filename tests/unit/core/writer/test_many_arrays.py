"""The periodic refresh on a writer with many arrays."""

from collections import Counter

from mdcluster.core.writer.term import SUPERBLOCK_REFRESH_MS
from tests.support.writer_world import ARRAYS, INCARNATIONS, World


def test_arrays_are_refreshed_one_at_a_time() -> None:
    """Handling the replies for all arrays at the same time would cost the writer its lease."""
    world = World()
    world.run(SUPERBLOCK_REFRESH_MS // 20)
    assert world.node.election.ready
    world.committed.clear()
    world.run(SUPERBLOCK_REFRESH_MS + SUPERBLOCK_REFRESH_MS // 20)
    assert {key for _, key in world.committed} == set(ARRAYS)
    at_once = Counter(now_ms for now_ms, _ in world.committed)
    assert max(at_once.values()) == len(INCARNATIONS) - 1
