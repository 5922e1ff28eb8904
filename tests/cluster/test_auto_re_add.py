"""`[policy] auto_re_add` with real daemons and the embedded driver."""

import pytest

from tests.blocks import BLOCK_BYTES, spread
from tests.cluster.proof import FAST, ProofCluster
from tests.cluster.test_members import NAMES, broken_on, settled, started, states
from tests.cluster.workload import Workload

pytestmark = pytest.mark.cluster
POLICY = "[policy]\nauto_re_add = true\nre_add_delay_ms = 200\n"


def test_a_lost_member_returns_under_another_name(tmp_path):
    with ProofCluster(tmp_path, settings=FAST + POLICY) as cluster:
        images, size = started(cluster)
        assert [member.ordering for member in cluster.detail("r").members] == ["fsync"] * 2
        blocks = spread(120, size * 512 // BLOCK_BYTES, len(NAMES))
        with Workload(cluster.sockets("r"), blocks) as load:
            load.progress(NAMES)
            (tmp_path / "away").mkdir()
            away = images[1].rename(tmp_path / "away/disk")
            for daemon in cluster.living:
                broken_on(daemon, images[1])
            cluster.writer().until("refused", change="ReAddMember")
            load.progress(NAMES)
            assert states(cluster) == ["in_sync", "faulty"]
            images[1] = away.rename(images[1].with_stem("m9"))
            cluster.until(lambda: states(cluster) == ["in_sync"] * 2, "it is re-added")
        settled(cluster, images, load)
