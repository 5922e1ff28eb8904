"""--zero-superblock, which erases all cluster metadata but refuses a member that is in use."""

import pytest

from mdcluster.control.verbs import Verb
from mdcluster.members.discovery.device_scan import scan_device
from tests.cluster.support.admin import InProcessMdcadm
from tests.cluster.support.traced import TracedCluster

pytestmark = pytest.mark.cluster

IMAGE_MIB = 13
ERASE = "--zero-superblock"
IN_USE = 2


def test_only_devices_outside_an_array_are_erased(
    cluster: TracedCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    said = InProcessMdcadm(capsys)
    images = [cluster.image(f"m{leg}", IMAGE_MIB) for leg in range(4)]
    cluster.create("r", images)
    cluster.until_in_sync("r")
    # A spare takes over the member's role.
    cluster.change_member(Verb.FAIL, "r", str(images[0]))
    for daemon in cluster.live_daemons:
        code, out, err = said(daemon, ERASE, "--force", *map(str, images))
        assert (code, out) == (IN_USE, "")
        for image in images:
            words = f"mdcadm: Couldn't open {image} for write - not zeroing: "
            assert f"{words}{image} is a member of array r (" in err
    assert all(scan_device(str(image)).superblock for image in images)

    gone = [images[0], images[3]]
    for image in gone:
        cluster.change_member(Verb.REMOVE, "r", str(image))
    follower = next(d for d in cluster.live_daemons if d is not cluster.writer())
    code, out, _ = said(follower, ERASE, *map(str, gone), "--dry-run", "-v")
    assert code == 0 and out.count("erases the superblock and cluster metadata on ") == 2
    assert all(scan_device(str(image)).superblock for image in gone)
    code, _, err = said(follower, ERASE, *map(str, gone), str(images[1]))
    assert code == IN_USE
    for image in gone:
        assert f"mdcadm: erased the superblock on {image}\n" in err
    for image in gone:
        seen = scan_device(str(image))
        assert (seen.member_ids, seen.superblock, seen.md_problem) == (None, None, "")
    assert said(follower, "--examine", str(gone[0]))[0] == 1

    cluster.change_member(Verb.ADD, "r", str(gone[0]))
    cluster.until_in_sync("r")
    words = f"{images[0]} is a member of array r (spare); run mdcadm r --remove"
    assert words in said(follower, ERASE, str(gone[0]))[2]


def test_erasing_the_last_copy_removes_a_stopped_array(
    cluster: TracedCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    """The usual mdadm procedure works: --stop, then --zero-superblock on one or more members."""
    said = InProcessMdcadm(capsys)
    images = [cluster.image(f"m{leg}", IMAGE_MIB) for leg in range(3)]
    named = list(map(str, images))
    follower = next(d for d in cluster.live_daemons if d is not cluster.writer())
    cluster.create("r", images)
    cluster.until_in_sync("r")
    cluster.stop_array("r")
    clone = cluster.image("clone", IMAGE_MIB)
    clone.write_bytes(images[0].read_bytes())
    code, _, err = said(follower, ERASE, str(clone))
    assert code == 0, err
    assert [any(one.read_bytes()[4096:8192]) for one in (clone, images[0])] == [False, True]
    clone.unlink()

    assert said(follower, ERASE, named[0])[0] == 0
    code, _, err = said(follower, "--create", "/dev/md/r", "-l1", "-n1", "-f", named[1])
    assert code == 1 and "to overwrite that array, add --run" in err
    blank = str(cluster.image("blank", IMAGE_MIB))
    code, _, err = said(follower, "--create", "/dev/md/r", "-l1", "-n1", "-f", blank)
    assert code == 1 and "which is stopped; to destroy r, run mdcadm --zero-" in err
    assert said(follower, "--pause", "/dev/md/r")[0] == 0  # keeps the spare from recovering
    assert said(follower, "--assemble", "--run", "/dev/md/r")[0] == 0
    cluster.stop_array("r")
    code, out, _ = said(follower, ERASE, named[1], "--dry-run")
    assert code == 0 and "Warning: the cluster forgets the array r." in out, out
    assert said(follower, ERASE, *named[1:])[0] == 0
    assert all(
        scan_device(one).md_problem == "" and scan_device(one).superblock is None for one in named
    )
    assert said(follower, "--detail", "--scan")[:2] == (0, "")
    cluster.create("r", images)


def test_forget_frees_the_name_of_an_array_without_disks(
    cluster: TracedCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    said = InProcessMdcadm(capsys)
    images = [cluster.image(f"m{leg}", IMAGE_MIB) for leg in range(4)]
    cluster.create("r", images[:2])
    cluster.stop_array("r")
    images[0].unlink()
    node = cluster.live_daemons[0]
    create = ("--create", "r", "-l1", "-n2", *map(str, images[2:]))
    code, _, err = said(node, *create)
    assert code == 1 and "if they are permanently lost" in err
    code, _, err = said(node, "--forget", "r")
    assert code == 1 and "still sees member" in err
    images[1].unlink()
    assert said(node, "--forget", "r") == (
        0,
        "",
        "mdcadm: /dev/md/r was removed from the cluster.\n",
    )
    assert said(node, *create)[0] == 0
