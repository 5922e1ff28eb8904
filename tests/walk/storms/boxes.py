"""Two storage boxes, each with one member of every array, and their faults.

A fault is a context manager, and ends with its block.
"""

import os
from contextlib import ExitStack, contextmanager
from enum import StrEnum

from mdcluster.metadata.scan import read_member
from mdcluster.witness.initialize import initialize
from tests.vm.lab.disks import make_image
from tests.vm.lab.dm_tables import STALL_MS
from tests.walk.faults import REJECTED_FROM_BYTES
from tests.walk.guests import inside
from tests.walk.guests.san import San

BOXES = ("d1", "d2")
DEVICES = "/dev/box"
MEMBER_MIB = 16
QUORUM_MIB = 256


class Rejected(StrEnum):
    ALL = "all writes"
    ALL_BUT_SUPERBLOCK = "all writes but the superblock's"
    BITMAP = "bitmap writes"
    DATA = "data writes"


def device_of(box, array):
    return f"{DEVICES}/{box}-{array}"


class Boxes:
    def __init__(self, lab, arrays, *, with_quorum_disk):
        """The lab must not have booted yet."""
        self._lab, self._arrays = lab, arrays
        self._member = None
        self._san = San(lab.folder / "san")
        for guest in lab.guests:
            self._san.connect(guest)
        for image in (self.image(box, array) for box in BOXES for array in arrays):
            make_image(image, MEMBER_MIB)
            self._san.add(image)
        if with_quorum_disk:
            make_image(image := lab.folder / "quorum", QUORUM_MIB)
            initialize(str(image))
            self._san.add(image)

    def image(self, box, array):
        return self._lab.folder / f"{box}-{array}"

    def show_to(self, guest):
        places = self._san.devices().items()
        guest.call(inside.show_disks, {f"{DEVICES}/{os.path.basename(x)}": at for x, at in places})

    def _images(self, box):
        return [self.image(box, array) for array in self._arrays]

    def _guests(self, hosts):
        return [self._lab[name] for name in hosts] or self._lab.guests

    @contextmanager
    def away(self, box, hosts=()):
        """All I/O to the box fails on these hosts, by default on all."""
        with ExitStack() as marks:
            for image in self._images(box):
                for guest in self._guests(hosts):
                    marks.enter_context(_mark(self._san.lost_path_mark(guest, image)))
            yield

    @contextmanager
    def rejecting(self, box, rejected, *, medium):
        """These writes fail with a medium error or a plain I/O error. Reads succeed."""
        first, end = _range_bytes(self._member, rejected)
        with ExitStack() as marks:
            for image in self._images(box):
                marks.enter_context(_mark(self._san.write_error_end_mark(image), end))
                marks.enter_context(_mark(self._san.write_error_mark(image, medium=medium), first))
            yield

    def note_layout(self):
        """Read the layout that all members have, while none of them is being changed."""
        self._member = read_member(str(self._images(BOXES[0])[0]), with_rings=False)

    @property
    def data_offset_bytes(self):
        return self._member.superblock.data_offset_sectors * 512

    @contextmanager
    def slow(self, box, hosts=(), *, reads_ms=0, writes_ms=0):
        places = [self._san.devices()[str(image)] for image in self._images(box)]
        guests = self._guests(hosts)

        def delay(*delays_ms):
            self._lab.each(lambda x: x in guests and x.call(inside.delay_disks, places, *delays_ms))

        delay(reads_ms, writes_ms)
        yield
        delay(0, 0)

    def hanging(self, box, hosts=(), *, reads=True):
        """The box answers no request. In the end, it carries them all out."""
        return self.slow(box, hosts, reads_ms=STALL_MS * reads, writes_ms=STALL_MS)


def _range_bytes(member, rejected):
    data, end = member.superblock.data_offset_sectors * 512, MEMBER_MIB << 20
    return {
        Rejected.ALL: (0, end),
        Rejected.ALL_BUT_SUPERBLOCK: (REJECTED_FROM_BYTES[1], end),
        Rejected.BITMAP: (member.header.area.slot_offset_bytes(0), data),
        Rejected.DATA: (data, end),
    }[rejected]


@contextmanager
def _mark(path, size_bytes=0):
    """Keep one of `San`'s marks in place. It appears with its size."""
    (new := path.with_name(f"{path.name}.new")).touch()
    os.truncate(new, size_bytes)
    new.rename(path)
    try:
        yield
    finally:
        path.unlink()
