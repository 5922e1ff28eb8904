"""Self-describing test blocks, which record their owner, block number, version and checksum.

Only a block's owner writes it, so its versions are ordered. A test tracks the newest version that
was issued, and the newest that was acknowledged. A read on any node must return:

* a version no older than the one acknowledged when the read began ("old after new" otherwise),
* a version no newer than the one issued when the read returned,
* the right checksum, block number and owner ("garbage" if the checksum is wrong).

This module imports only the standard library, because the VM tests run it in their guests.
"""

import random
import struct
import zlib
from dataclasses import dataclass

BLOCK_BYTES = 4096
_RECORD = struct.Struct("<8sIIQI")
_MAGIC = b"mdc-test"
NOISE_PREFIX = b"mdc-nois"
"""The prefix of unwritten blocks in images that were filled with noise to make them differ."""
_FILL = b"abcdefghijklmnopqrstuvwxyz 0123456789 "


class ContentError(AssertionError):
    """A block has content that the rules of this module forbid."""


def encode_block(owner: int, number: int, version: int) -> bytes:
    """Return a 4 KiB block. The filler shifts with the version, so a torn write is detected."""
    fill = (_FILL[version % 26 :] * (BLOCK_BYTES // 12 + 1))[: BLOCK_BYTES - _RECORD.size]
    head = _RECORD.pack(_MAGIC, owner, number, version, 0)
    crc = zlib.crc32(fill, zlib.crc32(head))
    return _RECORD.pack(_MAGIC, owner, number, version, crc) + fill


def decode_block(data: bytes | memoryview, owner: int, number: int) -> int:
    """Return the block's version, or 0 if it was never written. Raise ContentError if invalid."""
    raw = bytes(data)
    if not any(raw) or raw.startswith(NOISE_PREFIX):
        return 0
    magic, owner_found, number_found, version, _ = _RECORD.unpack_from(raw)
    if magic != _MAGIC or raw != encode_block(owner_found, number_found, version):
        raise ContentError(f"block {number}: garbage, it begins with {raw[:32].hex()}")
    if (owner_found, number_found) != (owner, number):
        raise ContentError(
            f"block {number} of writer {owner} holds block {number_found} of {owner_found}"
        )
    return int(version)


@dataclass(slots=True)
class Block:
    """One block's number and owner, with its newest issued and acknowledged versions."""

    number: int
    owner: int
    issued: int = 0
    acknowledged: int = 0

    def check(self, data: bytes | memoryview, min_version: int, where: str) -> None:
        """Raise ContentError unless `data` holds a version between `min_version` and `issued`."""
        version = decode_block(data, self.owner, self.number)
        if version < min_version:
            raise ContentError(
                f"{where}: block {self.number}: version {version} after {min_version} had been"
                f" acknowledged (issued: {self.issued}): old after new"
            )
        if version > self.issued:
            raise ContentError(f"{where}: block {self.number}: {version} was never issued")


def is_torn(data: bytes | memoryview) -> bool:
    """Whether `data` is neither an intact block nor an unwritten block."""
    raw = bytes(data)
    _, owner, number, version, _ = _RECORD.unpack_from(raw)
    return (
        any(raw)
        and not raw.startswith(NOISE_PREFIX)
        and raw != encode_block(owner, number, version)
    )


def scattered_blocks(count: int, device_blocks: int, owners: int, seed: int = 0) -> list[Block]:
    """Return adjacent pairs of blocks at random places, assigned to the owners in turn."""
    rng = random.Random(seed)
    places = rng.sample(range(device_blocks // 2), count // 2)
    numbers = sorted(number for place in places for number in (2 * place, 2 * place + 1))
    return [Block(number, index % owners) for index, number in enumerate(numbers)]
