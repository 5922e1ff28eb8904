"""Detection of other software's data on a disk, by libblkid and some extra magic numbers.

The library is called directly because blkid(8) and wipefs(8) report a failed probe as an empty
disk. All calls block.
"""

from typing import Final, NamedTuple
from uuid import UUID

from mdcluster.host import blkid, helper
from mdcluster.metadata.device import DeviceReader

LIBRARY = "libblkid.so.1"
_TAIL_BYTES: Final = 1 << 20

_WITNESS_DISK_MAGIC: Final = b"MDCLQDSK"
_WITNESS_ID_SLICE: Final = slice(48, 64)  # a witness disk's UUID (docs/internals/FORMAT.md)

_DESCRIPTIONS: Final = {
    "LVM2_member": "an LVM physical volume",
    "crypto_LUKS": "a LUKS volume",
    "VMFS_volume_member": "a VMFS volume",
    "drbd": "DRBD metadata",
    "isw_raid_member": "IMSM RAID metadata",
    "ddf_raid_member": "DDF RAID metadata",
    "ceph_bluestore": "a Ceph OSD",
    "oracleasm": "an Oracle ASM disk",
    "bcache": "a bcache or bcachefs device",
    "ocfs2": "an ocfs2 file system",
    "swap": "swap space",
    **dict.fromkeys(("ext2", "ext3", "ext4"), "an ext2fs file system"),  # mdadm's wording
}
_MAGICS: Final = (
    # libblkid does not know these two formats.
    ("an SBD header", 0, b"SBD_SBD_"),
    ("an mdcluster quorum disk", 0, _WITNESS_DISK_MAGIC),
    # libblkid ignores the following formats if they are damaged, although they may be repairable.
    ("an xfs file system", 0, b"XFSB"),
    ("an LVM physical volume", 512, b"LABELONE"),
    ("a partition table (GPT)", 512, b"EFI PART"),
    ("an ext2fs file system", 1080, b"\x53\xef"),
    ("swap space", 4086, b"SWAPSPACE2"),
    ("a bcache or bcachefs device", 4120, b"\xc6\x85\x73\xf6"),
    ("a ZFS device", 16404, b"\0\0\0\x07version"),
    ("a jfs file system", 32768, b"JFS1"),
    *(("an ocfs2 file system", at, b"OCFSV2") for at in (1024, 2048, 4096, 8192)),
    ("a gfs2 file system", 65536, b"\x01\x16\x19\x70"),
    ("a partition table or boot sector", 510, b"\x55\xaa"),
)
_MAGIC_SEARCH_BYTES: Final = 68 * 1024


class Signature(NamedTuple):
    kind: str  # libblkid's name for the format, such as "xfs" or "gpt"
    description: str
    offset_bytes: int
    length_bytes: int
    is_partition_table: bool


def tail_signature_offset(device: DeviceReader) -> int | None:
    """Return the offset of the first signature in the disk's last MiB, such as a backup GPT."""
    try:
        offsets = [one.offset_bytes for one in find_signatures(device.path)]
    except OSError:
        return None
    start_bytes = max(device.size_bytes - _TAIL_BYTES, _TAIL_BYTES)
    return min((at for at in offsets if at >= start_bytes), default=None)


def describe_contents(device: DeviceReader) -> str:
    """Describe the data on the disk. Return '' only if the probe succeeded and found nothing."""
    head = device.read(0, min(device.size_bytes, _MAGIC_SEARCH_BYTES))
    own = next((what for what, at, magic in _MAGICS if head.startswith(magic, at)), "")
    try:
        found = probe(device.path)
        if "gpt" in found:
            found.pop("PMBR", None)  # The protective MBR is part of the GPT.
        return " and ".join(found.values()) or own
    except OSError as error:
        return own or f"unknown data (the signature check failed: {error.strerror or error})"


def witness_id(device: DeviceReader) -> str:
    """Return the ID of a disk that serves as a witness, or '' for any other device."""
    head = (
        device.read(0, _WITNESS_ID_SLICE.stop)
        if device.size_bytes >= _WITNESS_ID_SLICE.stop
        else b""
    )
    return str(UUID(bytes=head[_WITNESS_ID_SLICE])) if head.startswith(_WITNESS_DISK_MAGIC) else ""


def probe(path: str) -> dict[str, str]:
    """Map the libblkid type of each signature found to a description, or raise OSError."""
    return {one.kind: one.description for one in find_signatures(path)}


def find_signatures(path: str) -> list[Signature]:
    """Return all signatures on the disk, including backup copies, or raise OSError."""
    found = []
    for kind, usage, is_table, offset_bytes, length_bytes in helper.call(
        blkid.probe_disk, str(path), LIBRARY
    ):
        noun = "a file system" if usage == "filesystem" else "a signature"
        words = _DESCRIPTIONS.get(kind, f"{noun} of type {kind}")
        words = f"a partition table ({kind})" if is_table else words
        found.append(Signature(kind, words, offset_bytes, length_bytes, is_table))
    return found
