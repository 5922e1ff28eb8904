"""An array of the walk, with its cells and its pool of images. The walk reads images directly."""

import os
import uuid

from mdcluster.metadata.superblock import ROLE_MAX
from tests.cluster.support.images import SECTOR_BYTES, superblock
from tests.walk import model
from tests.walk.model import BLOCK_BYTES, CELL_BYTES

MIB = 1 << 20
IMAGE_BYTES = 24 * MIB
DATA_OFFSET_BYTES = 12 * MIB
SIZES_BYTES = (8 * MIB, 9 * MIB, 11 * MIB)  # used sizes per member; all cells fit in the smallest
CHUNK_BYTES = 64 * 1024
_DEVICE_UUID_AT = 4096 + 168


class Image:
    def __init__(self, path, on_moved):
        self.path, self._on_moved = path, on_moved
        self._away = path.parent.with_name(f"{path.name}.away")
        self._file = path.open("r+b", buffering=0)
        # Make the images differ beyond the smallest size, to expose a grow that skips its resync.
        for size in SIZES_BYTES[:-1]:
            os.pwrite(self._file.fileno(), path.name.encode(), DATA_OFFSET_BYTES + size + MIB // 2)

    def __str__(self):
        return str(self.path)

    def close(self):
        self._file.close()

    def data(self, offset, length):
        return os.pread(self._file.fileno(), length, DATA_OFFSET_BYTES + offset)

    @property
    def device(self):
        return str(uuid.UUID(bytes=os.pread(self._file.fileno(), 16, _DEVICE_UUID_AT)))

    def break_io(self):
        """Truncate the image. The embedded driver fails all I/O to an image that has shrunk."""
        self._file.truncate(IMAGE_BYTES - BLOCK_BYTES)

    def unmap(self):
        """Move the image away. Nodes that have it open keep using it, but no node can open it."""
        self._on_moved(self.path, self.path.rename(self._away))

    def restore(self):
        self._file.truncate(IMAGE_BYTES)
        if self._away.exists():
            self._on_moved(self._away, self._away.rename(self.path))


class Array:
    def __init__(self, cluster, name, level, disks, rng):
        self.name, self.level, self.disks = name, level, disks
        self.images = [
            Image(cluster.image(f"{name}.{number}", IMAGE_BYTES // MIB), cluster.on_image_moved)
            for number in range(max(disks + 2, 5))
        ]
        self.cells = model.random_cells(SIZES_BYTES[0] * (disks if level == 10 else 2) // 2, rng)
        self.hot = self.cells  # Clients write only these cells, so most bitmap chunks stay clean.
        self.quiet = False  # True makes the clients disconnect from this array.
        self.connections = 0
        self.unavailable_image = None  # the image that is broken, unmapped or write-protected
        self.end_outage = None
        self.migrating = False  # True once --migrate has requested a second owner
        self.splits = {}  # the time of each --split request, by snapshot name
        self.snapshots = {}  # by snapshot UUID: the values of its cells when it was first checked
        self.last_handover = None  # the last create, release or adopt command
        self.last_destructive = None  # the last create, release, adopt or erase command

    def close(self):
        for image in self.images:
            image.close()

    def image_of(self, device):
        return next((image for image in self.images if image.device == device), None)

    def free_images(self, detail):
        used = {member.uuid for member in detail.members}
        return [i for i in self.images if i.device not in used and i is not self.unavailable_image]

    def released_images(self):
        """Return the active members if the newest superblocks are those of a plain md array."""
        found = []
        for image in self.images:
            if image is not self.unavailable_image and uuid.UUID(image.device).int:
                found.append((image, superblock(image.path)))
        newest = max((one for _, one in found), key=lambda one: (one.ctime, one.events))
        return [
            image
            for image, one in found
            if (one.set_uuid, one.events) == (newest.set_uuid, newest.events)
            and one.role < ROLE_MAX
            and not one.has_guard_bit
        ]

    def create_args(self, images, size_bytes=SIZES_BYTES[0]):
        """Return the arguments of `create`. The same members in the same order keep their data."""
        return {
            "name": self.name,
            "level": self.level,
            "raid_disks": len(images),
            "devices": tuple(map(str, images)),
            "chunk_sectors": CHUNK_BYTES // SECTOR_BYTES if self.level == 10 else None,
            "size_sectors": size_bytes // SECTOR_BYTES,
            "data_offset_sectors": DATA_OFFSET_BYTES // SECTOR_BYTES,
            "run": True,
        }

    def row_of(self, chunk, role):
        """Return the chunk of this role's member that holds the array's `chunk`, or None."""
        if self.level == 1:
            return chunk
        places = (2 * chunk, 2 * chunk + 1)  # The RAID10 layout has two near copies.
        return next((place // self.disks for place in places if place % self.disks == role), None)

    def values_on(self, image, role, cell):
        found = set()
        for offset in range(cell.offset, cell.offset + CELL_BYTES, BLOCK_BYTES):
            chunk, inside = divmod(offset, CHUNK_BYTES)
            if (row := self.row_of(chunk, role)) is not None:
                found |= cell.values_in(image.data(row * CHUNK_BYTES + inside, BLOCK_BYTES))
        return found
