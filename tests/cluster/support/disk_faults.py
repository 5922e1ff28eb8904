"""I/O errors, bad sectors and full disks, as `faulty_daemon.py` injects them."""

from pathlib import Path

from tests.cluster.support.images import superblock
from tests.cluster.support.traced import TracedDaemon


def inject_eio(daemon: TracedDaemon, image: Path) -> None:
    """Make every later access of `daemon` to the member `image` fail with EIO."""
    (daemon.faults / f"eio-{image.name}").touch()


def medium_fault_file(admin, name):
    folder = admin.cluster.base / "medium"
    folder.mkdir(exist_ok=True)
    return folder / name


def make_unreadable(admin, leg, mib):
    """Make 4 KiB at array offset `mib` unreadable. The returned file vanishes on an overwrite."""
    image = admin.legs[leg]
    path = medium_fault_file(
        admin, f"bad-{image.name}-{superblock(image).data_offset_sectors + mib * 2048}"
    )
    path.touch()
    return path
