"""--create on disks that are in use: a stopped array's stale members, and the quorum disk."""

import pytest

from tests.cluster.support.admin import mdcadm_runner
from tests.cluster.support.images import data_area
from tests.cluster.support.pattern_io import write
from tests.cluster.support.traced import TracedCluster
from tests.cluster.support.two_nodes import QuorumDisk

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize(
    ("shape", "count", "remove"),
    [
        (["-l1"], 2, False),
        (["-l1", "--assume-clean"], 2, True),
        pytest.param(["-l10", "-c64"], 4, False, marks=pytest.mark.soak),
    ],
)
def test_a_stale_first_member_is_recovered(tmp_path, capsys, shape, count, remove):
    with TracedCluster(tmp_path, 1) as cluster:
        cluster.start_all()
        mdcadm = mdcadm_runner(cluster, capsys)
        legs = [cluster.image(f"m{leg}", 13) for leg in range(count)]
        create = ("-CR", "r", *shape, f"-n{count}", *legs)
        mdcadm(*create)
        cluster.until_in_sync("r")
        mdcadm("r", "--fail", legs[0], *(("--remove", legs[0]) if remove else ()))
        write(cluster, 7)
        cluster.stop_array("r")
        if not remove:
            blanks = [cluster.image(f"blank{leg}", 13) for leg in range(1, count)]
            assert "outdated" in mdcadm(*create[:-count], legs[0], *blanks, code=1)
        mdcadm(*create)
        assert [m.state for m in cluster.until_in_sync("r").members] == ["in_sync"] * count
        assert {data_area(leg)[:4096] for leg in legs[:2]} == {b"\7" * 4096}


def test_the_quorum_disk_is_refused_by_any_name(tmp_path, capsys):
    disk, alias = QuorumDisk(tmp_path / "quorum"), tmp_path / "alias"
    alias.hardlink_to(disk.path)
    with TracedCluster(tmp_path, 2, settings=disk.settings) as cluster:
        cluster.start_all()
        cluster.until(lambda: getattr(cluster["a"].status().witness, "votes", 0), "it votes")
        mdcadm = mdcadm_runner(cluster, capsys)
        legs = [cluster.image(f"m{leg}", 13) for leg in range(2)]
        mdcadm("-CR", "r", "-l1", "-n2", "--assume-clean", *legs)
        for words in (
            ("-CR", "q", "-l1", "-n2", disk.path, "missing"),
            ("-CR", "q", "-l1", "-n2", alias, "missing"),
            ("r", "--add", alias),
            ("r", "--add", alias, "--replace", legs[0]),
            ("--grow", "r", "-n3", "--add", alias),
        ):
            assert "quorum disk of this cluster" in mdcadm(*words, "--force", code=1)
        mdcadm("--adopt", "--force", alias, code=1)
        assert "quorum disk" in mdcadm("--zero-superblock", "--force", alias, code=2)
