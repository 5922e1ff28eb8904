"""The nonce block, which identifies a device on every host before it has a superblock.

The block is the 4 KiB right before the cluster area. It holds a magic number, a version, the array
and device UUIDs, the nonce, and a SHA-256 of these fields truncated to 16 bytes.

Half of the nonce is random. The other half is a digest of all bytes before the block, so using the
device for anything else invalidates the nonce.
"""

import secrets
import struct
from dataclasses import dataclass
from typing import Final
from uuid import UUID

from mdcluster.metadata.cluster_area import digest
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.errors import DeviceError
from mdcluster.metadata.layout import AREA_OFFSET_BYTES
from mdcluster.metadata.superblock import BLOCK, Superblock

NONCE_OFFSET_BYTES: Final = AREA_OFFSET_BYTES - BLOCK
NONCE_READ: Final = NONCE_OFFSET_BYTES, BLOCK
NONCE_BYTES: Final = 16
_RANDOM_BYTES: Final = 8
_MAGIC: Final = b"MDCLNONC"
_VERSION: Final = 1
_NONCE_FORMAT: Final = struct.Struct("<8sI4x16s16s16s")


@dataclass(frozen=True, slots=True)
class Nonce:
    """A mark that reserves a disk for an array. `value` is new each time the mark is written."""

    array: UUID
    device: UUID
    value: bytes

    def matches(self, before: bytes) -> bool:
        """Whether the disk's start, given in `before`, is unchanged since the nonce was written."""
        return self.value[_RANDOM_BYTES:] == _digest_of(before)


def new_nonce_value(before: bytes) -> bytes:
    """Return a new nonce value. `before` holds the first `NONCE_OFFSET_BYTES` of the device."""
    return secrets.token_bytes(_RANDOM_BYTES) + _digest_of(before)


def _digest_of(before: bytes) -> bytes:
    return digest(before)[: NONCE_BYTES - _RANDOM_BYTES]


def why_plain_member_unusable(nonce: Nonce | None, used_since: bool) -> str | None:
    """Return why the cluster must not use a plain md member, or None if it is being adopted."""
    if nonce is None:
        return (
            "it has the superblock of a plain md array: it was released, or restored from an old "
            "copy"
        )
    if not used_since:
        return None
    return (
        "mdadm has written to it since the cluster claimed it, so it is left untouched "
        "(docs/guide/INSTALL.md, Members and auto-assembly)"
    )


def encode_nonce(nonce: Nonce) -> bytes:
    head = _NONCE_FORMAT.pack(_MAGIC, _VERSION, nonce.array.bytes, nonce.device.bytes, nonce.value)
    return (head + digest(head)).ljust(BLOCK, b"\0")


def read_nonce(device: DeviceReader, superblock: Superblock | None) -> Nonce | None:
    """Return the nonce or None. A read error raises DeviceError, except on a cluster member."""
    if device.size_bytes < NONCE_OFFSET_BYTES + BLOCK:
        return None
    try:
        return decode_nonce(device.read(*NONCE_READ))
    except DeviceError:
        if superblock is None or not superblock.has_guard_bit:
            raise
        return None


def changed_since_nonce(device: DeviceReader, nonce: Nonce | None) -> bool:
    """Whether the bytes before the nonce have changed since it was written, or are unreadable."""
    if nonce is None:
        return False
    try:
        return not nonce.matches(device.read(0, NONCE_OFFSET_BYTES))
    except DeviceError:
        return True


def nonce_is_damaged(raw: bytes) -> bool:
    return raw[: len(_MAGIC)] == _MAGIC and decode_nonce(raw) is None


def decode_nonce(raw: bytes) -> Nonce | None:
    head, seal = raw[: _NONCE_FORMAT.size], raw[_NONCE_FORMAT.size : _NONCE_FORMAT.size + 16]
    if len(raw) < BLOCK or raw[:8] != _MAGIC or seal != digest(head):
        return None
    _magic, version, array, device, value = _NONCE_FORMAT.unpack(head)
    if version != _VERSION:
        return None
    return Nonce(UUID(bytes=array), UUID(bytes=device), value)
