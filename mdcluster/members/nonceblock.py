"""The block by which a device is recognised on every host before it has a superblock.

4 KiB, right before the cluster area, where neither a superblock nor anything of the area
stands: magic, version, array, device, nonce, and a SHA-256 over these cut to 16 bytes.

Half of the nonce is drawn, half is a digest of all that stands before the block: whoever uses the
device for something else changes that, and the nonce proves it no more.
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
NONCE_BYTES: Final = 16
_DRAWN_BYTES: Final = 8
_MAGIC: Final = b"MDCLNONC"
_VERSION: Final = 1
_BLOCK: Final = struct.Struct("<8sI4x16s16s16s")


@dataclass(frozen=True, slots=True)
class Nonce:
    """Which device, of which array to be, this is; `value` was made for one attempt."""

    array: UUID
    device: UUID
    value: bytes

    def is_of(self, before: bytes) -> bool:
        """Whether what stands before the block is what stood there when it was written."""
        return self.value[_DRAWN_BYTES:] == _digest_of(before)


def new_value(before: bytes) -> bytes:
    """For one attempt to take a device; before: its first NONCE_OFFSET_BYTES."""
    return secrets.token_bytes(_DRAWN_BYTES) + _digest_of(before)


def _digest_of(before: bytes) -> bytes:
    return digest(before)[: NONCE_BYTES - _DRAWN_BYTES]


def plain_problem(nonce: Nonce | None, used_since: bool) -> str:
    """Why a device with a plain superblock is no member of the cluster ('' if it is just being
    taken in). nonce: that of this very claim. used_since: what stands before it has changed."""
    if nonce is None:
        return (
            "it has the superblock of a plain md array: it was released, or restored from an old "
            "copy"
        )
    if not used_since:
        return ""
    return (
        "mdadm has written to it since the cluster claimed it, so it is left untouched "
        "(docs/guide/INSTALL.md, Members and auto-assembly)"
    )


def encode_nonce(nonce: Nonce) -> bytes:
    """The 4096 bytes of the block."""
    head = _BLOCK.pack(_MAGIC, _VERSION, nonce.array.bytes, nonce.device.bytes, nonce.value)
    return (head + digest(head)).ljust(BLOCK, b"\0")


def read_nonce(device: DeviceReader, superblock: Superblock | None) -> Nonce | None:
    """The nonce on a device. A bad sector there costs the cluster no member that has a superblock
    of its own; of any other device it is an error (DeviceError)."""
    if device.size_bytes < NONCE_OFFSET_BYTES + BLOCK:
        return None
    try:
        return decode_nonce(device.read(NONCE_OFFSET_BYTES, BLOCK))
    except DeviceError:
        if superblock is None or not superblock.guarded:
            raise
        return None


def was_used_since(device: DeviceReader, nonce: Nonce | None) -> bool:
    """Whether what stands before the nonce has changed since that was written, or may have."""
    if nonce is None:
        return False
    try:
        return not nonce.is_of(device.read(0, NONCE_OFFSET_BYTES))
    except DeviceError:
        return True


def nonce_is_damaged(raw: bytes) -> bool:
    """Whether a nonce was written in a block that :func:`decode_nonce` reads none from."""
    return raw[: len(_MAGIC)] == _MAGIC and decode_nonce(raw) is None


def decode_nonce(raw: bytes) -> Nonce | None:
    """The nonce in a block, None if there is none (whatever else stands there)."""
    head, seal = raw[: _BLOCK.size], raw[_BLOCK.size : _BLOCK.size + 16]
    if len(raw) < BLOCK or raw[:8] != _MAGIC or seal != digest(head):
        return None
    _magic, version, array, device, value = _BLOCK.unpack(head)
    if version != _VERSION:
        return None
    return Nonce(UUID(bytes=array), UUID(bytes=device), value)
