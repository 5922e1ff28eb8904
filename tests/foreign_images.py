"""Image files with the metadata of other software, complete enough for libblkid and mdadm."""

import struct
import zlib
from dataclasses import replace

from mdcluster.metadata import superblock as sb
from tests import plain_images

SIZE = 64 << 20


def image(path, *patches):
    """Create an image and write each (offset, bytes) patch. Negative offsets count from the end."""
    with open(path, "wb") as file:
        file.truncate(SIZE)
    for offset, data in patches:
        plain_images.patch(str(path), offset % SIZE, data)
    return str(path)


def md_090(path):
    words = [0] * 1024
    words[:11] = sb.MAGIC, 0, 90, 0, 0, 0x90909090, plain_images.CTIME_S, 1, 65472, 2, 2
    words[992 + 4] = 6  # this disk is active and in sync
    words[38] = sum(divmod(sum(words), 1 << 32))
    return image(path, (-65536, struct.pack("<1024I", *words)))


def md_10(path, like, name="old:one"):
    at = SIZE // 512 - 16
    made = replace(like, super_offset_sectors=at, data_offset_sectors=0, set_name=name)
    made = replace(made, feature_map=0, set_uuid=like.device_uuid)
    return image(path, (at * 512, sb.encode(made)))


def ddf(path):
    """Create a DDF container without arrays: an anchor, a primary header, five empty sections."""
    primary = SIZE // 512 - 1024

    def header(kind):
        raw = bytearray(b"\xff" * 512)
        struct.pack_into(">II24s8sII", raw, 0, 0xDE11DE11, 0xFFFFFFFF, b"G" * 24, b"01.02.00", 1, 1)
        raw[48] = 0
        struct.pack_into(">QQB", raw, 96, primary, primary, kind)
        struct.pack_into(">5H", raw, 128, 1, 1, 1, 1, 1)
        struct.pack_into(">10I", raw, 192, 1, 1, 2, 2, 4, 2, 6, 2, 8, 1)
        struct.pack_into(">I", raw, 4, zlib.crc32(raw, 0xFFFFFFFF) ^ 0xFFFFFFFF)
        return bytes(raw)

    return image(path, (-512, header(0)), (primary * 512, header(1)))
