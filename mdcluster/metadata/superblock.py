"""Encoding and decoding of the md superblock, version 1.2, as stock mdadm and Linux use it.

`struct mdp_superblock_1` is little-endian and starts 4 KiB into the device. It has 256 bytes, plus
two for each entry of `dev_roles`. The references are Linux's include/uapi/linux/raid/md_p.h and
drivers/md/md.c (`super_1_load`, `super_1_sync`, `calc_sb_1_csum`), and mdadm's super1.c.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass, replace
from typing import Final
from uuid import UUID

from mdcluster.metadata.errors import (
    BadChecksumError,
    DeviceLocation,
    MisplacedError,
    NoSuperblockError,
    TooLargeError,
    TooSmallError,
    UnsupportedError,
)

SECTOR: Final = 512
BLOCK: Final = 4096
SUPER_OFFSET_BYTES: Final = 4096
SUPER_OFFSET_SECTORS: Final = SUPER_OFFSET_BYTES // SECTOR
SUPER_BYTES: Final = 4096
FIXED_FIELDS_BYTES: Final = 256
MAGIC: Final = 0xA92B4EFC
MAX_DEVS: Final = (SUPER_BYTES - FIXED_FIELDS_BYTES) // 2
MAX_SECTOR: Final = (1 << 64) - 1  # the `resync_offset` of an array that is in sync
NAME_BYTES: Final = 32

ROLE_SPARE: Final = 0xFFFF
ROLE_FAULTY: Final = 0xFFFE
ROLE_JOURNAL: Final = 0xFFFD
ROLE_MAX: Final = 0xFF00

FEATURE_BITMAP: Final = 1
FEATURE_RECOVERY: Final = 2
FEATURE_RESHAPE: Final = 4
FEATURE_BAD_BLOCKS: Final = 8
FEATURE_REPLACEMENT: Final = 16
FEATURE_NEW_OFFSET: Final = 64
FEATURE_PPL: Final = 1024
FEATURE_MULTIPLE_PPLS: Final = 2048
FEATURE_RAID0_LAYOUT: Final = 4096
GUARD_BIT: Final = 1 << 31
"""The feature bit of a cluster-owned array. md and mdadm refuse to assemble such an array, but
`mdadm --examine` still works."""

WRITE_MOSTLY: Final = 1
FAIL_FAST: Final = 2

# The fields of `struct mdp_superblock_1` in on-disk order, each with its `struct` format.
_FIELDS: Final = (
    ("magic", "I"),
    ("major_version", "I"),
    ("feature_map", "I"),
    ("pad0", "I"),
    ("set_uuid", "16s"),
    ("set_name", "32s"),
    ("ctime", "Q"),
    ("level", "i"),
    ("layout", "I"),
    ("size_sectors", "Q"),
    ("chunksize_sectors", "I"),
    ("raid_disks", "I"),
    ("bitmap_offset", "i"),
    ("new_level", "i"),
    ("reshape_position_sectors", "Q"),
    ("delta_disks", "i"),
    ("new_layout", "I"),
    ("new_chunk_sectors", "I"),
    ("new_offset_sectors", "i"),
    ("data_offset_sectors", "Q"),
    ("data_size_sectors", "Q"),
    ("super_offset_sectors", "Q"),
    ("recovery_offset_sectors", "Q"),
    ("dev_number", "I"),
    ("cnt_corrected_read", "I"),
    ("device_uuid", "16s"),
    ("devflags", "B"),
    ("bblog_shift", "B"),
    ("bblog_size_sectors", "H"),
    ("bblog_offset_sectors", "i"),
    ("utime", "Q"),
    ("events", "Q"),
    ("resync_offset_sectors", "Q"),
    ("sb_csum", "I"),
    ("max_dev", "I"),
    ("pad3", "32s"),
)
_FIELD_NAMES: Final = tuple(name for name, _ in _FIELDS)
_FIXED_FIELDS: Final = struct.Struct("<" + "".join(kind for _, kind in _FIELDS))
_CHECKSUM_AT: Final = 216
_MAX_DEV_AT: Final = 220


@dataclass(frozen=True, slots=True)
class Superblock:
    """One member's md superblock. The fields have md's names, with units appended.

    `recovery_offset_sectors` is valid only with `FEATURE_RECOVERY`, and holds the journal tail on a
    journal device. `resync_offset_sectors` is `MAX_SECTOR` if the array is in sync. `bitmap_offset`
    counts sectors from the superblock; with a PPL, its two halves hold the PPL's offset and size.
    `ctime` and `utime` hold seconds in their low 40 bits and microseconds in their high 24 bits.
    """

    set_uuid: UUID
    set_name: str
    ctime: int
    level: int
    layout: int
    size_sectors: int
    chunksize_sectors: int
    raid_disks: int
    data_offset_sectors: int
    data_size_sectors: int
    dev_number: int
    device_uuid: UUID
    utime: int
    events: int
    resync_offset_sectors: int
    dev_roles: tuple[int, ...]
    feature_map: int = 0
    super_offset_sectors: int = SUPER_OFFSET_SECTORS
    recovery_offset_sectors: int = 0
    bitmap_offset: int = 0
    devflags: int = 0
    cnt_corrected_read: int = 0
    bblog_shift: int = 0
    bblog_size_sectors: int = 0
    bblog_offset_sectors: int = 0
    new_level: int = 0
    reshape_position_sectors: int = 0
    delta_disks: int = 0
    new_layout: int = 0
    new_chunk_sectors: int = 0
    new_offset_sectors: int = 0
    pad0: int = 0
    pad3: bytes = bytes(32)

    @property
    def role(self) -> int:
        """This member's role. As in md, a device number beyond `dev_roles` means a spare."""
        if self.dev_number < len(self.dev_roles):
            return self.dev_roles[self.dev_number]
        return ROLE_SPARE

    @property
    def has_guard_bit(self) -> bool:
        return bool(self.feature_map & GUARD_BIT)

    @property
    def in_sync(self) -> bool:
        return self.resync_offset_sectors == MAX_SECTOR

    @property
    def unclean(self) -> bool:
        """Whether a plain md array is being written to, or was when its host crashed.
        md stores a resync offset of 0 while writes are active (md.c, `super_1_sync`)."""
        return not self.has_guard_bit and self.resync_offset_sectors == 0

    @property
    def block_bytes(self) -> int:
        """The array's logical block size (stored since Linux 6.19), or 0 to use the members'."""
        return int.from_bytes(self.pad3[:4], "little")

    @property
    def term(self) -> int:
        """The term of the commit version in `events`. It means nothing in a plain md array."""
        return self.events >> 32

    @property
    def seq(self) -> int:
        return self.events & 0xFFFFFFFF

    @property
    def checksum(self) -> int:
        return stored_checksum(encode(self))

    def with_guard_bit(self, guarded: bool) -> Superblock:
        rest = self.feature_map & ~GUARD_BIT
        return replace(self, feature_map=rest | GUARD_BIT if guarded else rest)

    def with_recovery(self, offset_sectors: int) -> Superblock:
        features = self.feature_map | FEATURE_RECOVERY
        return replace(self, feature_map=features, recovery_offset_sectors=offset_sectors)


def md_uuid(value: UUID) -> str:
    text = value.hex
    return ":".join(text[at : at + 8] for at in range(0, 32, 8))


def checksum(raw: bytes) -> int:
    """Compute a superblock's checksum as `calc_sb_1_csum` in Linux's md.c does.

    `raw` must hold the whole superblock, including `dev_roles`. `sb_csum` is treated as zero.
    """
    roles = int.from_bytes(raw[_MAX_DEV_AT : _MAX_DEV_AT + 4], "little")
    size = FIXED_FIELDS_BYTES + 2 * roles
    words = struct.unpack_from(f"<{size // 4}I", raw)
    total: int = sum(words) - words[_CHECKSUM_AT // 4]
    if size % 4:
        total += int.from_bytes(raw[size - 2 : size], "little")
    return ((total & 0xFFFFFFFF) + (total >> 32)) & 0xFFFFFFFF


def stored_checksum(raw: bytes) -> int:
    return int.from_bytes(raw[_CHECKSUM_AT:_MAX_DEV_AT], "little")


def decode(raw: bytes, location: DeviceLocation, *, verify_checksum: bool = True) -> Superblock:
    """Decode the 4096 bytes of a superblock. `location` is for error messages.

    Without `verify_checksum`, the result is only fit for display. Raise `NoSuperblockError`,
    `UnsupportedError`, `TooSmallError`, `BadChecksumError` or `MisplacedError` (wrong sector).
    """
    if len(raw) < SUPER_BYTES:
        raise TooSmallError(
            location,
            f"{len(raw)} bytes are too few for a superblock",
            f"{SUPER_BYTES} bytes are needed",
        )
    magic, major = struct.unpack_from("<II", raw)
    if magic != MAGIC:
        raise NoSuperblockError(
            location,
            f"no md superblock (magic {magic:08x}, expected {MAGIC:08x})",
            "check that this is the whole member and not a partition of it or the array itself",
        )
    if major != 1:
        raise UnsupportedError(
            location, f"md superblock of version {major}", "only 1.2 is supported"
        )
    max_dev = int.from_bytes(raw[_MAX_DEV_AT : _MAX_DEV_AT + 4], "little")
    if max_dev > MAX_DEVS:
        raise UnsupportedError(
            location, f"superblock claims {max_dev} device roles", f"at most {MAX_DEVS} fit 4 KiB"
        )
    stored, computed = stored_checksum(raw), checksum(raw)
    if verify_checksum and stored != computed:
        raise BadChecksumError(
            location,
            f"superblock checksum is {stored:x}, expected {computed:x}",
            "a write was torn, or the block was damaged; compare it with the other members",
        )
    return _validated(_unpack(raw, max_dev), location)


def _unpack(raw: bytes, max_dev: int) -> Superblock:
    fields = dict(zip(_FIELD_NAMES, _FIXED_FIELDS.unpack_from(raw), strict=True))
    for name in ("magic", "major_version", "sb_csum", "max_dev"):
        del fields[name]
    fields["set_uuid"] = UUID(bytes=fields["set_uuid"])
    fields["device_uuid"] = UUID(bytes=fields["device_uuid"])
    fields["set_name"] = fields["set_name"].split(b"\0")[0].decode("utf-8", "surrogateescape")
    return Superblock(
        **fields, dev_roles=struct.unpack_from(f"<{max_dev}H", raw, FIXED_FIELDS_BYTES)
    )


def _validated(superblock: Superblock, location: DeviceLocation) -> Superblock:
    """Check `super_offset`, as md does when it loads a superblock, and `raid_disks`."""
    at_sectors = superblock.super_offset_sectors
    if at_sectors != SUPER_OFFSET_SECTORS:
        raise MisplacedError(
            location,
            f"superblock gives its location as sector {at_sectors}, not {SUPER_OFFSET_SECTORS}",
            "it was copied from elsewhere, or is version 1.0 or 1.1; only 1.2 is supported",
        )
    if superblock.raid_disks > MAX_DEVS:
        raise UnsupportedError(
            location, f"{superblock.raid_disks} raid disks", f"md has at most {MAX_DEVS}"
        )
    return superblock


def encode(superblock: Superblock) -> bytes:
    """Return the 4096 bytes, with checksum. Raise `TooLargeError` if a value does not fit."""
    values = {name: getattr(superblock, name, 0) for name in _FIELD_NAMES}
    name = superblock.set_name.encode("utf-8", "surrogateescape")
    roles = superblock.dev_roles
    if len(name) > NAME_BYTES:
        raise TooLargeError(
            DeviceLocation("superblock"),
            f"array name {superblock.set_name!r}",
            "at most 32 bytes fit",
        )
    if len(roles) > MAX_DEVS:
        raise TooLargeError(
            DeviceLocation("superblock"), f"{len(roles)} device roles", f"at most {MAX_DEVS} fit"
        )
    values |= {
        "magic": MAGIC,
        "major_version": 1,
        "set_uuid": superblock.set_uuid.bytes,
        "device_uuid": superblock.device_uuid.bytes,
        "set_name": name,
        "max_dev": len(roles),
    }
    try:
        head = _FIXED_FIELDS.pack(*values.values())
        table = struct.pack(f"<{len(roles)}H", *roles)
    except struct.error as exc:
        raise TooLargeError(DeviceLocation("superblock"), f"field out of range: {exc}") from exc
    raw = bytearray(head + table).ljust(SUPER_BYTES, b"\0")
    raw[_CHECKSUM_AT:_MAX_DEV_AT] = checksum(bytes(raw)).to_bytes(4, "little")
    return bytes(raw)
