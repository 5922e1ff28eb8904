"""The copy walk's small member images, and the damage that it can do to them."""

import os
import struct
import time
import zlib

from mdcluster.metadata.scan import read_member
from tests.walk.copies.daemon import BAD, BLOCK_BYTES

MIB = 1 << 20
DATA_OFFSET_BYTES = 4 * MIB
SIZE_BYTES = 2 * MIB
IMAGE_BYTES = DATA_OFFSET_BYTES + SIZE_BYTES
CHUNK_BYTES = 64 << 10
BLOCKS = 64
"""More blocks than the list of unreadable ranges can hold. Each bitmap chunk has two of them."""


def bad_block(*, medium=True):
    """Return the content of a block whose reads end in a medium error, or in a plain I/O error."""
    return BAD.ljust(512, b"?" if medium else b"!") * (BLOCK_BYTES // 512)


def is_bad(content):
    return BAD in content


def offset_of(block):
    """Return the block's array offset. The last block ends the disk, where GPT keeps its backup."""
    return (block + 1) * SIZE_BYTES // BLOCKS - BLOCK_BYTES


def partition_table(size_bytes):
    """Return a GPT partition table as pairs of offset and content."""
    sectors = size_bytes // 512
    entries = (b"t" * 16 + b"u" * 16 + struct.pack("<3Q", 2048, 4000, 0)).ljust(16384, b"\0")

    def header(here, other, entries_at):
        def packed(crc):
            head = struct.pack("<8s4I2Q", b"EFI PART", 0x10000, 92, crc, 0, here, other)
            rest = 34, sectors - 34, b"g" * 16, entries_at, 128, 128, zlib.crc32(entries)
            return head + struct.pack("<2Q16sQ3I", *rest)

        return packed(zlib.crc32(packed(0))).ljust(512, b"\0")

    protective = bytes(450) + b"\xee\0\0\0" + struct.pack("<2I", 1, sectors - 1)
    return (
        (0, protective.ljust(510, b"\0") + b"\x55\xaa" + header(1, sectors - 1, 2) + entries),
        ((sectors - 33) * 512, entries + header(sectors - 1, 1, sectors - 33)),
    )


FOREIGN_WRITES = {
    "formatted": ((0, bytes(DATA_OFFSET_BYTES + SIZE_BYTES // 4)),),
    "zeroed": ((0, bytes(IMAGE_BYTES)),),
    "overwritten behind the superblock": ((MIB // 8, b"\x5a" * DATA_OFFSET_BYTES),),
    "partitioned": partition_table(IMAGE_BYTES),
}


class Disk:
    def __init__(self, path, on_moved):
        self.path, self._images, self._on_moved = path, path.parent, on_moved
        self.stripes = 1  # the number of mirrors over which the array is striped
        self.backup = None  # the disk's event count and content at some earlier time
        self.damaged = False  # True from a foreign write until the disk becomes a new member
        self.former_uuid = ""  # the disk's member UUID before the foreign write

    def note_new_member(self, before):
        """Clear `damaged` if the disk is a new member, compared with the superblock `before`."""
        after = self.superblock
        if after and (not before or before.device_uuid != after.device_uuid):
            self.damaged = False

    def __repr__(self):
        return self.name

    @property
    def name(self):
        return self.path.name

    @property
    def is_unplugged(self):
        return self.path.parent != self._images

    def unplug(self):
        """Move the image out of the daemons' sight, and make I/O on their open files fail."""
        self._move(self._images.parent / self.name)

    def plug_in(self, name):
        self._move(self._images / name)

    def _move(self, path):
        with self.path.open("rb") as file:
            self.path.unlink()
            time.sleep(0.05)  # Let a write that has already begun reach the image.
            staged = self._images.parent / "moving"
            staged.write_bytes(file.read())
        self._on_moved(self.path, staged.rename(path))
        self.path = path

    @property
    def superblock(self):
        return read_member(str(self.path), with_rings=False).superblock

    def place_of(self, block):
        """Return the block's offset on the disk. Another mirror has another block there."""
        chunk, within = divmod(offset_of(block), CHUNK_BYTES)
        return DATA_OFFSET_BYTES + chunk // self.stripes * CHUNK_BYTES + within

    def blocks(self):
        starts = map(self.place_of, range(BLOCKS))
        with self.path.open("rb", buffering=0) as file:
            return [os.pread(file.fileno(), BLOCK_BYTES, at) for at in starts]

    def write(self, *pieces):
        with self.path.open("r+b", buffering=0) as file:
            for offset, data in pieces:
                os.pwrite(file.fileno(), data, offset)

    def make_bad_block(self, block, *, medium=True):
        """Destroy the block's data. Reads of the block fail until it is written again."""
        self.write((self.place_of(block), bad_block(medium=medium)))
