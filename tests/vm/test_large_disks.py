"""Sparse 5 TiB disks, which need sector numbers beyond 32 bits and bitmaps of several pages.
The default bitmap chunks are also larger than any resync window."""

import os

import pytest

from mdcluster.control.verbs import Verb
from tests.blocks import BLOCK_BYTES
from tests.cluster.support.images import SECTOR_BYTES, superblock
from tests.vm.cluster.harness import VmCluster
from tests.vm.lab import Disk, Lab

TIB = 1 << 40
LAB = {"nodes": 3, "disks": tuple(Disk(name, 5 * TIB >> 20) for name in ("d1", "d2"))}
CHUNK_BYTES = 64 << 20
UNWRITTEN_OFFSET_BYTES = 3 * TIB
PATH = "/dev/md/data"
only = pytest.mark.kernel


def on_disk(lab: Lab, disk: str, at_bytes: int, new: bytes = b"") -> bytes:
    """Write `new`, if given, to this member alone, and return the member's copy of the block."""
    at_bytes += superblock(lab.image(disk)).data_offset_sectors * SECTOR_BYTES
    with lab.image(disk).open("r+b") as file:
        os.pwrite(file.fileno(), new, at_bytes)
        return os.pread(file.fileno(), BLOCK_BYTES, at_bytes)


@pytest.mark.parametrize(
    "level", [pytest.param(1, marks=only("6.12")), pytest.param(10, marks=only("6.1"))]
)
def test_what_the_bitmaps_mark_is_copied_and_no_more(lab: Lab, level: int) -> None:
    """This must hold both for a re-added member and for the resync after a host crash."""
    lab.reset()
    cluster = VmCluster(lab, "[resync]\nskip_crash_repair = ['data']\n")  # That reads all 5 TiB.
    writer = cluster.start_all()
    one, other = (guest for guest in lab.guests if guest.name != writer)
    cluster.create("data", "d1", "d2", level=level, options="--assume-clean")
    last_bytes = cluster.detail().array_sectors * SECTOR_BYTES - BLOCK_BYTES
    places = (TIB, last_bytes - CHUNK_BYTES)  # md skips from the second offset to the array's end.
    spoiled = on_disk(lab, "d2", UNWRITTEN_OFFSET_BYTES, b"s" * BLOCK_BYTES)

    cluster.change(Verb.FAIL, "d2")
    cluster.change(Verb.REMOVE, "d2")
    for guest, at in zip((one, other), places, strict=True):
        guest.write_direct(PATH, at, b"1" * BLOCK_BYTES)
    cluster.change(Verb.READD, "d2")
    cluster.until_in_sync()
    assert {on_disk(lab, "d2", at) for at in places} == {b"1" * BLOCK_BYTES}

    # Delay the clearing of bits, so that they are still set at the power cut.
    one.write_text("/sys/block/md_data/md/bitmap/time_base", "600")
    for at in places:
        one.write_direct(PATH, at, b"2" * BLOCK_BYTES)
        on_disk(lab, "d2", at, spoiled)
    cluster.power_cut(one.name)
    cluster.until_running("data", writer, other.name)
    cluster.until_in_sync()
    assert {on_disk(lab, d, at) for d in ("d1", "d2") for at in places} == {b"2" * BLOCK_BYTES}
    assert on_disk(lab, "d2", UNWRITTEN_OFFSET_BYTES) == spoiled
