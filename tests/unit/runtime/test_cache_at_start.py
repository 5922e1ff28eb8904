"""A start switches off the members' write caches first, and goes ahead whatever the result."""

from pathlib import Path

from mdcluster.core.model.changes import SetProtectedCache, StartArray, StopArray
from mdcluster.host.caches.verdict import CacheState
from mdcluster.runtime.effects import local_arrays
from tests.support.single_node import SingleNode
from tests.unit.md.driver_suite import wait_until
from tests.unit.members.kit import ARRAY, device


async def test_every_start_tries_the_caches_that_are_not_protected(tmp_path, monkeypatch):
    tried = []

    async def keep_on(path, *_):
        assert not node.driver.arrays()
        tried.append(path)
        return {Path("sda"): CacheState.KEPT_ON}

    monkeypatch.setattr(local_arrays, "switch_off", keep_on)
    (tmp_path / "state").mkdir()
    async with SingleNode(tmp_path) as node:
        await node.create()
        assert tried == node.images[:2]
        for change in (SetProtectedCache(ARRAY, device(0), True), StopArray(ARRAY)):
            assert await node.propose(change) == ("done", "")
        await wait_until(lambda: not node.driver.arrays())
        assert await node.propose(StartArray(ARRAY)) == ("done", "")
        await wait_until(node.driver.arrays)
        assert tried[2:] == [node.images[1]]
