"""`mdcinspect quorum-disk` for a quorum disk: each node's term, lease and stored commits."""

from mdcluster.errors import MdclusterError
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.errors import DamagedError, DeviceLocation, MetadataError
from mdcluster.tools.inspection.report import InspectionReport, Section
from mdcluster.witness.client import load_snapshot
from mdcluster.witness.disk import MAGIC, SLOTS, QuorumDisk

_COLUMNS = ("SLOT", "NODE", "UUID", "TERM", "LEASE MS", "WRITES")


def is_quorum_disk(path: str) -> bool:
    try:
        with DeviceReader(path) as device:
            return device.read(0, len(MAGIC)) == MAGIC
    except MetadataError:
        return False  # The error is reported later, when the device is read as a member.


def add_quorum_disk(report: InspectionReport, path: str) -> None:
    try:
        _report_disk(report, QuorumDisk(path))
    except MetadataError as error:
        report.problems.append(error)
    except MdclusterError as error:
        report.problems.append(
            DamagedError(DeviceLocation(path), str(error).removeprefix(f"{path}: "))
        )


def _report_disk(report: InspectionReport, disk: QuorumDisk) -> None:
    contents, slots_free = disk.read(), disk.count_free_slots()
    newest = max(contents.registers.values(), key=lambda one: one.snapshot_term, default=None)
    entries = load_snapshot(disk, newest).entries if newest and newest.snapshot_term else ()
    cluster = newest.cluster if newest else None
    nodes = [
        {
            "slot": disk.slots[node],
            "name": one.record.name,
            "uuid": node,
            "term": one.record.term,
            "lease_ms": one.record.lease_ms,
            "writes": one.serial,
        }
        for node, one in contents.registers.items()
    ]
    commits = [
        {"key": e.key, "name": e.state.name, "term": e.version.term, "seq": e.version.seq}
        for e in entries
    ]
    report.witnesses.append(
        {
            "path": disk.location,
            "uuid": contents.id,
            "cluster_uuid": cluster,
            "slots_free": slots_free,
            "nodes": nodes,
            "commits": commits,
        }
    )
    lines = (
        f"  cluster {cluster or 'none yet'}, {SLOTS - slots_free} of {SLOTS} slots used",
        *("  newest commit of {name}: (term, seq) = ({term}, {seq})".format(**c) for c in commits),
    )
    rows = tuple(tuple(map(str, node.values())) for node in nodes)
    title = f"{disk.location}: quorum disk {contents.id}"
    report.sections.append(Section(title, lines, _COLUMNS if rows else (), rows))
