"""The quorum disk: a witness on a shared block device or file, with one slot per node.

A read returns at least the last completed write. A node writes its `Register` to two blocks in
turn, so a torn or late write spoils at most one copy, and readers take the newer valid copy. Its
`WitnessSnapshot` alternates between two areas. docs/internals/FORMAT.md has the layout.
"""

import hashlib
import os
import struct
import time
from collections.abc import Iterator
from functools import lru_cache
from typing import Final
from uuid import UUID, uuid4

from mdcluster.core.model.ids import NodeId
from mdcluster.metadata.device import DeviceReader, DeviceWriter
from mdcluster.metadata.superblock import BLOCK
from mdcluster.witness import log
from mdcluster.witness.client import CODEC, Register, WitnessContents, WitnessError

MAGIC: Final = b"MDCLQDSK"
VERSION: Final = 1
MIB: Final = 1 << 20
SLOTS: Final = 60
SLOT_BYTES: Final = 4 * BLOCK
SLOTS_OFFSET_BYTES: Final = 2 * BLOCK  # This skips the block where an md superblock would be.
SNAPSHOT_BYTES: Final = 2 * MIB
SIZE_BYTES: Final = MIB + SLOTS * 2 * SNAPSHOT_BYTES

# Byte offsets within one node's slot on the quorum disk.
_CLAIM_ID_AT, _TAKEN_FLAG_AT, _REGISTER_COPIES_AT = (0, BLOCK, (2 * BLOCK, 3 * BLOCK))
_SLOTS_PER_READ: Final = 4
_CLAIM_PAUSE_MIN_S: Final = 0.01
_ABANDONED_CLAIM_S: Final = 1.0
"""A claim without a flag is taken over after this long, because its node may have died."""
# The fields are the magic number, format version, payload length and payload's SHA-256.
_BLOCK_HEADER: Final = struct.Struct("<8sII32s")
_ZERO_BLOCK: Final = bytes(BLOCK)


def _encode_block(payload: bytes) -> bytes:
    frame = _BLOCK_HEADER.pack(MAGIC, VERSION, len(payload), hashlib.sha256(payload).digest())
    return (frame + payload).ljust(BLOCK, b"\0")


def _decode_block(block: bytes) -> bytes | None:
    magic, version, length, digest = _BLOCK_HEADER.unpack_from(block)
    payload = block[_BLOCK_HEADER.size : _BLOCK_HEADER.size + length]
    valid = (magic, version, digest) == (MAGIC, VERSION, hashlib.sha256(payload).digest())
    return payload if valid else None


@lru_cache(maxsize=32)
def _decode_register(block: bytes) -> Register | None:
    """Return the `Register` in a block, or None. Results are cached, since few blocks change."""
    payload = _decode_block(block)
    return CODEC.decode_as(Register, payload) if payload else None


def _slot_offset(slot: int) -> int:
    return SLOTS_OFFSET_BYTES + slot * SLOT_BYTES


def _snapshot_offset(slot: int, area: int) -> int:
    return MIB + (2 * slot + area) * SNAPSHOT_BYTES


class QuorumDisk:
    kind = "disk"
    block_bytes = BLOCK
    refuses_late_writes = False

    def __init__(self, path: str) -> None:
        self.location = path
        self.slots: dict[NodeId, int] = {}
        self.slots_taken = 0
        self._id: NodeId | None = None
        # This stays open, because udev probes a block device each time it is closed after writing.
        self._writer: DeviceWriter | None = None
        self._opened_inode: tuple[int, int] | None = None

    def close(self) -> None:
        writer, self._writer = self._writer, None
        if writer is not None:
            writer.close()

    def read(self) -> WitnessContents:
        with DeviceReader(self.location) as device:
            status = os.stat(self.location)
            if self._opened_inode != (status.st_dev, status.st_ino):
                self.close()
                self._opened_inode = status.st_dev, status.st_ino
            found = self._read_id(device)
            taken = list(self._taken_slots(device))
        if found != self._id or len(taken) < self.slots_taken:
            self.slots = {}
        self._id, self.slots_taken = found, len(taken)
        registers = {}
        for slot, raw in enumerate(taken):
            if (register := self._newest_register(slot, raw)) is not None:
                # A node whose first write failed may own two slots on the disk. Use the later slot.
                self.slots[register.record.node] = slot
                registers[register.record.node] = register
        return WitnessContents(found, registers)

    def _read_id(self, device: DeviceReader) -> NodeId:
        path = self.location
        block = device.read(0, BLOCK) if device.size_bytes >= BLOCK else _ZERO_BLOCK
        magic, version, _, _ = _BLOCK_HEADER.unpack_from(block)
        if magic != MAGIC:
            raise WitnessError(f"{path} is not a quorum disk; see mdcadm --init-quorum-disk")
        if version != VERSION:
            raise WitnessError(f"{path} has quorum disk format {version}; upgrade mdcluster")
        payload = _decode_block(block)
        if payload is None or len(payload) != 16:
            raise self._damage_error("the header")
        if device.size_bytes < SIZE_BYTES:
            raise WitnessError(f"{path} is truncated; a quorum disk needs {SIZE_BYTES // MIB} MiB")
        return NodeId(str(UUID(bytes=payload)))

    @staticmethod
    def _taken_slots(device: DeviceReader) -> Iterator[bytes]:
        """Yield the bytes of each claimed slot of the quorum disk, up to the first free slot."""
        for first in range(0, SLOTS, _SLOTS_PER_READ):
            raw = device.read(_slot_offset(first), _SLOTS_PER_READ * SLOT_BYTES)
            for at in range(0, len(raw), SLOT_BYTES):
                if raw[at + _TAKEN_FLAG_AT : at + SLOT_BYTES] == 3 * _ZERO_BLOCK:
                    return
                yield raw[at : at + SLOT_BYTES]

    def _newest_register(self, slot: int, raw: bytes) -> Register | None:
        blocks = [raw[at : at + BLOCK] for at in _REGISTER_COPIES_AT]
        copies = list(filter(None, map(_decode_register, blocks)))
        if not copies and blocks[1] == _ZERO_BLOCK:
            return None  # The node that claimed this slot has never completed a write.
        if len({copy.record.node for copy in copies}) != 1:
            raise self._damage_error(f"slot {slot}")
        # A failed write of the first copy may land after its retry, which has the same serial.
        return max(reversed(copies), key=lambda copy: copy.serial)

    def _damage_error(self, what: str) -> WitnessError:
        return WitnessError(
            f"{self.location}: {what} of the quorum disk is damaged; with all nodes up, run "
            "mdcadm --init-quorum-disk --force on it"
        )

    def read_snapshot(self, register: Register) -> bytes:
        offset = _snapshot_offset(self.slots[register.record.node], register.snapshot_count % 2)
        with DeviceReader(self.location) as device:
            return device.read(offset, min(register.snapshot_bytes, SNAPSHOT_BYTES))

    def write(self, register: Register, snapshot: bytes | None) -> None:
        self.write_piece(register, log.AreaPatch(register.snapshot_count % 2, 0, snapshot or b""))

    def write_piece(self, register: Register, piece: log.AreaPatch) -> None:
        node = register.record.node
        if node not in self.slots:
            self.slots[node] = self._take_slot()
        slot = self.slots[node]
        if data := piece.data:
            if (end_bytes := piece.offset_bytes + len(data)) > SNAPSHOT_BYTES:
                raise WitnessError(f"{self.location}: {end_bytes} bytes of commits do not fit")
            offset_bytes = _snapshot_offset(slot, piece.area) + piece.offset_bytes
            self._write(offset_bytes, data + bytes(-len(data) % BLOCK))
        block = _encode_block(CODEC.encode(register))
        for at in _REGISTER_COPIES_AT:
            self._write(_slot_offset(slot) + at, block)

    def _take_slot(self) -> int:
        """Claim a free slot on the quorum disk. Of nodes that race for a slot, at most one wins.

        This is the splitter of Lamport's "A Fast Mutual Exclusion Algorithm" (1987). Slots are
        never reused, because a node that is unaware of its removal may still write to its slot.

        A rival whose claim lands after the flag makes both nodes lose, and wastes the slot. So a
        node claims only a slot that nobody is claiming, and lets the claims of rivals who saw the
        same land before it sets the flag. Only the waste depends on these waits, not the safety.
        """
        bid = _encode_block(uuid4().bytes)
        with DeviceReader(self.location) as device:
            for slot in range(self.slots_taken, SLOTS):
                if self._wins(device, _slot_offset(slot), bid):
                    return slot
        raise WitnessError(
            f"{self.location}: all {SLOTS} slots are used; with all nodes up, run "
            "mdcadm --init-quorum-disk --force on it"
        )

    def _wins(self, device: DeviceReader, at: int, bid: bytes) -> bool:
        """Compete for the slot at this offset until a node has set its flag."""
        claim_at, flag_at = at + _CLAIM_ID_AT, at + _TAKEN_FLAG_AT
        awaited, give_up_s = _ZERO_BLOCK, 0.0
        while True:
            began_s = time.monotonic()
            claim = device.read(claim_at, BLOCK)
            if device.read(flag_at, BLOCK) != _ZERO_BLOCK:
                return False
            if claim == bid:
                self._write(flag_at, bid)
                return device.read(claim_at, BLOCK) == bid
            if claim != awaited:
                awaited, give_up_s = claim, began_s + _ABANDONED_CLAIM_S
            if began_s >= give_up_s:
                self._write(claim_at, bid)
            # A rival on the same disk needs about as long from its read to its claim.
            time.sleep(max(_CLAIM_PAUSE_MIN_S, 2 * (time.monotonic() - began_s)))

    def renew(self) -> None:
        self._write(0, _encode_block(uuid4().bytes))

    def _write(self, offset_bytes: int, data: bytes) -> None:
        if self._writer is None:
            self._writer = DeviceWriter(self.location, lambda: None)
        try:
            self._writer.write(offset_bytes, data)
        except BaseException:
            self.close()
            raise
