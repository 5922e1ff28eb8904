"""Adding and removing md's bitmap header in a slot, which must never lose a set bit."""

from hypothesis import given
from hypothesis import strategies as st

from mdcluster.metadata import bitmap, slot
from mdcluster.metadata.native import decode_bitmap_head
from mdcluster.metadata.superblock import BLOCK

SECTOR = 512
SIZE = 2 * BLOCK
HEAD = slot.head(1 << 20, 128, SIZE, 5)
ROOM = SIZE - bitmap.HEAD_BYTES


def made(chunks: set[int]) -> bytes:
    """Return a slot without a header in which the bits of `chunks` are set."""
    raw = bytearray(SIZE)
    for chunk in chunks:
        bitmap.set_range(raw, chunk, chunk + 1)
    return bytes(raw)


bits = st.builds(made, st.sets(st.integers(0, 8 * ROOM - 1), max_size=60))


def holds(raw: bytes, wanted: bytes) -> bool:
    """Return whether a reader of the slot `raw` finds every bit that is set in `wanted`."""
    found = slot.bits_of(raw).ljust(SIZE, b"\0")
    return bitmap.union((found, wanted)) == found


def test_the_head_is_what_md_wants() -> None:
    head = decode_bitmap_head(HEAD)
    assert len(HEAD) == bitmap.HEAD_BYTES and head.plausible and not head.nodes
    assert (head.chunk_bytes, head.daemon_sleep_s, head.sectors_reserved) == (65536, 5, 16)


@given(bits)
def test_nothing_is_to_be_done_where_it_stands_right(raw: bytes) -> None:
    assert slot.laid_out(raw, b"") == ()
    assert slot.bits_of(raw) == raw
    assert slot.laid_out(HEAD + raw[:ROOM], HEAD) == ()
    assert slot.bits_of(HEAD + raw[:ROOM]) == raw[:ROOM]


@given(bits, st.booleans(), st.sets(st.integers(0, SIZE // SECTOR - 1)))
def test_no_bit_is_lost_wherever_it_is_cut_short(raw: bytes, to_head: bool, new: set[int]) -> None:
    """`new` is the set of sectors that each interrupted write has reached."""
    before = raw if to_head else HEAD + raw[:ROOM]
    after = slot.laid_out(before, HEAD if to_head else b"")
    for data in after:
        torn = bytearray(before)
        for sector in new:
            at = slice(sector * SECTOR, (sector + 1) * SECTOR)
            torn[at] = data[at]
        assert holds(bytes(torn), raw)
        before = data
    assert slot.has_head(before) == to_head and holds(before, raw)
