"""Output of `mdcadm --detail`, including `--brief` and `--export`, in mdadm 4.2's format.

The format follows Detail.c (Detail), super1.c (detail_super1, brief_detail_super1), util.c (enough,
human_size) and lib.c (print_quoted). mdcadm adds rows such as "Running On" and "Waiting".
"""

import os
import re
from collections.abc import Iterator
from typing import Final

from mdcluster.control.arrays import (
    ArrayDetail,
    ArrayStateName,
    CheckInfo,
    Health,
    MemberInfo,
    MemberStateName,
    SyncKindName,
    SyncState,
)
from mdcluster.control.failover import guest_lines, restriction_text, settings_of, summary
from mdcluster.control.remembered import start_text
from mdcluster.formatting import format_local, human_size, plural, printable, shell_value
from mdcluster.tools.layout import message_lines, wrap
from mdcluster.tools.output import array_link, array_path, duration
lazy from mdcluster.tools.render.advice import in_order_of_action
lazy from mdcluster.tools.render.health import EXIT_CODES, describe_wait

_SYNC_LABELS: Final = {
    SyncKindName.RESYNC: ("resyncing", "Resync"),
    SyncKindName.BITMAP: ("resyncing", "Resync"),
    SyncKindName.REPAIR: ("resyncing", "Resync"),
    SyncKindName.RECOVER: ("recovering", "Rebuild"),
    SyncKindName.CHECK: ("checking", "Check"),
}
_MEMBER_STATE_LABELS: Final = {
    MemberStateName.IN_SYNC: " active sync",
    MemberStateName.RECOVERING: " spare rebuilding",
    MemberStateName.SPARE: " spare",
    MemberStateName.FAULTY: " faulty",
}
_ORDERING_TEXTS: Final = {
    "flush+fua": "made durable by flushes and FUA",
    "flush": "made durable by flushes",
    "drain": "durable without flushes",
    "fsync": "made durable by fsync",
}


def roles_in_sync(array: ArrayDetail) -> list[bool]:
    roles = {member.role for member in array.members if member.state is MemberStateName.IN_SYNC}
    return [role in roles for role in range(array.raid_disks)]


def has_all_data(array: ArrayDetail) -> bool:
    """Return whether the in-sync members hold all of the data, like mdadm's enough() in util.c."""
    there = roles_in_sync(array)
    near, far = array.layout & 255, array.layout >> 8 & 255
    if array.level != 10 or not there or not near * far:
        return any(there)
    disks = len(there)
    firsts = range(0, near * disks, near)
    return all(any(there[(first + n) % disks] for n in range(near * far)) for first in firsts)


def test_exit_code(array: ArrayDetail) -> int:
    """Return the `--test` exit code: 0 healthy, 1 degraded, 2 unusable, 4 stopped on this node."""
    if array.stopped_here:
        return 4
    if array.state is ArrayStateName.INACTIVE or not has_all_data(array):
        return 2
    return EXIT_CODES[array.health or Health.BLOCKED]


def md_uuid(text: str) -> str:
    digits = text.replace("-", "").replace(":", "")
    if len(digits) != 32:
        return printable(text)
    return ":".join(digits[at : at + 8] for at in range(0, 32, 8))


def state_text(array: ArrayDetail) -> str:
    if array.state is ArrayStateName.INACTIVE:
        return "inactive, forked" if array.forked else "inactive"
    words: list[str] = [array.state]
    if array.readonly:
        words.append("readonly")
    if not all(roles_in_sync(array)):
        words.append("degraded" if has_all_data(array) else "FAILED")
    if array.forked:
        words.append("forked")
    if array.health is Health.BLOCKED:
        words.append("blocked")
    sync = array.sync
    if sync is not None:
        words.append(_SYNC_LABELS[sync.kind][0])
    text = ", ".join(words)
    if sync is not None and sync.state is not SyncState.RUNNING:
        text += " (DELAYED)" if sync.delayed else f" ({sync.state.upper()})"
    return text


def detail_text(array: ArrayDetail, typed_path: str = "", width: int = 0) -> str:
    """Format the report. With a terminal's `width`, a problem may take several lines."""
    blocks = (
        _header_rows(array, typed_path),
        _device_count_rows(array),
        _layout_rows(array),
        _identity_rows(array),
        _failure_rows(array, width),
        _problem_rows(array, width),
        ("",),
        _member_table(array),
    )
    return "".join(f"{line}\n" for block in blocks for line in block)


def _row(label: str, value: object) -> str:
    return f"{label:>18} : {value}"


def _layout_text(layout: int) -> str:
    """Format a RAID10 layout, such as "near=2" (util.c, print_r10_layout)."""
    near, far = layout & 255, layout >> 8 & 255
    parts = [f"near={near}"] if near != 1 else []
    if far != 1:
        parts.append(f"{'offset' if layout & 0x10000 else 'far'}={far}")
    return ", ".join(parts) or "NO REDUNDANCY"


def _size_text(sectors: int) -> str:
    return f"{sectors // 2}{human_size(sectors << 9)}"


def _header_rows(array: ArrayDetail, typed_path: str) -> Iterator[str]:
    yield f"{printable(typed_path) or array_path(printable(array.name))}:"
    yield _row("Version", "1.2")
    if array.created_s:
        yield _row("Creation Time", format_local(array.created_s))
    yield _row("Raid Level", f"raid{array.level}")
    if array.array_sectors:
        yield _row("Array Size", _size_text(array.array_sectors))
    yield _row("Used Dev Size", _size_text(array.size_sectors))
    yield _row("Raid Devices", array.raid_disks)
    yield _row("Total Devices", len(array.members))
    yield _row("Persistence", "Superblock is persistent")
    yield ""
    if array.bitmap is not None:
        yield _row("Intent Bitmap", "Internal(Clustered)")
        yield ""
    if array.updated_s:
        yield _row("Update Time", format_local(array.updated_s))
    yield _row("State", f"{state_text(array)} ")  # mdadm also prints the trailing space.


def _device_count_rows(array: ArrayDetail) -> Iterator[str]:
    """Yield the device counts. As in md.c (get_array_info), a rebuilding member is a spare."""
    states = [member.state for member in array.members if not member.snapshot]
    active, failed = states.count(MemberStateName.IN_SYNC), states.count(MemberStateName.FAULTY)
    working = len(states) - failed
    yield _row("Active Devices", active)
    if working:
        yield _row("Working Devices", working)
    yield _row("Failed Devices", failed)
    yield _row("Spare Devices", working - active)
    yield ""


def _layout_rows(array: ArrayDetail) -> Iterator[str]:
    if array.level == 10:
        yield _row("Layout", _layout_text(array.layout))
        yield _row("Chunk Size", f"{array.chunk_sectors // 2}K")
        yield ""
    yield _row("Consistency Policy", "resync" if array.bitmap is None else "bitmap")
    yield ""
    sync = array.sync
    if sync is not None and sync.state is SyncState.RUNNING:
        percent = min(sync.position_sectors * 100 // max(sync.end_sectors, 1), 100)
        yield f"    {_SYNC_LABELS[sync.kind][1]:>7} Status : {percent}% complete"
        yield ""


def _failover_rows(array: ArrayDetail) -> Iterator[str]:
    if info := array.failover:
        rows = {"Failover": summary(info), **settings_of(info)}
        if array.nbd_uri and any(volume.mount_point for volume in info.volumes):
            rows["Mounts"] += "; mounting is left to start_program"
        for label, text in rows.items():
            texts = guest_lines(info) if label == "Guests" else [text]
            yield from (_row(label, printable(one)) for one in texts if one)
            if label == "Guests" and (restriction := restriction_text(info)):
                yield _row("Restriction", printable(restriction))
        yield from (_row("Failed Start", printable(start_text(x))) for x in info.failed_starts)


def _identity_rows(array: ArrayDetail) -> Iterator[str]:
    yield _row("Name", printable(array.set_name or array.name))
    if array.cluster:
        yield _row("Cluster Name", printable(array.cluster))
    yield _row("UUID", md_uuid(array.uuid))
    yield _row("Events", array.events)
    if array.exclusive:
        use = ("not activated", "activated", "migrating")[min(len(array.running), 2)]
        if array.running[1:] and array.failover and not array.failover.migration:
            use = f"activated on {len(array.running)} nodes for their guests"
        yield _row("Exclusive", f"yes, {use}")
    yield from _node_rows(array)
    yield from _failover_rows(array)
    if array.stopped_here:
        yield _row("This Node", "stopped")
    if array.nbd_uri:
        yield _row("NBD Address", printable(array.nbd_uri))
    members = sorted(array.members, key=lambda member: member.number)
    for member in members:
        if member.ordering:  # This row has no path, as scripts grep for paths in the device table.
            text = f"{member.write_cache}, {_ORDERING_TEXTS.get(member.ordering, member.ordering)}"
            text += "; declared protected" if member.uuid in array.protected_cache else ""
            yield _row(f"Member {member.number} Cache", printable(text))
    if thin := [str(member.number) for member in members if member.thin]:
        yield _row("Thin Members", ", ".join(thin))
    yield from _site_rows(array)
    yield from _snapshot_rows(array)
    if array.block_bytes != 512:
        yield _row("Block Size", f"{array.block_bytes} bytes")
    if array.unreadable:
        spans = (f"{first}-{first + count - 1}" for first, count in array.unreadable)
        yield _row("Unreadable", f"sectors {', '.join(spans)}")
    yield from _check_rows(array)


def _check_rows(array: ArrayDetail) -> Iterator[str]:
    if repair := array.crash_repair:
        percent = repair.position_sectors * 100 // max(repair.end_sectors, 1)
        yield _row("Crash Repair", f"{repair.state}, {percent}% done")
    if array.unfinished:
        yield _row("Unfinished", printable(array.unfinished.text))
    if check := array.last_check:
        yield _row("Last Check", f"{format_local(check.started_s)}, {check_result_text(check)}")
    if array.mismatched_sectors:
        sectors = plural(array.mismatched_sectors, "sector")
        yield _row("Mismatches", f"{sectors} at the last check or repair")
    for first, count, groups in array.mismatches:
        # Members go by number, as scripts grep for their paths in the device table.
        agreeing = " vs ".join("=".join(map(str, group)) for group in groups)
        who = f"members {agreeing}" if groups else "in places"
        yield _row("Copies Differ", f"sectors {first}-{first + count - 1}, {who}")


def check_result_text(check: CheckInfo) -> str:
    if not (count := check.mismatched_sectors):
        return "no mismatches"
    if check.kind is SyncKindName.REPAIR:
        verb = "repaired"
    else:
        verb = "differs" if count == 1 else "differ"
    return f"{plural(count, 'sector')} {verb}"


def _node_rows(array: ArrayDetail) -> Iterator[str]:
    silent = [name for name in array.running if array.health and name not in array.serving]
    if serving := [name for name in array.running if name not in silent]:
        yield _row("Running On", printable(", ".join(serving)))
    if silent:
        yield _row("Not Fenced Yet", printable(", ".join(silent)))


def _failure_rows(array: ArrayDetail, width: int) -> Iterator[str]:
    for number, cause, last_s, recent in array.failures:
        # This row has no path, as scripts grep for paths in the device table.
        own = (m.path or m.former_path for m in array.members if m.number == number)
        with_blanks = "".join(f"{re.escape(path)}|" for path in own if " " in path)
        text = re.sub(with_blanks + r"(?<![^\s'(])/\S*[^\s:,;')]", "the disk", cause)
        if last_s:
            count = f" ({plural(recent, 'time')} in 30 days)" if recent else ""
            text = f"{format_local(last_s)}{count}, {text}"
        label = _row(f"Member {number} Failure", "")
        yield from wrap(printable(text), width, label, " " * len(label))


def _problem_rows(array: ArrayDetail, width: int) -> Iterator[str]:
    indent = " " * len(_row("", ""))
    if array.problems:
        yield _row("Health", array.health)
        has_writer = all(problem.cause != "writer" for problem in array.problems)
        for problem in in_order_of_action(array.problems, has_writer=has_writer):
            text, cures = printable(describe_wait(problem)), problem.cures if width else ()
            yield from message_lines(text, cures, width, _row("Problem", ""), indent)
    reported = {problem.key for problem in array.problems}
    for wait in (one for one in array.waiting if one.key not in reported):
        text = f"{wait.subject}: {wait.reason} (for {duration(wait.since_ms)})"
        yield from wrap(printable(text), width, _row("Waiting", ""), indent)


def _site_rows(array: ArrayDetail) -> Iterator[str]:
    for site in array.sites:
        numbers = sorted(member.number for member in array.members if member.uuid in site.members)
        copy = "full copy" if site.complete else "NO full copy"
        noun = "members" if len(numbers) > 1 else "member"
        members = f"{noun} {', '.join(map(str, numbers))}"
        yield _row("Site", printable(f"{site.name}: {copy}, {members}"))


def _snapshot_rows(array: ArrayDetail) -> Iterator[str]:
    if (snapshot := array.snapshot) is None:
        return
    if snapshot.uuid == array.uuid:
        yield _row("Split From", printable(snapshot.array))
    else:
        where = f", assembled on {', '.join(snapshot.readers)}" if snapshot.readers else ""
        yield _row(
            "Snapshot", printable(f"{snapshot.name}, {format_local(snapshot.created_s)}{where}")
        )
    yield _row("Split Pause", f"{snapshot.pause_ms} ms" if snapshot.ready else "not confirmed yet")
    yield _row("Rejoin Copies", "changed chunks" if snapshot.by_bitmap else "everything")


def _member_table(array: ArrayDetail) -> Iterator[str]:
    """Yield the device table: each RAID slot and its replacement, then spare and faulty members."""
    yield "    Number   Major   Minor   RaidDevice State"
    first = {m.role: m for m in array.members if m.role >= 0 and not m.replacement}
    second = {m.role: m for m in array.members if m.role >= 0 and m.replacement}
    shown = []
    for role in range(array.raid_disks):
        rows = [by_role[role] for by_role in (first, second) if role in by_role]
        shown += rows
        if not rows:
            yield f"       -   {0:5d}    {0:5d}    {role:5d}      removed"
        for member in rows:
            yield _member_row(array, member, f"{role:5d}")
    others = [m for m in array.members if not any(m is one for one in shown)]
    if others:
        yield ""
    for member in sorted(others, key=lambda one: one.number):
        yield _member_row(array, member, "    -")


def _member_row(array: ArrayDetail, member: MemberInfo, role: str) -> str:
    state = " split" if member.snapshot else _MEMBER_STATE_LABELS[member.state]
    if member.state is MemberStateName.IN_SYNC:
        state += _mirror_set_suffix(array, member.role)
    if member.uuid in array.write_mostly:
        state += " writemostly"
    if member.path in array.forked:
        state += " forked"
    was = f" (was {printable(member.former_path)})" if member.former_path else ""
    path = printable(member.path) or f"missing{was}"
    columns = f"{member.number:5d}   {member.major:5d}    {member.minor:5d}    {role}"
    return f"   {columns}     {state}   {path}"


def _mirror_set_suffix(array: ArrayDetail, role: int) -> str:
    """Return mdadm's suffix, such as " set-A", for the RAID10 mirror set of `role`, or ""."""
    copies = array.layout & 255
    plain_near = array.level == 10 and array.layout >> 8 == 1 and 0 < copies <= 26
    if not plain_near or array.raid_disks % copies:
        return ""
    return f" set-{chr(ord('A') + role % copies)}"


def quoted(text: str) -> str:
    """Quote `text` if it has blanks or quotes. Text with both kinds of quote is not handled."""
    if not any(char in text for char in " \t'\""):
        return text
    quote = "'" if '"' in text else '"'
    return f"{quote}{text}{quote}"


def brief_text(array: ArrayDetail, verbose: bool = False, no_devices: bool = False) -> str:
    inactive = array.state is ArrayStateName.INACTIVE
    words = ["INACTIVE-ARRAY" if inactive else "ARRAY", array_path(printable(array.name))]
    if verbose:
        words += [f"level=raid{array.level}", f"num-devices={array.raid_disks}"]
    words.append("metadata=1.2")
    idle = (MemberStateName.SPARE, MemberStateName.RECOVERING)
    spares = sum(member.state in idle for member in array.members)
    if spares:
        words.append(f"spares={spares}")
    name = quoted(printable(array.set_name or array.name))
    words += [f"name={name}", f"UUID={md_uuid(array.uuid)}"]
    line = " ".join(words)
    paths = sorted(printable(member.path) for member in array.members if member.path)
    if verbose and paths and not no_devices:
        line += f"\n   devices={','.join(paths)}"
    return line + "\n"


def export_text(array: ArrayDetail) -> str:
    name = printable(array.name)
    lines = [
        f"MD_LEVEL=raid{array.level}",
        f"MD_DEVICES={array.raid_disks}",
        "MD_METADATA=1.2",
        f"MD_UUID={md_uuid(array.uuid)}",
        f"MD_DEVNAME={shell_value(array_link(name).removeprefix('/dev/md/'))}",
        f"MD_NAME={shell_value(array.set_name or array.name)}",
    ]
    keys: set[str] = set()
    for member in array.members:
        base = os.path.basename(member.path) or f"missing_{member.number}"
        key = "dev_" + "".join(char if char.isascii() and char.isalnum() else "_" for char in base)
        if key in keys:  # Base names can collide, as in /dev/vg1/data and /dev/vg2/data.
            key += f"_{member.number}"
        keys.add(key)
        lines.append(f"MD_DEVICE_{key}_ROLE={member.role if member.role >= 0 else 'spare'}")
        if member.path:
            lines.append(f"MD_DEVICE_{key}_DEV={shell_value(member.path)}")
    return "\n".join(lines) + "\n"
