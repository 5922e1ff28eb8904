"""The directory of a member's guest area, for `mdcinspect superblock`."""

from mdcluster.members.guest_area import read_copies
from mdcluster.metadata.errors import MetadataError
from mdcluster.metadata.guest_area import Directory, GuestRegion, Owner
from mdcluster.metadata.scan import ScannedDevice
from mdcluster.metadata.superblock import SECTOR
from mdcluster.tools.inspection.report import Section


def guest_directory(device: ScannedDevice, problems: list[MetadataError]) -> Directory | None:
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


def guest_section(directory: Directory) -> Section:
    generation = "unknown; the list is lost" if directory.is_lost else directory.generation
    rows = tuple(
        (guest, one.digest or "outdated", str(one.size_bytes))
        for guest, one in directory.guests.items()
    )
    columns = ("GUEST", "DIGEST", "BYTES") if rows else ()
    return Section("  Guest area:", (f"{'Generation':>15} : {generation}",), columns, rows)


def guest_json(directory: Directory) -> dict[str, object]:
    return {
        "generation": directory.generation,
        "lost": directory.is_lost,
        "guests": [
            {"uuid": guest, "digest": one.digest or None, "size_bytes": one.size_bytes}
            for guest, one in directory.guests.items()
        ],
    }
