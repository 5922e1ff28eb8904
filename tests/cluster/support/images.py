"""Direct access to the superblocks and data of member images, bypassing the daemons."""

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from mdcluster.metadata.scan import ScannedDevice, read_member
from mdcluster.metadata.superblock import Superblock
from tests.blocks import BLOCK_BYTES, NOISE_PREFIX, Block

SECTOR_BYTES = 512


def superblock(image: Path) -> Superblock:
    """Return the image's superblock. Raise AssertionError if it is missing or damaged."""
    member: ScannedDevice = read_member(str(image), with_rings=False)
    assert member.superblock is not None, f"{image}: {member.problems}"
    return member.superblock


def data_area(image: Path) -> bytes:
    """Return the part of a member that holds array data."""
    found = superblock(image)
    with image.open("rb") as file:
        file.seek(found.data_offset_sectors * SECTOR_BYTES)
        data = file.read(found.size_sectors * SECTOR_BYTES)
    assert len(data) == found.size_sectors * SECTOR_BYTES
    return data


def allocated_extents(image: Path) -> dict[int, bytes]:
    """Return the allocated extents of a sparse image, keyed by byte offset."""
    found: dict[int, bytes] = {}
    with image.open("rb", buffering=0) as file:
        end = 0
        with suppress(OSError):  # ENXIO means that the rest of the file is a hole.
            while True:
                start = os.lseek(file.fileno(), end, os.SEEK_DATA)
                end = os.lseek(file.fileno(), start, os.SEEK_HOLE)
                found[start] = os.pread(file.fileno(), end - start, start)
    return found


def differences(images: Iterable[Path]) -> list[str]:
    """Describe each 4 KiB block in which an image's data area differs from the first image's."""
    first, *others = images
    wanted = data_area(first)
    found: list[str] = []
    for other in others:
        data = data_area(other)
        assert len(data) == len(wanted), f"{first} and {other} differ in size"
        if data == wanted:
            continue
        for at in range(0, len(data), BLOCK_BYTES):
            if data[at : at + BLOCK_BYTES] != wanted[at : at + BLOCK_BYTES]:
                found.append(f"{first.name} and {other.name} differ in block {at // BLOCK_BYTES}")
    return found


def assert_identical(images: Iterable[Path]) -> None:
    """Assert that the data areas of all images are equal."""
    found = differences(list(images))
    assert not found, f"{len(found)} blocks: {found[:10]}"


def assert_has_writes(image: Path, blocks: Iterable[Block]) -> None:
    """Assert that a raid1 member has every acknowledged write."""
    data = data_area(image)
    for block in blocks:
        at = block.number * BLOCK_BYTES
        block.check(data[at : at + BLOCK_BYTES], block.acknowledged, image.name)


def fill_with_noise(image: Path, seed: int) -> None:
    """Fill the image with unique content, so that any block that a resync skips is noticed."""
    block = (NOISE_PREFIX + f" {image.name} {seed} ".encode() * BLOCK_BYTES)[:BLOCK_BYTES]
    noise = block * 64
    with image.open("r+b") as file:
        for _ in range(image.stat().st_size // len(noise)):
            file.write(noise)
