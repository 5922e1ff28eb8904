"""mdcinspect on the members of a running array, where activity must not be reported as damage."""

from pathlib import Path

import pytest

from mdcluster.control.verbs import Verb
from mdcluster.tools import mdcinspect
from tests.blocks import BLOCK_BYTES, scattered_blocks
from tests.cluster.support.traced import FULL_SPEED, TracedCluster
from tests.cluster.support.workload import Workload

pytestmark = pytest.mark.cluster

NAMES = ("a", "b", "c")
ROUNDS = 5


def test_live_members_are_sound(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Inspect the members during a resync, under writes, after a failure, and after a stop."""
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        cluster.start_all()
        images = [cluster.image(f"m{leg}", 13) for leg in range(2)]
        paths = [str(image) for image in images]
        size = cluster.create("r", images).size_sectors
        for _ in range(ROUNDS):
            assert mdcinspect.main(["verify", *paths]) == 0, capsys.readouterr().err
        cluster.until_in_sync("r")
        blocks = scattered_blocks(60, size * 512 // BLOCK_BYTES, len(NAMES))
        with Workload(cluster.sockets("r"), blocks) as load:
            load.await_progress(NAMES)
            for view in mdcinspect.VIEWS:
                assert mdcinspect.main([view, *paths]) == 0, capsys.readouterr().err
            cluster.change_member(Verb.FAIL, "r", paths[1])
            load.await_progress(NAMES)
        assert mdcinspect.main(["compare", *paths]) == 1
        assert "lists it as failed" in capsys.readouterr().out
        assert mdcinspect.main(["verify", paths[0]]) == 0, capsys.readouterr().err
        cluster.stop_array("r")
        assert mdcinspect.main(["verify", paths[0]]) == 0, capsys.readouterr().err
