"""An array whose only remaining member is faulty and therefore outdated."""

import pytest

from tests.blocks import Block
from tests.cluster.proof import FAST, ProofCluster
from tests.cluster.test_adoption import done, mdcadm
from tests.cluster.test_members import started
from tests.cluster.workload import verify_everywhere, write_now

pytestmark = pytest.mark.cluster


def test_the_refusal_of_a_forced_start_names_steps_that_work(tmp_path):
    with ProofCluster(tmp_path, 1, settings=FAST) as cluster:
        (lost, faulty), _ = started(cluster)
        block = Block(3, 0)
        write_now(cluster.proof("a").nbd("r"), block)
        done(mdcadm(cluster, "a", "/dev/md/r", "--fail", str(faulty)))
        cluster.stop_array("r")
        lost.unlink()
        refused = mdcadm(cluster, "a", "--assemble", "--force", "--run", "/dev/md/r", str(faulty))
        assert refused.returncode == 1
        assert "--forget r, then mdcadm --adopt --force" in refused.stderr
        done(mdcadm(cluster, "a", "--forget", "r"))
        done(mdcadm(cluster, "a", "--adopt", "--force", str(faulty)))
        cluster.until_running("r", "a")
        verify_everywhere(cluster.sockets("r"), [block])
