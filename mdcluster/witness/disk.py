"""The quorum disk: a witness on a shared block device or file, with one slot per node.

A read returns at least the last completed write. A node writes its `Register` to two blocks in
turn, so a torn or late write spoils at most one copy, and readers take the newer valid copy. Its
`WitnessSnapshot` alternates between two areas. docs/internals/FORMAT.md has the layout.

A race for a slot can leave it taken by nobody. When no slot is free, a node lists the empty ones in
the header, which makes the disk format 2, and the nodes compete for them again. A listed slot may
have a winner that is frozen before its first write. That write is in format 1, so readers recognise
it, and the disk gives no vote. docs/internals/PROTOCOL.md has the whole argument.
"""

import hashlib
import os
import struct
import time
from collections.abc import Callable, Iterator, Mapping
from functools import lru_cache
from typing import Final, NamedTuple
from uuid import UUID, uuid4

from mdcluster.core.model.ids import NodeId
from mdcluster.metadata.device import DeviceReader, DeviceWriter, Extent
from mdcluster.metadata.superblock import BLOCK
from mdcluster.witness import log
from mdcluster.witness.client import CODEC, Register, WitnessContents, WitnessError

MAGIC: Final = b"MDCLQDSK"
_FIRST_FORMAT, _REUSE_FORMAT = _FORMATS = 1, 2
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
_UUID_BYTES: Final = 16
_FLAG_DIGEST_BYTES: Final = 6  # The header then fits into one sector, and cannot be torn.
_REUSABLE_SLOT: Final = struct.Struct(f"<B{_FLAG_DIGEST_BYTES}s")  # its number, its flag's digest
_ZERO_BLOCK: Final = bytes(BLOCK)


class _Block(NamedTuple):
    version: int
    payload: bytes


class _Copy(NamedTuple):
    """One of the two copies of a register, with the format of its block."""

    version: int
    register: Register


class _Header(NamedTuple):
    id: NodeId
    # The slots that were empty when the disk was full, with the digest that each one's flag had.
    reusable: Mapping[int, bytes]

    @property
    def version(self) -> int:
        return _REUSE_FORMAT if self.reusable else _FIRST_FORMAT

    def encode(self) -> bytes:
        entries = b"".join(_REUSABLE_SLOT.pack(*entry) for entry in self.reusable.items())
        return _encode_block(self.version, UUID(self.id).bytes + entries)


def _encode_block(version: int, payload: bytes) -> bytes:
    frame = _BLOCK_HEADER.pack(MAGIC, version, len(payload), _digest(payload))
    return (frame + payload).ljust(BLOCK, b"\0")


def _decode_block(block: bytes) -> _Block | None:
    magic, version, length, digest = _BLOCK_HEADER.unpack_from(block)
    payload = block[_BLOCK_HEADER.size : _BLOCK_HEADER.size + length]
    valid = version in _FORMATS and (magic, digest) == (MAGIC, _digest(payload))
    return _Block(version, payload) if valid else None


def _digest(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()


@lru_cache(maxsize=32)
def _decode_register(block: bytes) -> _Copy | None:
    """Return the `Register` in a block, or None. Results are cached, since few blocks change."""
    found = _decode_block(block)
    if found is None or not found.payload:
        return None
    return _Copy(found.version, CODEC.decode_as(Register, found.payload))


def _flag_digest(raw_slot: bytes) -> bytes:
    return _digest(raw_slot[_TAKEN_FLAG_AT : _TAKEN_FLAG_AT + BLOCK])[:_FLAG_DIGEST_BYTES]


def _is_empty(raw_slot: bytes) -> bool:
    return raw_slot[_REGISTER_COPIES_AT[0] :] == 2 * _ZERO_BLOCK


def _slot_offset(slot: int) -> int:
    return SLOTS_OFFSET_BYTES + slot * SLOT_BYTES


def _slots_extent(first: int) -> Extent:
    return _slot_offset(first), _SLOTS_PER_READ * SLOT_BYTES


def _snapshot_offset(slot: int, area: int) -> int:
    return MIB + (2 * slot + area) * SNAPSHOT_BYTES


class QuorumDisk:
    kind = "disk"
    block_bytes = BLOCK
    refuses_late_writes = False

    def __init__(self, path: str, may_reuse_slots: Callable[[], bool] = lambda: False) -> None:
        self.location = path
        self.slots: dict[NodeId, int] = {}
        self.slots_taken = 0
        self._may_reuse_slots = may_reuse_slots
        self._header = _Header(NodeId(""), {})  # as last read
        # This stays open, because udev probes a block device each time it is closed after writing.
        self._writer: DeviceWriter | None = None
        self._opened_inode: tuple[int, int] | None = None

    def close(self) -> None:
        writer, self._writer = self._writer, None
        if writer is not None:
            writer.close()

    def read(self) -> WitnessContents:
        slots = map(_slots_extent, range(0, min(self.slots_taken + 1, SLOTS), _SLOTS_PER_READ))
        with DeviceReader(self.location, [(0, BLOCK), *slots]) as device:
            status = os.stat(self.location)
            if self._opened_inode != (status.st_dev, status.st_ino):
                self.close()
                self._opened_inode = status.st_dev, status.st_ino
            header = self._read_header(device)
            taken = list(self._taken_slots(device))
        # A slot that this node has won but not written may now be listed as reusable.
        if header != self._header or len(taken) < self.slots_taken:
            self.slots = {}
        self._header, self.slots_taken = header, len(taken)
        copies = {n: copy for n, raw in enumerate(taken) if (copy := self._newest_copy(n, raw))}
        registers = {}
        # A node whose first write failed may own two slots. Use the one that it took later.
        for slot in sorted(copies, key=lambda slot: (copies[slot].version, slot)):
            register = copies[slot].register
            self.slots[register.record.node] = slot
            registers[register.record.node] = register
        return WitnessContents(header.id, registers)

    def count_free_slots(self) -> int:
        """Count the slots that a new node could get, including empty ones that can be reused."""
        with DeviceReader(self.location) as device:
            listed = self._read_header(device).reusable
            return SLOTS - sum(
                not _is_empty(raw) or (bool(listed) and listed.get(slot) != _flag_digest(raw))
                for slot, raw in enumerate(self._taken_slots(device))
            )

    def _read_header(self, device: DeviceReader) -> _Header:
        path = self.location
        block = device.read(0, BLOCK) if device.size_bytes >= BLOCK else _ZERO_BLOCK
        magic, version, _, _ = _BLOCK_HEADER.unpack_from(block)
        if magic != MAGIC:
            raise WitnessError(f"{path} is not a quorum disk; see mdcadm --init-quorum-disk")
        if version not in _FORMATS:
            raise WitnessError(f"{path} has quorum disk format {version}; upgrade mdcluster")
        found = _decode_block(block)
        payload = found.payload if found else b""
        uuid, entries = payload[:_UUID_BYTES], payload[_UUID_BYTES:]
        if len(uuid) != _UUID_BYTES or len(entries) % _REUSABLE_SLOT.size:
            raise self._damage_error("the header")
        header = _Header(NodeId(str(UUID(bytes=uuid))), dict(_REUSABLE_SLOT.iter_unpack(entries)))
        if header.version != version or any(slot >= SLOTS for slot in header.reusable):
            raise self._damage_error("the header")
        if device.size_bytes < SIZE_BYTES:
            raise WitnessError(f"{path} is truncated; a quorum disk needs {SIZE_BYTES // MIB} MiB")
        return header

    @staticmethod
    def _taken_slots(device: DeviceReader) -> Iterator[bytes]:
        """Yield the bytes of each claimed slot of the quorum disk, up to the first free slot."""
        for first in range(0, SLOTS, _SLOTS_PER_READ):
            raw = device.read(*_slots_extent(first))
            for at in range(0, len(raw), SLOT_BYTES):
                if raw[at + _TAKEN_FLAG_AT : at + SLOT_BYTES] == 3 * _ZERO_BLOCK:
                    return
                yield raw[at : at + SLOT_BYTES]

    def _newest_copy(self, slot: int, raw: bytes) -> _Copy | None:
        blocks = [raw[at : at + BLOCK] for at in _REGISTER_COPIES_AT]
        copies = list(filter(None, map(_decode_register, blocks)))
        if not copies and blocks[1] == _ZERO_BLOCK:
            return None  # The node that claimed this slot has never completed a write.
        nodes = {copy.register.record.node for copy in copies}
        if len(nodes) != 1 or self._has_late_write(slot, raw, copies):
            raise self._damage_error(f"slot {slot}")
        # A failed write of the first copy may land after its retry, which has the same serial.
        return max(reversed(copies), key=lambda copy: copy.register.serial)

    def _has_late_write(self, slot: int, raw: bytes, copies: list[_Copy]) -> bool:
        """Return whether a reused slot's first winner may have overwritten its second winner."""
        listed = self._header.reusable.get(slot)
        is_reused = listed is not None and listed != _flag_digest(raw)
        return is_reused and any(copy.version == _FIRST_FORMAT for copy in copies)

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
        block = _encode_block(self._header.version, CODEC.encode(register))
        for at in _REGISTER_COPIES_AT:
            self._write(_slot_offset(slot) + at, block)

    def _take_slot(self) -> int:
        """Claim a slot on the quorum disk. A slot that has had a register is never given out again,
        because a node that is unaware of its removal may still write to it."""
        fresh = dict.fromkeys(range(self.slots_taken, SLOTS), _flag_digest(bytes(SLOT_BYTES)))
        with DeviceReader(self.location) as device:
            slot = self._first_won(device, fresh)
            if slot is None and self._may_reuse_slots():
                self._list_empty_slots(device)
            if slot is None:
                slot = self._first_won(device, self._header.reusable)
        if slot is not None:
            return slot
        cure = "with all nodes up, run mdcadm --init-quorum-disk --force on it"
        if not self._may_reuse_slots():
            cure = f"finish the upgrade of all nodes, or, {cure}"
        raise WitnessError(f"{self.location}: all {SLOTS} slots are used; {cure}")

    def _list_empty_slots(self, device: DeviceReader) -> None:
        """Make the empty slots of a full disk reusable, unless a node has already done so."""
        slots = enumerate(self._taken_slots(device))
        empty = {slot: _flag_digest(raw) for slot, raw in slots if _is_empty(raw)}
        # The header is read after the slots, so that no listed flag stems from a reuse.
        header = self._read_header(device)
        if header.id != self._header.id:
            raise WitnessError(f"{self.location} has just become another witness")
        if empty and not header.reusable:
            header = _Header(header.id, empty)
            self._write(0, header.encode())
        self._header = header

    def _first_won(self, device: DeviceReader, free_flags: Mapping[int, bytes]) -> int | None:
        """Compete for these slots in turn. A slot is free while its flag has the given digest."""
        bid = _encode_block(self._header.version, uuid4().bytes)
        for slot, free_flag in free_flags.items():
            if self._wins(device, _slot_offset(slot), free_flag, bid):
                return slot
        return None

    def _wins(self, device: DeviceReader, at: int, free_flag: bytes, bid: bytes) -> bool:
        """Compete for the slot at this offset. Of nodes that race for it, at most one wins.

        This is the splitter of Lamport's "A Fast Mutual Exclusion Algorithm" (1987). A rival whose
        claim lands after the flag makes both nodes lose, and wastes the slot. So a node claims only
        a slot that nobody is claiming, and lets the claims of rivals who saw the same land before
        it sets the flag. Only the waste depends on these waits, not the safety.
        """
        claim_at, flag_at = at + _CLAIM_ID_AT, at + _TAKEN_FLAG_AT
        awaited, give_up_s = _ZERO_BLOCK, 0.0
        while True:
            began_s = time.monotonic()
            claim = device.read(claim_at, BLOCK)
            raw = device.read(at, SLOT_BYTES)
            if _flag_digest(raw) != free_flag or not _is_empty(raw):
                return False
            if claim == bid:
                self._write(flag_at, bid)
                raw = device.read(at, SLOT_BYTES)
                return raw.startswith(bid) and _is_empty(raw)
            rival = _decode_block(claim)
            if claim != awaited and rival and rival.version == self._header.version:
                awaited, give_up_s = claim, began_s + _ABANDONED_CLAIM_S
            if began_s >= give_up_s:
                self._write(claim_at, bid)
            # A rival on the same disk needs about as long from its read to its claim.
            time.sleep(max(_CLAIM_PAUSE_MIN_S, 2 * (time.monotonic() - began_s)))

    def renew(self) -> None:
        self._write(0, self._header._replace(id=NodeId(str(uuid4()))).encode())

    def _write(self, offset_bytes: int, data: bytes) -> None:
        if self._writer is None:
            self._writer = DeviceWriter(self.location, lambda: None)
        try:
            self._writer.write(offset_bytes, data)
        except BaseException:
            self.close()
            raise
