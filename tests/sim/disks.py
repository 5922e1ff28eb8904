"""The simulated shared disks, each with a superblock, rings, bitmap slots and `BLOCKS` data blocks.

A block stands for `BLOCK_SECTORS` sectors and stores the sequence number of the last write to it.
Before the first write it stores 0, or a negative number as random data. Only one host writes each
block, so a larger number means a newer write. A bitmap slot has one bit per block. The bits of all
blocks in a bitmap chunk are set and cleared together.
"""

from dataclasses import dataclass, field, replace
from functools import lru_cache

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import Entry
from mdcluster.core.model.ids import (
    ZERO_VERSION,
    ArrayId,
    CommitVersion,
    DeviceId,
    Incarnation,
    NodeId,
)

BLOCK_SECTORS = 128
BLOCKS = 24
SIZE_SECTORS = BLOCK_SECTORS * BLOCKS
SLOTS = 64
EVERY_HOST = -1


@lru_cache(maxsize=4096)
def whole_chunks(mask: int, chunk_blocks: int) -> int:
    """Extend a mask of blocks to cover every bitmap chunk that it touches."""
    chunk, out = (1 << chunk_blocks) - 1, 0
    for first in range(0, BLOCKS, chunk_blocks):
        if mask >> first & chunk:
            out |= chunk << first
    return out & (1 << BLOCKS) - 1


def mask_of(blocks: range) -> int:
    return sum(1 << block for block in blocks)


def first_dirty_block(mask: int, from_block: int) -> int:
    """Return the first block at or above `from_block` whose bit is set, or `BLOCKS` if none is."""
    rest = mask >> from_block
    return from_block + (rest & -rest).bit_length() - 1 if rest else BLOCKS


@dataclass(slots=True)
class Disk:
    """A shared disk. `bad_writes` and `bad_reads` list the affected hosts, or `EVERY_HOST`."""

    path: str
    device: DeviceId | None = None
    role: int = -1  # the RAID role that any host's md last gave this disk
    nonce: bytes = b""
    superblock: Entry | None = None
    torn: bool = False
    rings: dict[tuple[NodeId, ArrayId], Entry] = field(default_factory=dict)
    leave_records: dict = field(default_factory=dict)  # leave records, by node
    bits: list[int] = field(default_factory=lambda: [0] * SLOTS)
    data: list[int] = field(default_factory=lambda: [0] * BLOCKS)
    bad_writes: set[int] = field(default_factory=set)
    bad_reads: set[int] = field(default_factory=set)
    preempted: set[Incarnation] = field(default_factory=set)
    slow_us: int = 0
    plain: bool = False  # the superblock has no guard bit, so mdadm can assemble the disk
    released_to_user: bool = (
        False  # --release has reported success, so the cluster must not write here
    )
    plain_md_events: int = 0  # how far plain md has raised the event count since --release
    rolled_back: bool = False  # the disk was reverted to an old copy that no array has accepted yet
    before_nonce: tuple[DeviceId | None, bytes, Entry | None, bool] | None = None

    def is_writable_by(self, host: int) -> bool:
        return not self.bad_writes or (
            EVERY_HOST not in self.bad_writes and host not in self.bad_writes
        )

    def is_readable_by(self, host: int) -> bool:
        return not self.bad_reads or (
            EVERY_HOST not in self.bad_reads and host not in self.bad_reads
        )

    def clear_faults(self) -> None:
        self.bad_writes.clear()
        self.bad_reads.clear()
        self.slow_us = 0

    def write_nonce(self, device: DeviceId, nonce: bytes) -> None:
        """Claim the disk as a new member. `drop_nonce` restores the previous metadata."""
        self.before_nonce = (self.device, self.nonce, self.superblock, self.torn)
        self.device, self.nonce, self.superblock, self.torn = device, nonce, None, False

    def write_nonce_only(self, nonce: bytes) -> None:
        """Write a nonce but keep the superblock, as for an adoption or a re-add."""
        self.before_nonce = (self.device, b"", self.superblock, self.torn)
        self.nonce = nonce

    @property
    def is_unclaimed(self) -> bool:
        """Whether the disk belongs to plain md, and no nonce reserves it for an adoption."""
        return self.plain and not self.nonce and not self.torn

    @property
    def events(self) -> int:
        return (self.superblock.version.events if self.superblock else 0) + self.plain_md_events

    @property
    def newest_version(self) -> CommitVersion:
        """The newest commit version of the disk's array in its superblock or rings."""
        if self.superblock is None:
            return ZERO_VERSION
        records = (e for e in self.rings.values() if e.key == self.superblock.key)
        return max(entry.version for entry in (self.superblock, *records))

    def drop_nonce(self) -> None:
        if self.before_nonce is not None:
            self.device, self.nonce, self.superblock, self.torn = self.before_nonce
            self.before_nonce = None

    def erase(self) -> None:
        self.device, self.nonce, self.superblock, self.torn = None, b"", None, False
        self.before_nonce = None

    def is_late_release(self, entry: Entry) -> bool:
        """Whether the array was adopted after this --release (see `members/verification.py`)."""
        commits = [one.version for one in self.rings.values() if one.key == entry.key]
        return bool(commits) and min(commits) > entry.state.released_at

    def write_superblock(self, entry: Entry) -> None:
        if self.before_nonce is not None:
            self.leave_records = {}
        self.superblock, self.torn, self.before_nonce = entry, False, None
        self.plain = entry.state.released and not self.is_late_release(entry)
        if self.plain:
            self.rings = {}
        self.plain_md_events = 0
        if isinstance(entry.state, ArrayState) and entry.state.released:
            self.superblock = replace(entry, version=entry.state.released_at)
            self.nonce = b""
