"""The report of `mdcinspect quorum-disk` when it is given array members, not a quorum disk.

It shows the voters from the cluster area's header, each voter's newest commit, and any nonces.
Members store no votes or leases. `quorum_disk.py` reports on real quorum disks.
"""

from mdcluster.members.nonce_format import NONCE_OFFSET_BYTES, Nonce, decode_nonce, nonce_is_damaged
from mdcluster.metadata.cluster_area import AreaHeader, NodeEntry
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.errors import BadChecksumError, DeviceLocation, MetadataError
from mdcluster.metadata.rings import LANE_NAMES, RingRecord
from mdcluster.metadata.scan import (
    ArrayMembers,
    ScannedDevice,
    ScanResult,
    cluster_label,
    newest_record,
)
from mdcluster.metadata.superblock import BLOCK, md_uuid
from mdcluster.tools.inspection.report import (
    InspectionReport,
    Section,
    array_title,
    format_optional,
    plain_member_note,
)


def voters_report(found: ScanResult) -> InspectionReport:
    report = InspectionReport(problems=list(found.problems))
    nonces = _read_nonces(found, report.problems)
    for array in found.arrays:
        headers = [device.header for device in array.all_members if device.header is not None]
        for device in array.all_members:
            if device.header is None:
                report.sections += plain_member_note(device)
        if headers:
            newest = max(headers, key=lambda one: one.generation)
            report.sections += [_array_section(array, newest), _voters_section(array, newest)]
            here = {path: one for path, one in nonces.items() if one.array == array.set_uuid}
            report.json_items.append(_array_json(array, newest, here))
    shown = {array["array_uuid"] for array in report.json_items}
    for uuid in sorted({md_uuid(one.array) for one in nonces.values()} - shown):
        here = {path: one for path, one in nonces.items() if md_uuid(one.array) == uuid}
        report.json_items.append(_uncreated_array_json(uuid, here))
    if nonces:
        report.sections.append(_nonce_section(nonces))
    return report


def _array_section(array: ArrayMembers, header: AreaHeader) -> Section:
    lines = [
        f"  {cluster_label(header)}, header of generation {header.generation}",
        "  terms, votes and leases are kept by the voters, not on the members",
    ]
    for lane in LANE_NAMES:
        if (record := newest_record(array, lane)) is not None:
            writer = _author_name(record, header)
            holders = len(_members_with_commit(array, record))
            lines.append(
                f"  newest commit of {lane}: (term, seq) = {record.version}, written by {writer}, "
                f"on {holders} of {len(array.all_members)} members"
            )
    return Section(array_title(array), tuple(lines))


def _author_name(record: RingRecord, header: AreaHeader) -> str:
    names = [node.name for node in header.nodes if node.node_uuid == record.node_uuid]
    return names[0] if names else f"node {record.node_uuid}"


def _members_with_commit(array: ArrayMembers, record: RingRecord) -> list[str]:
    wanted = (record.entry_key, record.version, record.payload)
    return [
        device.path
        for device in array.all_members
        if wanted
        in {(r.entry_key, r.version, r.payload) for ring in device.rings for r in ring.records}
    ]


def _voters_section(array: ArrayMembers, header: AreaHeader) -> Section:
    columns = ("VOTER", "NODE", "UUID", "LIFE", "SLOT", "COMMITS", "NEWEST (TERM, SEQ)", "ON")
    rows = tuple(_voter_row(array, header, node) for node in header.nodes)
    return Section("  voters:", (), columns, rows)


def _voter_row(array: ArrayMembers, header: AreaHeader, node: NodeEntry) -> tuple[str, ...]:
    commits = _commits_of(array, node)
    last = max(commits, key=lambda record: record.version, default=None)
    return (
        format_optional(node.voter_index, "spectator"),
        node.name,
        str(node.node_uuid),
        str(node.boot_id) if node.boot_id.int else "-",
        format_optional(node.bitmap_slot),
        str(len({record.version for record in commits})) if _has_ring(node, header) else "no ring",
        str(last.version) if last else "-",
        f"{len(_members_with_commit(array, last))} of {len(array.all_members)} members"
        if last
        else "-",
    )


def _has_ring(node: NodeEntry, header: AreaHeader) -> bool:
    return node.voter_index is not None and node.voter_index < header.area.ring_count


def _commits_of(array: ArrayMembers, node: NodeEntry) -> list[RingRecord]:
    """Return the array commits that `node` itself wrote to its commit ring, from all members."""
    return [
        record
        for device in array.all_members
        for ring in device.rings
        if ring.voter_index == node.voter_index
        for record in ring.records_of("array")
        if record.node_uuid == node.node_uuid
    ]


def _array_json(
    array: ArrayMembers, header: AreaHeader, nonces: dict[str, Nonce]
) -> dict[str, object]:
    newest = {lane: newest_record(array, lane) for lane in LANE_NAMES}
    return {
        "array_uuid": md_uuid(array.set_uuid),
        "cluster_name": header.cluster_name.encode("utf-8", "replace").decode(),
        "cluster_uuid": str(header.cluster_uuid),
        "generation": header.generation,
        "newest": {lane: _commit_json(array, header, record) for lane, record in newest.items()},
        "voters": [_voter_json(array, header, node) for node in header.nodes],
        "nonces": _nonce_json(nonces),
    }


def _uncreated_array_json(uuid: str, nonces: dict[str, Nonce]) -> dict[str, object]:
    """Describe an array known only from nonces, whose creation is unfinished or was abandoned."""
    return {
        "array_uuid": uuid,
        "cluster_name": None,
        "cluster_uuid": None,
        "generation": None,
        "newest": dict.fromkeys(LANE_NAMES),
        "voters": [],
        "nonces": _nonce_json(nonces),
    }


def _commit_json(
    array: ArrayMembers, header: AreaHeader, record: RingRecord | None
) -> dict[str, object] | None:
    if record is None:
        return None
    return {
        "term": record.term,
        "seq": record.seq,
        "node_uuid": str(record.node_uuid),
        "node": _author_name(record, header).encode("utf-8", "replace").decode(),
        "devices": _members_with_commit(array, record),
    }


def _voter_json(array: ArrayMembers, header: AreaHeader, node: NodeEntry) -> dict[str, object]:
    commits = _commits_of(array, node)
    last = max(commits, key=lambda record: record.version, default=None)
    return {
        "name": node.name.encode("utf-8", "replace").decode(),
        "uuid": str(node.node_uuid),
        "voter_index": node.voter_index,
        "has_ring": _has_ring(node, header),
        "boot_id": str(node.boot_id) if node.boot_id.int else None,
        "bitmap_slot": node.bitmap_slot,
        "commits": len({record.version for record in commits}),
        "newest": _commit_json(array, header, last),
    }


def _read_nonces(found: ScanResult, problems: list[MetadataError]) -> dict[str, Nonce]:
    members = [
        *found.ungrouped,
        *(device for array in found.arrays for device in array.all_members),
    ]
    nonces = {device.path: read_nonce(device, problems) for device in members}
    return {path: nonce for path, nonce in nonces.items() if nonce is not None}


def read_nonce(scanned_device: ScannedDevice, problems: list[MetadataError]) -> Nonce | None:
    """Return the device's nonce, or None. A damaged nonce is also appended to `problems`."""
    if scanned_device.size_bytes < NONCE_OFFSET_BYTES + BLOCK:
        return None
    try:
        with DeviceReader(scanned_device.path) as device:
            raw = device.read(NONCE_OFFSET_BYTES, BLOCK)
    except MetadataError as exc:
        problems.append(exc)
        return None
    if nonce_is_damaged(raw):
        location = DeviceLocation(scanned_device.path, NONCE_OFFSET_BYTES)
        advice = "it is ignored; the operation that wrote it is retried or cancelled"
        problems.append(BadChecksumError(location, "nonce block has a wrong checksum", advice))
    return decode_nonce(raw)


def _nonce_section(nonces: dict[str, Nonce]) -> Section:
    rows = tuple(
        (path, md_uuid(one.array), md_uuid(one.device), one.value.hex())
        for path, one in nonces.items()
    )
    text = "  a nonce identifies a new device until it has a member superblock"
    return Section("Nonces:", (text,), ("DEVICE", "ARRAY", "DEVICE UUID", "NONCE"), rows)


def _nonce_json(nonces: dict[str, Nonce]) -> list[dict[str, object]]:
    return [
        {"device": path, "device_uuid": md_uuid(one.device), "value": one.value.hex()}
        for path, one in nonces.items()
    ]
