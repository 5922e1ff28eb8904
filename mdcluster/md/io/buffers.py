"""Page-aligned buffers for O_DIRECT, pooled because faulting in new pages costs more than I/O."""

import ctypes
import mmap
from functools import cache
from typing import Any, ClassVar, Final

POOLED_MAX_BYTES: Final = 4 << 20
_FREE_MAX_BYTES: Final = 32 << 20  # the most unused memory that the pool keeps per buffer size
_FREE_BUFFERS_MAX: Final = 128
_free_lists: list[list[mmap.mmap]] = []


def aligned_buffer(length_bytes: int) -> memoryview:
    """Allocate zeroed, page-aligned memory for O_DIRECT. Raise OSError if memory is exhausted."""
    return memoryview(mmap.mmap(-1, length_bytes))


def pooled_buffer(length_bytes: int) -> memoryview:
    """Return a page-aligned buffer with stale contents, which the caller must overwrite in full.

    The memory is reused only after its last view is gone, so a timed-out request keeps its buffer.
    """
    if length_bytes > POOLED_MAX_BYTES:
        return aligned_buffer(length_bytes)
    kind = _pooled_buffer_type(((length_bytes - 1) | (mmap.PAGESIZE - 1)).bit_length())
    try:
        memory = kind.free_list.pop()
    except IndexError:
        memory = mmap.mmap(-1, ctypes.sizeof(kind))
    pooled = kind.from_buffer(memory)
    pooled.memory, pooled.length_bytes = memory, length_bytes
    return memoryview(pooled).cast("B")[:length_bytes]


def release_free_buffers() -> None:
    for free in _free_lists:
        free.clear()


def as_aligned(data: bytes | bytearray | memoryview) -> memoryview:
    """Copy `data` to page-aligned memory that no other code modifies.

    A read-only view of a whole `aligned_buffer` or `pooled_buffer` is returned without copying.
    """
    if isinstance(data, memoryview) and data.readonly:
        whole: object = data.obj
        if isinstance(whole, _PooledBuffer) and whole.length_bytes == len(data):
            return data
        if isinstance(whole, mmap.mmap) and len(whole) == len(data):
            return data
    buffer = aligned_buffer(len(data))
    buffer[:] = data
    return buffer


class _PooledBuffer:
    """A buffer that returns its memory to the pool when its last memoryview is gone."""

    free_list: ClassVar[list[mmap.mmap]]
    free_list_max: ClassVar[int]
    memory: mmap.mmap
    length_bytes: int

    def __del__(self) -> None:
        if len(self.free_list) < self.free_list_max:
            self.free_list.append(self.memory)


@cache
def _pooled_buffer_type(size_log2: int) -> Any:
    """Mix `_PooledBuffer` into a ctypes array, which exports its memory without Python code."""
    free_list: list[mmap.mmap] = []
    _free_lists.append(free_list)
    free_list_max = min(_FREE_BUFFERS_MAX, _FREE_MAX_BYTES >> size_log2)
    fields = {"free_list": free_list, "free_list_max": free_list_max}
    return type("Loan", (ctypes.c_ubyte * (1 << size_log2), _PooledBuffer), fields)
