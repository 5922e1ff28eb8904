"""An array whose only remaining member is faulty and therefore outdated."""

import pytest

from tests.blocks import Block
from tests.cluster.support.arrays import start_with_array
from tests.cluster.support.commands import assert_succeeded, mdcadm
from tests.cluster.support.traced import FULL_SPEED, TracedCluster
from tests.cluster.support.workload import verify_everywhere, write_now

pytestmark = pytest.mark.cluster


def test_the_refusal_of_a_forced_start_names_steps_that_work(tmp_path):
    with TracedCluster(tmp_path, 1, settings=FULL_SPEED) as cluster:
        (lost, faulty), _ = start_with_array(cluster)
        block = Block(3, 0)
        write_now(cluster.traced("a").nbd_socket("r"), block)
        assert_succeeded(mdcadm(cluster, "a", "/dev/md/r", "--fail", str(faulty)))
        cluster.stop_array("r")
        lost.unlink()
        refused = mdcadm(cluster, "a", "--assemble", "--force", "--run", "/dev/md/r", str(faulty))
        assert refused.returncode == 1
        assert "--forget r, then mdcadm --adopt --force" in refused.stderr
        assert_succeeded(mdcadm(cluster, "a", "--forget", "r"))
        assert_succeeded(mdcadm(cluster, "a", "--adopt", "--force", str(faulty)))
        cluster.until_running("r", "a")
        verify_everywhere(cluster.sockets("r"), [block])
