"""The event counters of many device-mapper devices, read with one ioctl (DM_LIST_DEVICES)."""

import ctypes
import struct
from typing import Final

_HEADER: Final = struct.Struct("=3IIIIiIIIQ128s129s7x")
_LIST_DEVICES: Final = 3 << 30 | _HEADER.size << 16 | 0xFD << 8 | 2
_ENTRY: Final = struct.Struct("=QI")  # struct dm_name_list; the name and the counter follow
_COUNTER: Final = struct.Struct("=I")
_BUFFER_FULL: Final = 1 << 8
_BUFFER_SIZES: Final = (1 << 14, 1 << 17, 1 << 20)
_libc: Final = ctypes.CDLL(None)


def event_counts(control: int, prefix: str) -> dict[str, int]:
    """Return the counters by name, of at least the devices whose names begin with `prefix`.
    After any error the result is empty, and the caller must examine every device."""
    for size in _BUFFER_SIZES:
        header = _HEADER.pack(4, 0, 0, size, _HEADER.size, 0, 0, 0, 0, 0, 0, prefix.encode(), b"")
        buffer = ctypes.create_string_buffer(header, size)
        # Unlike `fcntl.ioctl` with a large buffer, this lets the other threads run meanwhile.
        if _libc.ioctl(control, ctypes.c_ulong(_LIST_DEVICES), buffer):
            break
        if not _HEADER.unpack_from(buffer)[7] & _BUFFER_FULL:
            return parse(buffer.raw)
    return {}


def parse(reply: bytes) -> dict[str, int]:
    counts: dict[str, int] = {}
    at = _HEADER.unpack_from(reply)[4]
    while True:
        number, next_bytes = _ENTRY.unpack_from(reply, at)
        if not number:  # The list is empty.
            return counts
        end = reply.index(b"\0", at + _ENTRY.size)
        name = reply[at + _ENTRY.size : end].decode(errors="replace")
        (counts[name],) = _COUNTER.unpack_from(reply, (end + 8) & ~7)
        if not next_bytes:
            return counts
        at += next_bytes
