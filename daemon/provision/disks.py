"""Read-only survey of this host's disks as candidates for members, reservations and the witness."""

from pathlib import Path

from mdcluster.control.provision import DiskInfo
from mdcluster.errors import MdclusterError
from mdcluster.fence.reservations.commands import Lun, ReservationError
from mdcluster.fence.reservations.power_loss import why_forgetful
from mdcluster.host import blockdev
from mdcluster.members.discovery.device_scan import DeviceScan, lock_exclusive, scan_device
from mdcluster.members.discovery.disks import stable_name
from mdcluster.members.errors import MembersError
from mdcluster.witness.disk import QuorumDisk


def describe(path: str) -> DiskInfo:
    seen = scan_device(path)
    contents, reservable = _describe_contents(seen), False
    if not contents and (lun := Lun(path)).instance_id:
        try:
            lun.check_support()
            reservable = not lun.paths()[0].status().keys
            contents = "" if reservable else "another cluster's reservation keys"
            reservable &= not why_forgetful(path)
        except ReservationError:
            pass
    device = blockdev.sysfs_dir(path)
    serial = _serial(path, device) if device else ""
    name, used = stable_name(path), bool(seen.witness_id) and _is_used_witness(path)
    return DiskInfo(name, serial, seen.size_bytes, contents, reservable, seen.witness_id, used)


def _is_used_witness(path: str) -> bool:
    try:
        return bool(QuorumDisk(path).read().registers)
    except MdclusterError:  # A damaged quorum disk counts as used.
        return True


def _describe_contents(seen: DeviceScan) -> str:
    if seen.problem:
        return seen.problem
    if seen.superblock is not None or seen.md_problem or seen.member_ids is not None:
        return "md metadata"
    if seen.foreign_data:
        return seen.foreign_data
    try:
        lock_exclusive(seen.path).release()
    except MembersError:
        return "data that is in use"
    return ""


def _serial(path: str, device: Path) -> str:
    disks = blockdev.disks_below(device)
    if any(
        blockdev.read_attribute(one, "size") != blockdev.read_attribute(device, "size")
        for one in disks
    ):
        return ""
    if wwid := blockdev.wwid(path):
        return wwid
    return blockdev.read_attribute(disks[0], "serial") if len(disks) == 1 else ""
