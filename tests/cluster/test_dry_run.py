"""--dry-run, which must describe the real plan on any node and change nothing."""

import json
from dataclasses import replace

import pytest

from tests.cluster.support.admin import InProcessMdcadm
from tests.cluster.support.images import superblock
from tests.cluster.support.traced import TracedCluster

pytestmark = pytest.mark.cluster

IMAGE_MIB = 13


@pytest.fixture
def run_mdcadm(capsys: pytest.CaptureFixture[str]) -> InProcessMdcadm:
    return InProcessMdcadm(capsys)


def lasting_state(cluster, images):
    """Return the details and superblocks, without the fields that background commits change."""
    cluster.until(lambda: cluster.detail("r").health == "healthy", "all nodes have their leases")
    detail = cluster.detail("r")._replace(waiting=(), events=0, updated_s=0)
    return detail, [replace(superblock(image), events=0, utime=0) for image in images]


def test_a_dry_run_prints_the_plan_and_changes_nothing(
    cluster: TracedCluster, run_mdcadm: InProcessMdcadm
) -> None:
    images = [cluster.image(f"m{leg}", IMAGE_MIB) for leg in range(2)]
    spare = cluster.image("spare", IMAGE_MIB)
    follower = next(d for d in cluster.live_daemons if d is not cluster.writer())
    words = ["--create", "/dev/md/r", "-l1", "-n2", *map(str, images), "--dry-run"]
    assert run_mdcadm(follower, *words) == (0, "Would create /dev/md/r and resync 8 MiB.\n", "")
    code, out, err = run_mdcadm(follower, *words, "-v")
    assert (code, err) == (0, "")
    assert "new array r: raid1, 2 raid devices" in out
    for name in ("a", "b", "c"):
        assert f"apply : {name}: md: assemble and run r from 2 members" in out
    assert not any(image.read_bytes().strip(b"\0") for image in images)

    cluster.create("r", images, assume_clean=True)
    before = lasting_state(cluster, images)
    code, out, _ = run_mdcadm(follower, "/dev/md/r", "--fail", str(images[1]), "--dry-run", "-v")
    assert code == 0
    assert f"change : {images[1]}: in sync, role 1 -> faulty" in out
    assert "Warning: the array loses its redundancy: one more failure can lose data." in out
    assert out.count("keep its failed writes blocked") == 3
    code, out, _ = run_mdcadm(follower, "/dev/md/r", "--add", str(spare), "--dry-run", "--json")
    (result,) = json.loads(out)["results"]
    assert (code, result["state"]) == (0, "planned")
    assert [one["node"] for one in result["plan"]["changes"][0]["nodes"]][1:] == ["a", "b", "c"]
    code, out, _ = run_mdcadm(follower, "--stop", "/dev/md/r", "--dry-run", "-v")
    assert code == 0 and "prepare : b: stops the array" in out
    shrink = "--grow", "/dev/md/r", "--size", "4M", "--accept-risk=r"
    code, out, _ = run_mdcadm(follower, *shrink, "--dry-run", "-v")
    assert code == 0 and "c: md: use 8192K of each member, expose 4096K of it" in out
    assert "Warning: data beyond the first 4096K of the array becomes inaccessible" in out
    code, out, _ = run_mdcadm(follower, "--transfer", follower.name, "--dry-run", "-v")
    assert f"writer: {cluster.writer().name} -> {follower.name}" in out
    old = str(images[1])
    swap = ["/dev/md/r", "--fail", old, "--remove", old, "--add", str(spare), "--dry-run"]
    out = run_mdcadm(follower, *swap)[1]
    plan, warning = out.splitlines()
    assert plan == f"Would fail {old}, remove {old}, add {spare} and recover 8 MiB."
    assert "loses its redundancy until the recovery has finished" in warning
    assert lasting_state(cluster, images) == before
    assert not spare.read_bytes().strip(b"\0")


def test_a_dry_run_is_refused_like_the_real_command(
    cluster: TracedCluster, run_mdcadm: InProcessMdcadm
) -> None:
    images = [cluster.image(f"m{leg}", IMAGE_MIB) for leg in range(2)]
    cluster.create("r", images)
    cluster.until_in_sync("r")
    daemon = cluster.live_daemons[-1]
    assert run_mdcadm(daemon, "/dev/md/r", "--fail", str(images[1]))[0] == 0
    for words in (
        ("/dev/md/r", "--fail", str(images[0])),
        ("/dev/md/r", "--remove", str(images[0])),
        ("/dev/md/r", "--replace", str(images[0])),
        ("--grow", "/dev/md/r", "--size", "4G"),
        ("--action", "check", "/dev/md/r"),
        ("--release", "/dev/md/r"),
        ("--transfer", "nobody"),
        ("--fence-ack", daemon.name),
    ):
        planned = run_mdcadm(daemon, *words, "--dry-run")
        assert planned == run_mdcadm(daemon, *words)
        assert planned[0] == 1, words
    assert run_mdcadm(daemon, "--detail", "/dev/md/r", "--dry-run")[0] == 2
