"""Adding and removing md's bitmap header in a slot, which must never lose a set bit."""

from hypothesis import given
from hypothesis import strategies as st

from mdcluster.metadata import bitmap, bitmap_slot
from mdcluster.metadata.plain_md import decode_bitmap_header
from mdcluster.metadata.superblock import BLOCK

SECTOR = 512
SIZE = 2 * BLOCK
HEAD = bitmap_slot.encode_slot_header(1 << 20, 128, SIZE, 5)
BITS_BYTES = SIZE - bitmap.BITMAP_HEADER_BYTES


def slot_with(chunks: set[int]) -> bytes:
    """Return a slot without a header in which the bits of `chunks` are set."""
    raw = bytearray(SIZE)
    for chunk in chunks:
        bitmap.set_range(raw, chunk, chunk + 1)
    return bytes(raw)


bits = st.builds(slot_with, st.sets(st.integers(0, 8 * BITS_BYTES - 1), max_size=60))


def contains_bits(raw: bytes, wanted: bytes) -> bool:
    """Return whether a reader of the slot `raw` finds every bit that is set in `wanted`."""
    found = bitmap_slot.strip_header(raw).ljust(SIZE, b"\0")
    return bitmap.union((found, wanted)) == found


def test_the_header_is_valid_for_md() -> None:
    head = decode_bitmap_header(HEAD)
    assert len(HEAD) == bitmap.BITMAP_HEADER_BYTES and head.looks_valid and not head.nodes
    assert (head.chunk_bytes, head.daemon_sleep_s, head.sectors_reserved) == (65536, 5, 16)


@given(bits)
def test_a_slot_in_the_wanted_form_needs_no_write(raw: bytes) -> None:
    assert bitmap_slot.conversion_writes(raw, b"") == ()
    assert bitmap_slot.strip_header(raw) == raw
    assert bitmap_slot.conversion_writes(HEAD + raw[:BITS_BYTES], HEAD) == ()
    assert bitmap_slot.strip_header(HEAD + raw[:BITS_BYTES]) == raw[:BITS_BYTES]


@given(bits, st.booleans(), st.sets(st.integers(0, SIZE // SECTOR - 1)))
def test_no_bit_is_lost_if_the_conversion_is_interrupted(
    raw: bytes, to_head: bool, new: set[int]
) -> None:
    """`new` is the set of sectors that each interrupted write has reached."""
    before = raw if to_head else HEAD + raw[:BITS_BYTES]
    after = bitmap_slot.conversion_writes(before, HEAD if to_head else b"")
    for data in after:
        torn = bytearray(before)
        for sector in new:
            at = slice(sector * SECTOR, (sector + 1) * SECTOR)
            torn[at] = data[at]
        assert contains_bits(bytes(torn), raw)
        before = data
    assert bitmap_slot.has_header(before) == to_head and contains_bits(before, raw)
