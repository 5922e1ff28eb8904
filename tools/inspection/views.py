"""The `superblock`, `checkpoint` and `rings` subcommands of `mdcinspect`."""

from mdcluster.members.guest_area import read_copies
from mdcluster.metadata import examine
from mdcluster.metadata.cluster_area import AreaHeader, NodeEntry
from mdcluster.metadata.errors import DeviceLocation, MetadataError
from mdcluster.metadata.guest_area import Directory, GuestRegion, Owner
from mdcluster.metadata.layout import bitmap_covered_sectors
from mdcluster.metadata.rings import LANE_NAMES, Ring, RingRecord, record_offset_bytes
from mdcluster.metadata.scan import ArrayMembers, ScannedDevice, ScanResult
from mdcluster.metadata.superblock import FEATURE_RECOVERY, SECTOR, Superblock, md_uuid
from mdcluster.tools.inspection.bitmaps import describe_possible_mismatch
from mdcluster.tools.inspection.commits import RingCommit
from mdcluster.tools.inspection.payload import committed_state, indented_lines
from mdcluster.tools.inspection.report import (
    InspectionReport,
    Section,
    absent_member_lines,
    array_title,
    format_optional,
    plain_member_note,
)
from mdcluster.tools.inspection.verdicts import MemberVerdict, judge_members, problems_of
from mdcluster.tools.mdadm.examine import ExaminedMember, examine_member


def superblock_report(found: ScanResult) -> InspectionReport:
    """Report each member's superblock in mdadm's format, and the header of its cluster area.
    As in `--examine`, a wrong checksum or a truncated device does not hide the superblock."""
    report = InspectionReport(problems=list(found.problems))
    for array in found.arrays:
        if not _has_guard_bit(array):  # Event counts reveal outdated members only in plain arrays.
            report.problems += array.outdated_errors
    for device in found.all_devices:
        one, header = examine_member(device), device.header
        if one is None and header is None:
            continue
        report.sections.append(Section(f"{device.path}:", _superblock_lines(one)))
        if header is not None:
            report.sections.append(_header_section(header))
        guests = _guest_directory(device, report.problems)
        if guests is not None:
            report.sections.append(_guest_section(guests))
        report.json_items.append(
            {
                "device": device.path,
                "size_bytes": device.size_bytes,
                "superblock": None if one is None else examine.as_dict(one.superblock),
                "cluster_area": None if header is None else _header_json(header),
                "guest_area": None if guests is None else _guest_json(guests),
            }
        )
    return report


def _superblock_lines(one: ExaminedMember | None) -> tuple[str, ...]:
    if one is None:
        return ()
    size = one.member.size_bytes
    text = examine.examine_text(one.superblock, size, stored_checksum=one.stored_checksum)
    return tuple(text.splitlines())


def _has_guard_bit(array: ArrayMembers) -> bool:
    return any(one.superblock is not None and one.superblock.has_guard_bit for one in array.members)


def _header_section(header: AreaHeader) -> Section:
    area = header.area
    facts = (
        ("Cluster Name", header.cluster_name),
        ("Cluster UUID", header.cluster_uuid),
        ("Area", f"{area.size_bytes // 1024} KiB at byte {area.offset_bytes}"),
        ("Generation", header.generation),
        ("Rings", area.ring_count),
        ("Bitmap Slots", f"{area.slot_count} of {area.slot_bytes // 1024} KiB"),
        ("Bitmap Chunk", f"{header.bitmap_chunk_sectors // 2} KiB"),
    )
    return Section(
        "  Cluster area:",
        tuple(f"{label:>15} : {value}" for label, value in facts),
        ("NODE", "UUID", "VOTER", "BITMAP SLOT", "LIFE") if header.nodes else (),
        tuple(_node_row(node) for node in header.nodes),
    )


def _node_row(node: NodeEntry) -> tuple[str, ...]:
    return (
        node.name,
        str(node.node_uuid),
        format_optional(node.voter_index, "spectator"),
        format_optional(node.bitmap_slot),
        f"{node.boot_id}.{node.boot_counter}" if node.boot_id.int else "-",
    )


def _header_json(header: AreaHeader) -> dict[str, object]:
    return {
        "cluster_name": header.cluster_name.encode("utf-8", "replace").decode(),
        "cluster_uuid": str(header.cluster_uuid),
        "generation": header.generation,
        "offset_bytes": header.area.offset_bytes,
        "size_bytes": header.area.size_bytes,
        "rings": header.area.ring_count,
        "bitmap_slots": header.area.slot_count,
        "bitmap_slot_bytes": header.area.slot_bytes,
        "bitmap_chunk_sectors": header.bitmap_chunk_sectors,
        "covered_sectors": header.bitmap_covered_sectors,
        "nodes": [
            {
                "name": node.name.encode("utf-8", "replace").decode(),
                "uuid": str(node.node_uuid),
                "voter_index": node.voter_index,
                "bitmap_slot": node.bitmap_slot,
                "boot_id": str(node.boot_id) if node.boot_id.int else None,
                "boot_counter": node.boot_counter,
            }
            for node in header.nodes
        ],
    }


def _guest_directory(device: ScannedDevice, problems: list[MetadataError]) -> Directory | None:
    """Return None if the member never had guests, or if they cannot be read."""
    if device.header is None or device.superblock is None:
        return None
    region = GuestRegion(
        device.header.area.end_bytes, device.superblock.data_offset_sectors * SECTOR
    )
    owner = Owner(device.header.cluster_uuid, device.header.array_uuid)
    try:
        copies = read_copies(device.path, region, owner)
    except MetadataError as error:
        problems.append(error)
        return None
    return copies.newest if any(copies) else None


def _guest_section(directory: Directory) -> Section:
    generation = "unknown; the list is lost" if directory.is_lost else directory.generation
    rows = tuple(
        (guest, one.digest or "outdated", str(one.size_bytes))
        for guest, one in directory.guests.items()
    )
    columns = ("GUEST", "DIGEST", "BYTES") if rows else ()
    return Section("  Guest area:", (f"{'Generation':>15} : {generation}",), columns, rows)


def _guest_json(directory: Directory) -> dict[str, object]:
    return {
        "generation": directory.generation,
        "lost": directory.is_lost,
        "guests": [
            {"uuid": guest, "digest": one.digest or None, "size_bytes": one.size_bytes}
            for guest, one in directory.guests.items()
        ],
    }


def checkpoint_report(found: ScanResult) -> InspectionReport:
    report = InspectionReport(problems=problems_of(found))
    columns = ("MEMBER", "ROLE", "EVENTS", "TERM", "SEQ", "RESYNC", "RECOVERY", "UP TO DATE")
    for array in found.arrays:
        judged = judge_members(array)
        lines = [f"  {one.path}: {judged.verdicts[one.path].why}" for one in array.all_members]
        lines += absent_member_lines(judged.absent)
        resync = _resync_state(array.freshest.superblock, judged.newest)
        if resync == "done" and (
            text := describe_possible_mismatch(array, judged, report.problems)
        ):
            resync = "bitmap"
            lines.append(f"  {text}")
        rows = []
        data = []
        for device in array.all_members:
            verdict = judged.verdicts[device.path]
            fresh = "yes" if verdict.wins else f"no, {verdict.word}"
            if (one := device.superblock) is None:
                rows.append((device.path, *"------", fresh))
                continue
            rows.append((device.path, *_checkpoint_row(one, resync), fresh))
            data.append(_checkpoint_json(device.path, one, verdict))
        report.sections.append(Section(array_title(array), tuple(lines), columns, tuple(rows)))
        uuid = md_uuid(array.set_uuid)
        report.json_items.append({"array_uuid": uuid, "resync": resync, "members": data})
    return report


def _resync_state(one: Superblock | None, newest: RingCommit | None) -> str:
    """Return "done", "position" (resynced up to a checkpoint) or "bitmap" (dirty chunks remain)."""
    state = newest.array if newest is not None else None
    if state is None:
        return "done" if one is None or one.in_sync else "position"
    if state.resync_sectors is not None:
        return "position"
    return "bitmap" if any(slot.dirty for slot in state.slots) else "done"


def _format_progress(sectors: int | None, whole: int) -> str:
    if sectors is None:
        return "done"
    share = 100.0 * min(sectors, whole) / whole if whole else 0.0
    return f"{sectors} of {whole} sectors ({share:.1f}%)"


def _checkpoint_row(superblock: Superblock, resync: str) -> tuple[str, ...]:
    recovering = superblock.feature_map & FEATURE_RECOVERY
    recovery = superblock.recovery_offset_sectors if recovering else None
    guarded = superblock.has_guard_bit
    return (
        examine.device_role(superblock),
        str(superblock.events),
        str(superblock.term) if guarded else "-",
        str(superblock.seq) if guarded else "-",
        _resync_cell(superblock, resync),
        _format_progress(recovery, superblock.size_sectors),
    )


def _resync_cell(superblock: Superblock, resync: str) -> str:
    if resync == "bitmap":
        return "by bitmap"
    if superblock.unclean:
        return "active"  # mdadm --examine uses this word for an unclean array.
    position = None if superblock.in_sync else superblock.resync_offset_sectors
    return _format_progress(position, bitmap_covered_sectors(superblock))


def _checkpoint_json(
    path: str, superblock: Superblock, verdict: MemberVerdict
) -> dict[str, object]:
    wanted = (
        *("device_uuid", "device_role", "role", "state", "events", "term", "seq", "guarded"),
        *("resync_offset_sectors", "recovery_offset_sectors", "component_size_sectors"),
    )
    facts = examine.as_dict(superblock)
    judged = {"up_to_date": verdict.wins, "word": verdict.word, "why": verdict.why}
    return {"device": path} | {key: facts[key] for key in wanted} | judged


def ring_report(found: ScanResult) -> InspectionReport:
    """Report the commits in each commit ring, oldest first, and the newest state in full."""
    report = InspectionReport(problems=list(found.problems))
    for device in found.all_devices:
        if device.header is None:
            report.sections += plain_member_note(device)
            continue
        for ring in device.rings:
            report.sections.append(_ring_section(device, ring, device.header, report))
        if not device.rings:
            report.sections.append(Section(f"{device.path}: no commits in any ring"))
    return report


def _ring_section(
    device: ScannedDevice, ring: Ring, header: AreaHeader, report: InspectionReport
) -> Section:
    lines: list[str] = []
    rows = []
    last = [record for lane in LANE_NAMES if (record := ring.newest(lane))]
    for record in ring.records:
        rows.append(_record_row(record))
        offset = record_offset_bytes(header.area, ring.voter_index, record.lane, record.index)
        facts: dict[str, object] = {"device": device.path, **_record_json(record)}
        try:
            state = committed_state(record.payload, DeviceLocation(device.path, offset))
        except MetadataError as exc:
            report.problems.append(exc)
        else:
            facts["state"] = state
            if record in last:
                lines.append(f"  newest of {record.lane}, (term, seq) = {record.version}:")
                lines += indented_lines(state, "    ")
        report.json_items.append(facts)
    names = [node.name for node in header.nodes if node.voter_index == ring.voter_index]
    title = f"{device.path}, ring of voter {ring.voter_index} {','.join(names)}".rstrip()
    columns = ("LANE", "INDEX", "TERM", "SEQ", "NODE", "BYTES")
    return Section(title + ":", tuple(lines), columns, tuple(rows))


def _record_row(record: RingRecord) -> tuple[str, ...]:
    numbers = (str(record.index), str(record.term), str(record.seq))
    return (record.lane, *numbers, str(record.node_uuid), str(len(record.payload)))


def _record_json(record: RingRecord) -> dict[str, object]:
    return {
        "voter_index": record.voter_index,
        "lane": record.lane,
        "key": record.entry_key,
        "index": record.index,
        "term": record.term,
        "seq": record.seq,
        "node_uuid": str(record.node_uuid),
        "cluster_uuid": str(record.cluster_uuid),
        "array_uuid": md_uuid(record.array_uuid),
        "payload_bytes": len(record.payload),
    }
