"""`[policy] auto_re_add` with real daemons and the embedded driver."""

import pytest

from tests.blocks import BLOCK_BYTES, scattered_blocks
from tests.cluster.support.arrays import NAMES, start_with_array, states, verify_and_stop
from tests.cluster.support.disk_faults import inject_eio
from tests.cluster.support.traced import FULL_SPEED, TracedCluster
from tests.cluster.support.workload import Workload

pytestmark = pytest.mark.cluster
POLICY = "[policy]\nauto_re_add = true\nre_add_delay_ms = 200\n"


def test_a_lost_member_returns_under_another_name(tmp_path):
    with TracedCluster(tmp_path, settings=FULL_SPEED + POLICY) as cluster:
        images, size = start_with_array(cluster)
        assert [member.ordering for member in cluster.detail("r").members] == ["fsync"] * 2
        blocks = scattered_blocks(120, size * 512 // BLOCK_BYTES, len(NAMES))
        with Workload(cluster.sockets("r"), blocks) as load:
            load.await_progress(NAMES)
            (tmp_path / "away").mkdir()
            away = images[1].rename(tmp_path / "away/disk")
            for daemon in cluster.live_daemons:
                inject_eio(daemon, images[1])
            cluster.writer().until_event("refused", change="ReAddMember")
            load.await_progress(NAMES)
            assert states(cluster) == ["in_sync", "faulty"]
            images[1] = away.rename(images[1].with_stem("m9"))
            cluster.until(lambda: states(cluster) == ["in_sync"] * 2, "it is re-added")
        verify_and_stop(cluster, images, load)
