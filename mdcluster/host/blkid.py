"""libblkid's probe of a disk, which blocks.

The helper process runs this file, so it imports only the standard library.
"""

import ctypes
import os
from contextlib import ExitStack
from functools import cache
from typing import Final

_SUBLKS_TYPE, _SUBLKS_USAGE, _SUBLKS_MAGIC, _SUBLKS_BADCSUM = 1 << 5, 1 << 7, 1 << 9, 1 << 10
_PARTS_FORCE_GPT, _PARTS_MAGIC = 1 << 1, 1 << 3
_SIGNATURES_MAX: Final = 256  # ZFS alone has up to 128 signatures in each of its labels.


def probe_disk(path: str, library: str) -> list[tuple[str, str, bool, int, int]]:
    """Return each signature's type and usage, whether it is a partition table, and the offset and
    length of its magic number in bytes. Raise OSError if the probe fails."""
    blkid = _load_libblkid(library)
    with ExitStack() as stack:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
        stack.callback(os.close, fd)
        # Drop the page cache, because libblkid reads through it and would miss other hosts' writes.
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
        handle = ctypes.c_void_p(blkid.blkid_new_probe())
        stack.callback(blkid.blkid_free_probe, handle)
        whole = ctypes.c_int64(0)
        _raise_on_blkid_error(
            blkid.blkid_probe_set_device(handle, fd, whole, whole) if handle else -1
        )
        flags = _SUBLKS_TYPE | _SUBLKS_USAGE | _SUBLKS_MAGIC | _SUBLKS_BADCSUM
        blkid.blkid_probe_set_superblocks_flags(handle, flags)
        blkid.blkid_probe_enable_partitions(handle, 1)
        blkid.blkid_probe_set_partitions_flags(handle, _PARTS_FORCE_GPT | _PARTS_MAGIC)

        def value(name: str) -> tuple[str, int]:
            data, length = ctypes.c_char_p(), ctypes.c_size_t()
            results = ctypes.byref(data), ctypes.byref(length)
            blkid.blkid_probe_lookup_value(handle, name.encode(), *results)
            return (data.value or b"").decode(errors="replace"), length.value

        found = []
        for _ in range(_SIGNATURES_MAX):
            if _raise_on_blkid_error(blkid.blkid_do_probe(handle)):
                break
            table = value("PTTYPE")[0]
            if not (kind := table or value("TYPE")[0]):
                continue
            magic = "PTMAGIC" if table else "SBMAGIC"
            extent = int(value(f"{magic}_OFFSET")[0] or 0), value(magic)[1]
            found.append((kind, value("USAGE")[0], bool(table), *extent))
            # Hide this signature from libblkid and probe for its format again, to find backups.
            if extent[1] and not blkid.blkid_probe_hide_range(
                handle, *map(ctypes.c_uint64, extent)
            ):
                blkid.blkid_probe_step_back(handle)
        return found


def _raise_on_blkid_error(result: int) -> int:
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number) if number else "libblkid gave no reason")
    return result


@cache
def _load_libblkid(name: str) -> ctypes.CDLL:
    blkid = ctypes.CDLL(name, use_errno=True)
    blkid.blkid_new_probe.restype = ctypes.c_void_p
    return blkid
