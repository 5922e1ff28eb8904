"""Hypothesis strategies for md superblocks."""

from hypothesis import strategies as st

from mdcluster.metadata import superblock as sb

U16, U32, U64 = (st.integers(0, (1 << bits) - 1) for bits in (16, 32, 64))
I32 = st.integers(-(1 << 31), (1 << 31) - 1)
NAMES = st.text(st.characters(codec="utf-8", exclude_characters="\0"), max_size=8)
SUPERBLOCKS = st.builds(
    sb.Superblock,
    set_uuid=st.uuids(),
    set_name=NAMES,
    ctime=U64,
    level=I32,
    layout=U32,
    size_sectors=U64,
    chunksize_sectors=U32,
    raid_disks=st.integers(0, sb.MAX_DEVS),
    data_offset_sectors=U64,
    data_size_sectors=U64,
    dev_number=U32,
    device_uuid=st.uuids(),
    utime=U64,
    events=U64,
    resync_offset_sectors=U64,
    dev_roles=st.lists(U16, max_size=200).map(tuple),
    feature_map=U32,
    recovery_offset_sectors=U64,
    bitmap_offset=I32,
    devflags=st.integers(0, 255),
    cnt_corrected_read=U32,
    bblog_shift=st.integers(0, 255),
    bblog_size_sectors=U16,
    bblog_offset_sectors=I32,
    new_level=I32,
    reshape_position_sectors=U64,
    delta_disks=I32,
    new_layout=U32,
    new_chunk_sectors=U32,
    new_offset_sectors=I32,
    pad0=U32,
    pad3=st.binary(min_size=32, max_size=32),
)
