"""`mdcadm --examine`, which needs no daemon. It follows mdadm 4.2's Examine.c and super1.c."""

import socket
from dataclasses import replace
from glob import iglob
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

from mdcluster.formatting import printable
from mdcluster.metadata import errors, examine, plain_md, scan
from mdcluster.metadata import superblock as sb
from mdcluster.metadata.bitmap import BITMAP_HEADER_BYTES
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.superblock import Superblock
from mdcluster.tools.cli.command import Command
from mdcluster.tools.cli.values import UsageError
from mdcluster.tools.mdadm.examine_other import examine_with_mdadm, has_raid_metadata
from mdcluster.tools.output import Output, array_link
from mdcluster.tools.render.detail import quoted
lazy from mdcluster.host.mdadmconf import device_patterns
lazy from mdcluster.tools.inspection.forks import find_forks


class ExaminedMember(NamedTuple):
    member: scan.ScannedDevice
    superblock: Superblock
    stored_checksum: int | None = None  # set only if it is wrong or the device is truncated


def run(command: Command, output: Output) -> int:
    """Print each device's superblock. Return 1 if a device has none.

    As in mdadm, a superblock is printed even if its checksum is wrong or the device is truncated.
    The problem is then reported on stderr. `--scan` without devices examines the devices in
    mdadm.conf's DEVICE lines, or all block devices if there are no such lines.
    """
    paths = [path for path in command.devices if path]
    if not paths:
        if not command.has("scan"):
            raise UsageError("No devices to examine")
        paths = _all_devices(command.options.get("config"))
    members = [scan.read_member(path, with_rings=False) for path in paths]
    forks = _fork_errors(members)
    if command.has("json"):
        found = [replace(m, problems=(*m.problems, *forks.get(m.path, ()))) for m in members]
        return _print_members(found, command, output)
    code = 0
    # With `--brief` all devices form one batch, because an ARRAY line covers several members.
    for batch in [members] if command.brief else [[device] for device in members]:
        theirs = [device for device in batch if _needs_real_mdadm(device, command)]
        paths = [device.path for device in batch]
        batch_code = examine_with_mdadm(command, paths, output) if theirs else None
        if batch_code is None:
            for device in theirs:
                output.error(
                    f"{device.path}: skipped: install mdadm to read metadata other than 1.2"
                )
            batch_code = _print_members(
                [one for one in batch if one not in theirs], command, output
            )
            batch_code |= bool(theirs) and not command.brief
        code |= batch_code
    for (fork,) in forks.values():
        output.error(str(fork))
    return code


def _fork_errors(members: list[scan.ScannedDevice]) -> dict[str, tuple[errors.MetadataError]]:
    """Return an error, by device path, for each array whose members have diverged (forked)."""
    if sum(m.superblock is not None and m.superblock.has_guard_bit for m in members) < 2:
        return {}
    return {fork.location.path: (fork,) for fork in find_forks(members)}


def _needs_real_mdadm(device: scan.ScannedDevice, command: Command) -> bool:
    if command.options.get("metadata", "1.2") not in ("1.2", "1", "default"):
        return True
    first = device.problems[0] if device.problems and device.superblock is None else None
    if isinstance(first, errors.NoSuperblockError):
        return has_raid_metadata(device.path)
    return isinstance(first, errors.UnsupportedError)


def _print_members(members: list[scan.ScannedDevice], command: Command, output: Output) -> int:
    found = [examine_member(device) for device in members]
    code = 0
    for device, one in zip(members, found, strict=True):
        skipped = one is None and _skip_silently(device, command)
        if one is None and not skipped:
            code = 1
        if device.superblock is None and not skipped:
            output.error(_no_superblock_message(device))
    good = [one for one in found if one is not None]
    if command.has("json"):
        pairs = zip(members, found, strict=True)
        output.print_json({"members": [_as_json(device, one) for device, one in pairs]})
    elif command.brief:
        output.print(_array_lines(good, verbose=command.verbosity > 0))
    else:
        for one in good:
            _print_member(one, command, output)
    return code


def _skip_silently(device: scan.ScannedDevice, command: Command) -> bool:
    if any(isinstance(problem, errors.DeviceError) for problem in device.problems):
        return command.has("scan")
    return command.brief


def _all_devices(config: str | None) -> list[str]:
    """List the devices to scan, with each DEVICE glob in reverse order (mdadm's conf_get_devs)."""
    words = device_patterns(config) or ["partitions"]
    paths: list[str] = []
    for word in words:
        if "/" in word:
            paths += sorted(islice(iglob(word), scan.MAX_DEVICES), reverse=True)
    if "partitions" in words:
        paths += reversed(_partitions())
    return paths[: scan.MAX_DEVICES]


def _partitions() -> list[str]:
    try:
        lines = Path("/proc/partitions").read_text().splitlines()[2:]
    except OSError as error:
        raise UsageError(f"cannot read /proc/partitions: {error.strerror}", 1) from None
    return [f"/dev/{line.split()[-1]}" for line in lines if line.strip()]


def examine_member(scanned_device: scan.ScannedDevice) -> ExaminedMember | None:
    """Return the superblock to print, even if it is damaged, or None if the device has none."""
    if scanned_device.superblock is not None:
        return ExaminedMember(scanned_device, scanned_device.superblock)
    shows = (errors.BadChecksumError, errors.TooSmallError)
    if not any(isinstance(problem, shows) for problem in scanned_device.problems):
        return None
    try:
        with DeviceReader(scanned_device.path) as device:
            raw = device.read(sb.SUPER_OFFSET_BYTES, sb.SUPER_BYTES)
        location = errors.DeviceLocation(scanned_device.path, sb.SUPER_OFFSET_BYTES)
        return ExaminedMember(
            scanned_device, sb.decode(raw, location, verify_checksum=False), sb.stored_checksum(raw)
        )
    except errors.MetadataError:
        return None


def _print_member(one: ExaminedMember, command: Command, output: Output) -> None:
    device = one.member
    if command.has("export"):
        output.print(examine.export_text(one.superblock))
        return
    host, owner = socket.gethostname(), _md_cluster_name(one)
    text = examine.examine_text(one.superblock, device.size_bytes, host, one.stored_checksum, owner)
    output.print(f"{printable(device.path)}:\n{text}")
    if one.stored_checksum is None:
        for problem in device.problems:
            output.error(str(problem))


def _md_cluster_name(one: ExaminedMember) -> str:
    found = one.superblock
    at = sb.SUPER_OFFSET_BYTES + found.bitmap_offset * sb.SECTOR
    if not found.feature_map & sb.FEATURE_BITMAP or at < 0:
        return ""
    try:
        with DeviceReader(one.member.path) as device:
            head = plain_md.decode_bitmap_header(device.read(at, BITMAP_HEADER_BYTES))
    except errors.MetadataError:
        return ""
    if not head.nodes or not head.looks_valid or head.uuid != found.set_uuid.bytes:
        return ""
    return head.cluster_name.split(b"\0")[0].decode("utf-8", "surrogateescape")


def _no_superblock_message(device: scan.ScannedDevice) -> str:
    if not device.problems or isinstance(device.problems[0], errors.NoSuperblockError):
        return f"No md superblock detected on {device.path}."
    return str(device.problems[0])


def _as_json(device: scan.ScannedDevice, one: ExaminedMember | None) -> dict[str, object]:
    return {
        "device": printable(device.path),
        "size_bytes": device.size_bytes,
        "superblock": None if one is None else examine.as_dict(one.superblock),
        "problems": [problem.as_dict() for problem in device.problems],
    }


_ARRAY_IDENTITY_FIELDS: Final = (
    "set_uuid", "ctime", "level", "layout", "size_sectors", "chunksize_sectors", "raid_disks",
)  # fmt: skip
"""Fields that mdadm compares to group members into arrays (super1.c, compare_super1)."""


def _array_lines(members: list[ExaminedMember], verbose: bool) -> str:
    """Format one ARRAY line per array, in reverse order of discovery as mdadm does."""
    groups: dict[tuple[object, ...], list[ExaminedMember]] = {}
    for one in members:
        key = tuple(getattr(one.superblock, name) for name in _ARRAY_IDENTITY_FIELDS)
        groups.setdefault(key, []).append(one)
    return "".join(_array_line(found, verbose) for found in reversed(groups.values()))


def _array_line(found: list[ExaminedMember], verbose: bool) -> str:
    newest = max((one.superblock for one in found), key=lambda one: one.events)
    name = printable(newest.set_name)
    line = "ARRAY "
    if name:
        line += array_link(name.partition(":")[2] or name) + " "
    if verbose:
        line += f" level={examine.level_name(newest.level)}"
    line += " metadata=1.2 "
    if verbose:
        line += f"num-devices={newest.raid_disks} "
    line += f"UUID={sb.md_uuid(newest.set_uuid)}" + (f" name={quoted(name)}" if name else "") + "\n"
    spares = sum(one.superblock.role >= sb.ROLE_FAULTY for one in found)
    more = f"   spares={spares}" if spares else ""
    if verbose:
        more += f"   devices={','.join(printable(one.member.path) for one in found)}"
    return line + (more + "\n" if more else "")
