"""Superblock formatting for `--examine`, `--examine --export` and `--json`.

For superblocks that mdcluster writes, the text equals mdadm 4.2's byte for byte (super1.c:
`examine_super1`, `export_examine_super1`, `getinfo_super1`; util.c: `human_size`). The only
exception is that unprintable characters in a name are escaped, while mdadm prints them raw.
"""

from collections import Counter
from collections.abc import Iterator
from typing import Final

from mdcluster.formatting import format_local, human_size, human_size_brief, printable, shell_value
from mdcluster.metadata import superblock as sb
from mdcluster.metadata.superblock import Superblock, md_uuid

_LEVELS: Final = {
    -1: "linear",
    0: "raid0",
    1: "raid1",
    4: "raid4",
    5: "raid5",
    -4: "multipath",
    6: "raid6",
    10: "raid10",
    -5: "faulty",
    -100: "container",
}
_PARITY_LAYOUTS: Final = {
    0: "left-asymmetric",
    1: "right-asymmetric",
    2: "left-symmetric",
    3: "right-symmetric",
    4: "parity-first",
    5: "parity-last",
}
_RAID5_LAYOUTS: Final = _PARITY_LAYOUTS
_RAID6_LAYOUTS: Final = _PARITY_LAYOUTS | {
    8: "ddf-zero-restart",
    9: "ddf-N-restart",
    10: "ddf-N-continue",
    16: "left-asymmetric-6",
    17: "right-asymmetric-6",
    18: "left-symmetric-6",
    19: "right-symmetric-6",
    20: "parity-first-6",
}
_RAID0_LAYOUTS: Final = {1: "original", 2: "alternate", 0: "dangerous"}
_SECONDS_MASK: Final = (1 << 40) - 1
_MD_RESERVED_SECTORS: Final = (32 + 4) * 2  # md keeps the data 36 KiB past the superblock's start
_U64_MASK: Final = (1 << 64) - 1


def level_name(level: int) -> str | None:
    return _LEVELS.get(level)


def array_size_bytes(superblock: Superblock) -> int | None:
    """Return the array's size, or None for a RAID level whose size mdadm does not print."""
    disks = superblock.raid_disks
    near, far = superblock.layout & 255, superblock.layout >> 8 & 255
    data, copies = {
        1: (1, 1),
        4: (disks - 1, 1),
        5: (disks - 1, 1),
        6: (disks - 2, 1),
        10: (disks, near * far),
    }.get(superblock.level, (0, 1))
    if data <= 0 or copies == 0:
        return None
    return (superblock.size_sectors << 9) * data // copies


def _raid10_layout(layout: int) -> str:
    near, far = layout & 255, layout >> 8 & 255
    parts = [f" near={near}"] if near != 1 else []
    if far != 1:
        parts.append(f" {'offset' if layout & 0x10000 else 'far'}={far}")
    return ",".join(parts) + ("NO REDUNDANCY" if near * far == 1 else "")


def layout_name(level: int, layout: int) -> str | None:
    if level == 10:
        return _raid10_layout(layout).strip()
    names = {5: _RAID5_LAYOUTS, 6: _RAID6_LAYOUTS}.get(level)
    return None if names is None else names.get(layout, "-unknown-")


def unused_space_sectors(superblock: Superblock, device_sectors: int) -> tuple[int, int] | None:
    """Return mdadm's "Unused Space" before and after the data, or None if it prints no such line.

    Unlike mdadm's `getinfo_super1`, this ignores the bitmap's size, which the superblock lacks.
    """
    used = superblock.data_size_sectors if superblock.level <= 0 else superblock.size_sectors
    start, data = superblock.super_offset_sectors, superblock.data_offset_sectors
    has_log = superblock.bblog_offset_sectors and superblock.bblog_size_sectors
    log = start + superblock.bblog_offset_sectors
    if data < start:
        end = min(start, log) if has_log else start
        before, after = data, max(end - used - data, 0)
    else:
        log_end = log + superblock.bblog_size_sectors if has_log else 0
        before = max(data - max(start + _MD_RESERVED_SECTORS, log_end), 0)
        after = (device_sectors - used - data) & _U64_MASK
    if superblock.role == sb.ROLE_JOURNAL:
        after = (device_sectors - data) % 8
    return None if (before, after) == (0, 0) or after == 1 else (before, after)


def array_state(superblock: Superblock) -> str:
    """Return one letter per role: `A` active, `.` missing, `R` replacing, `?` inconsistent."""
    count = Counter(superblock.dev_roles)
    letters = {0: ".", 1: "A", 2: "R" if superblock.level != 0 else "?"}
    shrinking = superblock.feature_map & sb.FEATURE_RESHAPE and superblock.delta_disks < 0
    extra = -superblock.delta_disks if shrinking else 0
    disks = min(superblock.raid_disks + extra, sb.MAX_DEVS)
    return "".join(letters.get(count[role], "?") for role in range(disks))


def device_role(superblock: Superblock) -> str:
    """Return mdadm's "Device Role" text. mdadm shows a faulty member as `spare`."""
    role = superblock.role
    if role >= sb.ROLE_FAULTY:
        return "spare"
    if role == sb.ROLE_JOURNAL:
        return "Journal"
    kind = "Replacement" if superblock.feature_map & sb.FEATURE_REPLACEMENT else "Active"
    return f"{kind} device {role}"


def examine_text(
    superblock: Superblock,
    device_size_bytes: int,
    homehost: str = "",
    stored_checksum: int | None = None,
    md_cluster: str = "",
) -> str:
    """Return the text that `mdadm --examine` prints below the device name, with a final newline.

    An array name that starts with `homehost` gets the suffix `(local to host ...)`.
    `stored_checksum` is the on-disk checksum of a superblock that fails verification. `md_cluster`
    is the cluster name from the bitmap of an md-cluster member.
    """
    blocks = (
        _identity_lines(superblock, homehost, md_cluster),
        _size_lines(superblock, device_size_bytes // sb.SECTOR),
        _bitmap_lines(superblock),
        _reshape_lines(superblock),
        _update_time_lines(superblock, stored_checksum),
        _layout_lines(superblock),
        _role_lines(superblock),
    )
    return "".join(f"{line}\n" for block in blocks for line in block)


def _line(label: str, value: object) -> str:
    return f"{label:>15} : {value}"


def _identity_lines(superblock: Superblock, homehost: str, md_cluster: str) -> Iterator[str]:
    name = printable(superblock.set_name)
    if 0 < len(homehost) < 32 and superblock.set_name.startswith(f"{homehost}:"):
        name += f"  (local to host {homehost})"
    yield _line("Magic", f"{sb.MAGIC:08x}")
    yield _line("Version", "1.2")
    yield _line("Feature Map", f"0x{superblock.feature_map:x}")
    yield _line("Array UUID", md_uuid(superblock.set_uuid))
    yield _line("Name", name)
    if md_cluster:
        yield _line("Cluster Name", f"{printable(md_cluster):<64}")
    yield _line("Creation Time", format_local(superblock.ctime & _SECONDS_MASK))
    yield _line("Raid Level", level_name(superblock.level) or "-unknown-")
    yield _line("Raid Devices", superblock.raid_disks)
    yield ""


def _size_lines(superblock: Superblock, device_sectors: int) -> Iterator[str]:
    data, used = superblock.data_size_sectors, superblock.size_sectors
    yield _line("Avail Dev Size", f"{data} sectors{human_size(data << 9)}")
    if superblock.level != 0:  # mdadm tests an unsigned `level > 0`, so negative levels count.
        size = array_size_bytes(superblock)
        if size is not None:
            yield _line("Array Size", f"{size >> 10} KiB{human_size(size)}")
        if used != data:
            yield _line("Used Dev Size", f"{used} sectors{human_size(used << 9)}")
    if superblock.data_offset_sectors:
        yield _line("Data Offset", f"{superblock.data_offset_sectors} sectors")
    new_offset = superblock.feature_map & sb.FEATURE_NEW_OFFSET
    if superblock.new_offset_sectors and new_offset:
        moved = (superblock.data_offset_sectors + superblock.new_offset_sectors) & _U64_MASK
        yield _line("New Offset", f"{moved} sectors")
    yield _line("Super Offset", f"{superblock.super_offset_sectors} sectors")
    if superblock.feature_map & sb.FEATURE_RECOVERY:
        yield _line("Recovery Offset", f"{superblock.recovery_offset_sectors} sectors")
    space = unused_space_sectors(superblock, device_sectors)
    if space is not None and not new_offset:
        yield _line("Unused Space", f"before={space[0]} sectors, after={space[1]} sectors")
    yield _line("State", "clean" if superblock.in_sync else "active")
    yield _line("Device UUID", md_uuid(superblock.device_uuid))
    yield ""


def _bitmap_lines(superblock: Superblock) -> Iterator[str]:
    if superblock.feature_map & sb.FEATURE_BITMAP:
        yield _line("Internal Bitmap", f"{superblock.bitmap_offset} sectors from superblock")
    elif superblock.feature_map & (sb.FEATURE_PPL | sb.FEATURE_MULTIPLE_PPLS):
        offset, size = superblock.bitmap_offset & 0xFFFF, superblock.bitmap_offset >> 16 & 0xFFFF
        yield _line("PPL", f"{size} sectors at offset {offset} sectors from superblock")


def _reshape_lines(superblock: Superblock) -> Iterator[str]:
    if superblock.feature_map & sb.FEATURE_RESHAPE:
        position, delta = superblock.reshape_position_sectors, superblock.delta_disks
        yield _line("Reshape pos'n", f"{position // 2}{human_size(position << 9)}")
        if delta:
            before = superblock.raid_disks - delta
            yield _line("Delta Devices", f"{delta} ({before}->{superblock.raid_disks})")
        if superblock.new_level != superblock.level:
            yield _line("New Level", level_name(superblock.new_level) or "-unknown-")
        new_layout = layout_name(superblock.level, superblock.new_layout)
        if superblock.new_layout != superblock.layout and new_layout is not None:
            yield _line("New Layout", new_layout)
        if superblock.new_chunk_sectors != superblock.chunksize_sectors:
            yield _line("New Chunksize", f"{superblock.new_chunk_sectors // 2}K")
        yield ""
    if superblock.devflags:
        names = ((sb.WRITE_MOSTLY, " write-mostly"), (sb.FAIL_FAST, " failfast"))
        flags = "".join(name for bit, name in names if superblock.devflags & bit)
        yield f"          Flags :{flags}"


def _update_time_lines(superblock: Superblock, stored: int | None) -> Iterator[str]:
    yield _line("Update Time", format_local(superblock.utime & _SECONDS_MASK))
    if superblock.bblog_size_sectors and superblock.bblog_offset_sectors:
        entries = superblock.bblog_size_sectors * 512 // 8
        text = f"{entries} entries available at offset {superblock.bblog_offset_sectors} sectors"
        bad = superblock.feature_map & sb.FEATURE_BAD_BLOCKS
        yield _line("Bad Block Log", text + (" - bad blocks present." if bad else ""))
    right = superblock.checksum
    shown = "correct" if stored in (None, right) else f"expected {right:x}"
    yield _line("Checksum", f"{right if stored is None else stored:x} - {shown}")
    yield _line("Events", superblock.events)
    yield ""


def _layout_lines(superblock: Superblock) -> Iterator[str]:
    level, layout = superblock.level, superblock.layout
    if level == 0 and superblock.feature_map & sb.FEATURE_RAID0_LAYOUT:
        yield _line("Layout", _RAID0_LAYOUTS.get(layout, "-unknown-"))
    elif level == 10:
        yield f"         Layout :{_raid10_layout(layout)}"
    elif level in (5, 6):
        yield _line("Layout", layout_name(level, layout))
    if level in (0, 4, 5, 6, 10):
        yield _line("Chunk Size", f"{superblock.chunksize_sectors // 2}K")
    elif level == -1:
        yield _line("Rounding", f"{superblock.chunksize_sectors // 2}K")
    yield ""


def _role_lines(superblock: Superblock) -> Iterator[str]:
    state = array_state(superblock)
    yield f"   Device Role : {device_role(superblock)}"
    yield f"   Array State : {state} ('A' == active, '.' == missing, 'R' == replacing)"
    beyond = any(len(state) < role <= sb.ROLE_MAX for role in superblock.dev_roles)
    if "?" in state or beyond:
        yield "WARNING Array state is inconsistent - each number should appear only once"
        yield "".join(
            f" {number}:{'-' if role >= sb.ROLE_FAULTY else role}"
            for number, role in enumerate(superblock.dev_roles)
        )


def export_text(superblock: Superblock) -> str:
    name = superblock.set_name.split("\n")[0]
    size = array_size_bytes(superblock)
    pairs = [
        ("MD_LEVEL", level_name(superblock.level) or "(null)"),
        ("MD_DEVICES", superblock.raid_disks),
        ("MD_NAME", printable(name) or None),
        ("MD_ARRAY_SIZE", None if size is None else human_size_brief(size)),
        ("MD_UUID", md_uuid(superblock.set_uuid)),
        ("MD_UPDATE_TIME", superblock.utime & _SECONDS_MASK),
        ("MD_DEV_UUID", md_uuid(superblock.device_uuid)),
        ("MD_EVENTS", superblock.events),
    ]
    return "".join(
        f"{key}={shell_value(str(value))}\n" for key, value in pairs if value is not None
    )


def as_dict(superblock: Superblock) -> dict[str, object]:
    """Return the superblock's fields for `--json`, as numbers and as the words that mdadm uses."""
    recovering = superblock.feature_map & sb.FEATURE_RECOVERY
    used = [role for role in superblock.dev_roles if role != sb.ROLE_SPARE]
    return {
        "array_uuid": md_uuid(superblock.set_uuid),
        "name": superblock.set_name.encode("utf-8", "surrogateescape").decode("utf-8", "replace"),
        "level": level_name(superblock.level) or str(superblock.level),
        "layout": layout_name(superblock.level, superblock.layout),
        "raid_devices": superblock.raid_disks,
        "chunk_sectors": superblock.chunksize_sectors,
        "component_size_sectors": superblock.size_sectors,
        "array_size_bytes": array_size_bytes(superblock),
        "data_offset_sectors": superblock.data_offset_sectors,
        "data_size_sectors": superblock.data_size_sectors,
        "super_offset_sectors": superblock.super_offset_sectors,
        "feature_map": superblock.feature_map,
        "guarded": superblock.has_guard_bit,
        "device_uuid": md_uuid(superblock.device_uuid),
        "device_number": superblock.dev_number,
        "device_role": device_role(superblock),
        "role": superblock.role,
        "roles_in_use": used,
        "array_state": array_state(superblock),
        "state": "clean" if superblock.in_sync else "active",
        "resync_offset_sectors": None if superblock.in_sync else superblock.resync_offset_sectors,
        "recovery_offset_sectors": superblock.recovery_offset_sectors if recovering else None,
        "creation_time_s": superblock.ctime & _SECONDS_MASK,
        "update_time_s": superblock.utime & _SECONDS_MASK,
        "events": superblock.events,
        "term": superblock.term,
        "seq": superblock.seq,
        "checksum": superblock.checksum,
    }
