"""`mdcadm --query` and `mdcadm --examine-badblocks`.

`--query` asks the daemon about names that are not local devices, which may be cluster arrays. It
also asks about cluster members, because the local kernel cannot know whether other nodes use them.
The output follows mdadm 4.2, Query.c and super1.c (examine_badblocks_super1).
"""

import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

from mdcluster.errors import MdclusterError
from mdcluster.formatting import human_size_brief, printable
from mdcluster.host.blockdev import is_error_gate, read_attribute
from mdcluster.metadata import examine, scan
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.errors import MetadataError, UnsupportedError
from mdcluster.metadata.plain_md import bad_extents
from mdcluster.metadata.superblock import FEATURE_BAD_BLOCKS, SECTOR, Superblock
from mdcluster.tools.cli.command import Command
from mdcluster.tools.cli.grammar import verb_suggestion
from mdcluster.tools.cli.values import array_name
from mdcluster.tools.mdadm.examine import examine_member
from mdcluster.tools.output import Output
lazy from mdcluster.control.arrays import ArrayDetail, ArrayStateName, MemberStateName
lazy from mdcluster.control.client import Client, socket_path
lazy from mdcluster.tools import queries

_SYSFS: Final = Path("/sys/dev/block")


def query(command: Command, output: Output) -> int:
    """Print whether each device is an md array or a member. Return 1 if one cannot be opened."""
    code, documents = 0, []
    for path in command.devices:
        try:
            number = _device_number(path)
        except (OSError, ValueError) as error:
            if (found := _query_cluster_array(path, command)) is not None:
                documents.append(_query_json(path, found[0], None, None))
                output.print("" if command.has("json") else found[1])
                continue
            why = error.strerror if isinstance(error, OSError) else str(error)
            output.error(f"cannot open {path}: {why}{verb_suggestion(path)}")
            code = 1
            continue
        array = _read_md_array(number)
        one = _superblock(path, output)
        activity, user = _member_state_and_array(path, one, number, command)
        documents.append(_query_json(path, array, one, user))
        if not command.has("json"):
            output.print(_query_text(path, array, one, activity, user))
    if command.has("json"):
        output.print_json({"devices": documents})
    return code


def _query_cluster_array(
    word: str, command: Command
) -> tuple[dict[str, object] | None, str] | None:
    try:
        array = _detail(array_name(word), command)
    except MdclusterError:
        return None
    level = examine.level_name(array.level)
    if array.state is ArrayStateName.INACTIVE:
        option = "--activate" if array.exclusive else "--assemble"
        option = "--failover-resume" if array.failover else option
        advice = f"Use mdcadm {option} to start it."
        return None, f"{printable(word)}: inactive {level} array.  {advice}\n"
    data: dict[str, object] = {
        "level": level,
        "raid_devices": array.raid_disks,
        "spares": sum(member.state is MemberStateName.SPARE for member in array.members),
        "size_bytes": array.array_sectors * SECTOR,
    }
    return data, _array_text(word, data, "mdcadm")


def _detail(name: str, command: Command) -> ArrayDetail:
    with Client(socket_path(command.options.get("socket"))) as client:
        return queries.detail(client, name)


def _superblock(path: str, output: Output) -> Superblock | None:
    """Return the superblock, even with a wrong checksum. Report unsupported metadata versions."""
    device = scan.read_member(path, with_rings=False)
    found = examine_member(device)
    if found is not None:
        return found.superblock
    for problem in device.problems:
        if isinstance(problem, UnsupportedError):
            output.error(str(problem))
    return None


def _device_number(path: str) -> str | None:
    """Return "major:minor", or None for a regular file. Raise OSError if it cannot be opened."""
    os.close(os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC))
    status = os.stat(path)
    is_block = stat.S_ISBLK(status.st_mode)
    return f"{os.major(status.st_rdev)}:{os.minor(status.st_rdev)}" if is_block else None


def _read_md_array(number: str | None) -> dict[str, object] | None:
    if number is None:
        return None
    md = _SYSFS / number / "md"
    try:
        disks = int((md / "raid_disks").read_text().split()[0])
        states = [path.read_text() for path in md.glob("dev-*/state")]
        return {
            "level": (md / "level").read_text().strip(),
            "raid_devices": disks,
            "spares": sum("spare" in state.split(",") for state in states),
            "size_bytes": int((_SYSFS / number / "size").read_text()) * SECTOR,
        }
    except OSError, ValueError, IndexError:
        return None


def _array_using_device(number: str | None) -> str | None:
    """Return the path of the md array that holds this device, directly or through an error gate."""
    holders = sorted((_SYSFS / number).glob("holders/*")) if number else []
    for holder in holders:
        if holder.name.startswith("md"):
            return f"/dev/{holder.name}"
        if is_error_gate(holder) and (array := _array_using_device(read_attribute(holder, "dev"))):
            return array
    return None


def _member_state_and_array(
    path: str, superblock: Superblock | None, number: str | None, command: Command
) -> tuple[str, str | None]:
    """Return the member's state for `--query`, such as "active", and the path of its array.
    Without a daemon, a cluster member unused here is "undetected", as other nodes may use it."""
    if superblock is not None and superblock.has_guard_bit:
        with suppress(MdclusterError):
            array = _detail(str(superblock.set_uuid), command)
            if not array.running:
                return "inactive", None
            used = any(_same_device(member.path, path) for member in array.members)
            return "active" if used else "mismatch", f"/dev/md/{array.name}"
    user = _array_using_device(number)
    unused = "undetected" if superblock is not None and superblock.has_guard_bit else "inactive"
    return "active" if user else unused, user


def _same_device(one: str, other: str) -> bool:
    try:
        return os.path.samefile(one, other)
    except OSError:
        return False


def _query_text(
    path: str,
    array: dict[str, object] | None,
    superblock: Superblock | None,
    activity: str,
    user: str | None,
) -> str:
    name = printable(path)
    text = f"{name}: is not an md array\n" if array is None else _array_text(path, array, "mdadm")
    if superblock is None:
        return text
    return text + (
        f"{name}: device {superblock.dev_number} in {superblock.raid_disks} device {activity} "
        f"{examine.level_name(superblock.level) or '(null)'} {user or 'array'}.  "
        "Use mdadm --examine for more detail.\n"
    )


def _array_text(path: str, array: dict[str, object], program: str) -> str:
    spares = array["spares"]
    size = human_size_brief(int(str(array["size_bytes"])), binary=True)
    return (
        f"{printable(path)}: {size} {array['level']} {array['raid_devices']} devices, "
        f"{spares} spare{'' if spares == 1 else 's'}. Use {program} --detail for more detail.\n"
    )


def _query_json(
    path: str, array: dict[str, object] | None, superblock: Superblock | None, user: str | None
) -> dict[str, object]:
    member = None if superblock is None else examine.as_dict(superblock)
    names = ("array_uuid", "name", "level", "raid_devices", "device_number", "device_role")
    return {
        "device": printable(path),
        "array": array,
        "member": None if member is None else {name: member[name] for name in (*names, "guarded")},
        "used_by": user,
    }


def badblocks(command: Command, output: Output) -> int:
    """Print each member's bad block log. Return 1 if a device is unreadable or not a member."""
    code, documents = 0, []
    for path in command.devices:
        try:
            with DeviceReader(path) as device:
                one = _superblock(path, output)
                extents = None if one is None else bad_extents(device, one)
        except MetadataError as exc:
            code = 1
            output.error(str(exc))
            continue
        if one is None:
            code = 1
            output.error(f"No md superblock detected on {path}")
            continue
        listed = None if extents is None else [list(extent) for extent in extents]
        documents.append({"device": printable(path), "extents_sectors": listed})
        if not command.has("json"):
            output.print(_bad_blocks_text(printable(path), one, extents))
    if command.has("json"):
        output.print_json({"members": documents})
    return code


def _bad_blocks_text(path: str, one: Superblock, extents: list[tuple[int, int]] | None) -> str:
    if extents is None:
        return f"No bad-blocks list configured on {path}\n"
    if not one.feature_map & FEATURE_BAD_BLOCKS:
        return f"Bad-blocks list is empty in {path}\n"
    rows = "".join(f"{sector:20} for {sectors} sectors\n" for sector, sectors in extents)
    return f"Bad-blocks on {path}:\n{rows}"
