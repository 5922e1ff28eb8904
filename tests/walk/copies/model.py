"""The copy walk's data model: the allowed contents of each block, and where its good copies are."""

import itertools

from mdcluster.md.salvage import poison
from tests.walk.copies.daemon import BLOCK_BYTES
from tests.walk.copies.disks import BLOCKS, offset_of
from tests.walk.report import Violation

JUST_WRITTEN = "the acknowledged write"
GARBLED = b"garbled " * (BLOCK_BYTES // 8)


def sectors_of(block):
    first = offset_of(block) // 512
    return first, first + BLOCK_BYTES // 512


def poison_block(block):
    return poison(*sectors_of(block))


def describe(data):
    return repr(bytes(data[:32]))


class Model:
    """The data model. It finds copies on the images and in the nodes' `overwritten/` files."""

    def __init__(self, disks, saved_files):
        self._disks, self._saved_files = disks, saved_files
        self._serials = itertools.count(1)
        self.allowed = [set() for _ in range(BLOCKS)]  # An empty set means an accepted loss.
        self._holders = [set() for _ in range(BLOCKS)]
        self._given_up = [set() for _ in range(BLOCKS)]  # what was allowed before an accepted loss
        self.garbled = set()  # A member may hold `GARBLED` here, which `disputes.py` judges.

    def begin_write(self, block, like_filler=False):
        """Return new data for a block. Until `acknowledged`, the old data is still allowed too."""
        data = f"block {block:5} write {next(self._serials):13} ".encode() * (BLOCK_BYTES // 32)
        data = poison_block(block) if like_filler else data
        if self.allowed[block]:
            self.allowed[block].add(data)
        return data

    def acknowledged(self, block, data):
        self.allowed[block], self._given_up[block] = {data}, set()
        self._holders[block] = {JUST_WRITTEN}
        self.garbled.discard(block)

    def accept_loss(self, blocks=range(BLOCKS)):
        """Stop checking these blocks, because the administrator has confirmed their loss."""
        for block in blocks:
            self._given_up[block] |= self.allowed[block]
            self.allowed[block], self._holders[block] = set(), set()

    def holders(self):
        """Return, for each block, the names of the disks and files that have a good copy."""
        found = [set() for _ in range(BLOCKS)]
        for disk in self._disks:
            for block, data in enumerate(disk.blocks()):
                if data in self.allowed[block]:
                    found[block].add(disk.name)
        # A node saves the file before it overwrites the disk, so the files must be read last.
        for path in self._saved_files():
            first, content = int(path.name.split(".")[1]), path.read_bytes()
            for block in range(BLOCKS):
                at = offset_of(block) - first * 512
                if at >= 0 and content[at : at + BLOCK_BYTES] in self.allowed[block]:
                    found[block].add(path.name)
        return found

    def check(self):
        """Raise `Violation` if a block has lost its last good copy other than by a fault."""
        before, self._holders = self._holders, self.holders()
        ruins = {disk.name for disk in self._disks if disk.damaged}  # No command can use these.
        for block in range(BLOCKS):
            was, now = before[block], self._holders[block]
            if (was and not now) or (was - ruins - {JUST_WRITTEN} and not now - ruins):
                raise Violation(f"last copy: block {block} was only on {sorted(before[block])}")

    def after_fault(self):
        self._holders = self.holders()

    def check_read(self, block, data, who):
        """A block whose loss was accepted may hold anything but filler that nobody wrote."""
        if data == GARBLED and block in self.garbled:
            return
        allowed = self.allowed[block]
        is_invented = data == poison_block(block) and data not in self._given_up[block]
        if data not in allowed and (allowed or is_invented):
            raise Violation(f"wrong data: {who} reads {describe(data)} from block {block}")
