"""Helpers that create, inspect and verify the array `r`."""

from pathlib import Path

from mdcluster.control.verbs import NoArgs, Verb
from tests.cluster.support.commands import assert_succeeded, run_mdcadm
from tests.cluster.support.images import assert_has_writes, assert_identical, fill_with_noise
from tests.cluster.support.traced import TracedCluster
from tests.cluster.support.workload import Workload, verify_everywhere

IMAGE_MIB = 13
NAMES = ("a", "b", "c")


def start_with_array(cluster: TracedCluster, **options: bool) -> tuple[list[Path], int]:
    """Start the cluster with the in-sync array `r`. Return its two images and size in sectors."""
    cluster.start_all()
    return create_array(cluster, **options)


def create_array(cluster: TracedCluster, **options: bool) -> tuple[list[Path], int]:
    images = [cluster.image(f"m{leg}", IMAGE_MIB) for leg in range(2)]
    size = cluster.create("r", images, **options).size_sectors
    cluster.until_in_sync("r")
    return images, size


def states(cluster: TracedCluster) -> list[str]:
    """Return the state of each member of the array `r`, in the order of --detail."""
    return [member.state.value for member in cluster.detail("r").members]


def verify_and_stop(cluster: TracedCluster, images: list[Path], load: Workload) -> None:
    """Wait for the sync, verify the data on all nodes, stop the array and compare the members."""
    cluster.until_in_sync("r")
    verify_everywhere(cluster.sockets("r"), load.blocks)
    cluster.stop_array("r")
    assert_identical(images)
    for image in images:
        assert_has_writes(image, load.blocks)


def noisy_images(cluster, mib=13):
    images = [cluster.image(f"m{leg}", mib) for leg in range(2)]
    for image in images:
        fill_with_noise(image, 1)
    return images


def serving(cluster):
    return "".join(name for name, path in cluster.sockets("r").items() if path.exists())


def forget_all_arrays(cluster):
    """Stop the arrays, delete all images and forget the arrays, so that another test can follow."""
    daemon = cluster.writer()
    names = [array["name"] for array in daemon.request(Verb.ARRAYS, NoArgs())["arrays"]]
    for name in names:
        cluster.stop_array(name)
    for image in cluster.images.iterdir():
        image.unlink()
    for name in names:
        assert_succeeded(run_mdcadm(daemon, "--forget", name))
    for one in cluster.live_daemons:
        cluster.until(lambda d=one: not d.request(Verb.ARRAYS, NoArgs())["arrays"], "no arrays")
