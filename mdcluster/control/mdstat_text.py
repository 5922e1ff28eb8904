"""Rendering of cluster arrays in the exact format of /proc/mdstat, which monitoring tools parse.

Source: linux drivers/md/md.c (md_seq_show, status_resync), raid1.c and raid10.c (status),
md-bitmap.c (md_bitmap_status).
"""

import os
import re
from collections.abc import Container, Iterator, Sequence
from typing import Final

from mdcluster.control.arrays import (
    ArrayStateName,
    BitmapInfo,
    MdstatArray,
    MemberInfo,
    MemberStateName,
    SyncInfo,
    SyncKindName,
    SyncState,
    eta_of_all_syncs_s,
)
from mdcluster.formatting import printable
from mdcluster.host.devnames import kernel_names

_PERSONALITIES: Final = ("raid1", "raid10")
_SYNC_LABELS: Final = {
    SyncKindName.RESYNC: "resync",
    SyncKindName.BITMAP: "resync",
    SyncKindName.REPAIR: "resync",
    SyncKindName.RECOVER: "recovery",
    SyncKindName.CHECK: "check",
}
_BITS_PER_PAGE: Final = 2048  # PAGE_COUNTER_RATIO of md-bitmap.h

_Rendered = tuple[MdstatArray, str, list[str]]  # an array, its device name and its lines
_DELAYED: Final = "resync=DELAYED"
_PERSONALITIES_PREFIX: Final = "Personalities :"
_UNUSED_PREFIX: Final = "unused devices:"
_CLUSTER_MARKER: Final = "super external:mdcluster "


def mdstat(arrays: Sequence[MdstatArray], kernel: str = "") -> str:
    """Render the non-cluster arrays of `kernel` (the host's /proc/mdstat) as is, then `arrays`."""
    return MdstatRenderer().render(arrays, kernel)


class MdstatRenderer:
    """Renders mdstat text, and caches the text of each array from one call to the next."""

    def __init__(self) -> None:
        self._kernel_text = self._text = ""
        self._arrays: tuple[MdstatArray, ...] | None = None
        self._array_texts: dict[int, _Rendered] = {}  # by id(array)

    def render(self, arrays: Sequence[MdstatArray], kernel: str) -> str:
        if (tuple(arrays), kernel) != (self._arrays, self._kernel_text):
            self._text, self._arrays = self._render(arrays, kernel), tuple(arrays)
        return self._text

    def _render(self, arrays: Sequence[MdstatArray], kernel: str) -> str:
        known = self._array_texts if kernel == self._kernel_text else {}
        second_lines = dict(re.findall(r"^(\S+) : .*\n(?=(.*))", kernel, re.MULTILINE))
        texts = [known.get(id(array)) or _render_array(array, second_lines) for array in arrays]
        self._kernel_text, self._array_texts = kernel, {id(one[0]): one for one in texts}
        names, others, unused = _parse_kernel_text(kernel, {device for _, device, _ in texts})
        needed = [f"raid{array.level}" for array in arrays] if names else _PERSONALITIES
        names += [name for name in dict.fromkeys(needed) if name not in names]
        head = f"{_PERSONALITIES_PREFIX} {''.join(f'[{name}] ' for name in names)}"
        eta_s = eta_of_all_syncs_s(arrays)
        # The line has no word that monitoring tools would take for a running sync.
        note = [] if eta_s is None else [f"      queued; all arrays finish in {_minutes(eta_s)}"]
        blocks = []
        for array, _, lines in texts:  # A running array's third line describes its sync.
            is_queued = array.sync and array.sync.delayed and array.state != ArrayStateName.INACTIVE
            blocks += [*lines[:3], *note, *lines[3:]] if is_queued else lines
        return "\n".join([head, *others, *blocks, unused]) + "\n"


def _render_array(array: MdstatArray, second_lines: dict[str, str]) -> _Rendered:
    device = _device_name(array, second_lines)
    return array, device, list(_array_lines(array._replace(device=device)))


def _device_name(array: MdstatArray, second_lines: dict[str, str]) -> str:
    """Return the array's kernel name, which is `md_N` if a non-cluster array has or had `mdN`.
    `second_lines` maps each device in /proc/mdstat to the second line of its description."""
    fallback = kernel_names(array.name)[-1]
    if not array.name or array.device == fallback:
        return array.device
    taken = array.device in second_lines and _CLUSTER_MARKER not in f"{second_lines[array.device]} "
    return fallback if taken or fallback in second_lines else array.device


def _parse_kernel_text(kernel: str, ours: Container[str]) -> tuple[list[str], list[str], str]:
    """Split /proc/mdstat into personalities, lines of non-cluster arrays and the "unused" line."""
    names: list[str] = []
    unused = f"{_UNUSED_PREFIX} <none>"
    arrays: list[list[str]] = []
    for line in kernel.splitlines():
        if line.startswith(_PERSONALITIES_PREFIX):
            names = re.findall(r"\[([^]]+)\]", line)
        elif line.startswith(_UNUSED_PREFIX):
            unused = line
        elif re.match(r"\S+ : ", line):
            arrays.append([line])
        elif arrays:
            arrays[-1].append(line)
    others = (
        array
        for array in arrays
        if not (_array_device_name(array) in ours and _is_cluster_array(array))
    )
    return names, [line for array in others for line in array], unused


def _array_device_name(array: list[str]) -> str:
    return array[0].split(" ", 1)[0]


def _is_cluster_array(array: list[str]) -> bool:
    return any(_CLUSTER_MARKER in f"{line} " for line in array[1:2])


def _array_lines(array: MdstatArray) -> Iterator[str]:
    running = array.state is not ArrayStateName.INACTIVE
    read_only = " (read-only)" if array.readonly else ""
    level = f"{read_only} raid{array.level}" if running else ""
    members = "".join(f" {_member_text(member)}" for member in array.members)
    yield f"{array.device} : {'' if running else 'in'}active{level}{members}"
    blocks = f"      {array.array_sectors // 2} blocks super 1.2"
    # Print only cause codes: monitoring tools would match "resync" or "check" in free text.
    causes = ", ".join(cause for cause in array.causes if cause != "degraded" or not running)
    health = [f"      {array.health}: {causes} (see mdcadm --why)"] if causes else []
    if not running:
        yield blocks
        yield from health
        yield "       "
        return
    yield f"{blocks}{_geometry_text(array)} {_role_status_text(array)}"
    if array.sync is not None:
        yield f"      {sync_line(array.sync)}"
    bitmap = [] if array.bitmap is None else [f"      {_bitmap_line(array.bitmap)}"]
    yield from [*bitmap, *health] or ["      "]
    yield ""


def _member_text(member: MemberInfo) -> str:
    name = printable(os.path.basename(member.path)) or f"missing-{member.number}"
    name = "".join("_" if char.isspace() or char in "[]()" else char for char in name)
    flag = ""
    if member.state is MemberStateName.FAULTY:
        flag = "(F)"
    elif member.role < 0:
        flag = "(S)"
    elif member.replacement:
        flag = "(R)"
    return f"{name}[{member.number}]{flag}"


def _geometry_text(array: MdstatArray) -> str:
    if array.level != 10:
        return ""
    return f" {array.chunk_sectors // 2}K chunks {array.layout & 255} near-copies"


def _role_status_text(array: MdstatArray) -> str:
    in_sync = {member.role for member in array.members if member.state is MemberStateName.IN_SYNC}
    flags = "".join("U" if role in in_sync else "_" for role in range(array.raid_disks))
    return f"[{array.raid_disks}/{flags.count('U')}] [{flags}]"


def sync_line(sync: SyncInfo, *, for_people: bool = False) -> str:
    """Format md's progress bar line, or a line such as `resync=PENDING` if the sync is idle.
    Parsers of mdstat need `finish=` even before the speed is known, but people do not."""
    if sync.delayed:
        return f"\t{_DELAYED}"  # md uses this word for every kind of sync.
    if sync.state is not SyncState.RUNNING:
        return f"\t{_SYNC_LABELS[sync.kind]}={sync.state.upper()}"
    milli = min(sync.position_sectors * 1000 // max(sync.end_sectors, 1), 1000)
    bar = "=" * (milli // 50) + ">" + "." * (20 - milli // 50)
    done_kib, end_kib = sync.position_sectors // 2, sync.end_sectors // 2
    percent = f"{milli // 10:3d}.{milli % 10}%"
    line = f"[{bar}]  {_SYNC_LABELS[sync.kind]} ={percent} ({done_kib}/{end_kib})"
    if for_people and not sync.speed_kib:
        return line
    eta_s = sync.eta_s
    if eta_s is None:
        eta_s = max(end_kib - done_kib, 0) // max(sync.speed_kib, 1)
    return f"{line} finish={_minutes(eta_s)} speed={sync.speed_kib}K/sec"


def _minutes(seconds: int) -> str:
    return f"{seconds // 60}.{seconds % 60 // 6}min"


def _bitmap_line(bitmap: BitmapInfo) -> str:
    """Format md's bitmap line. Pages in memory differ between hosts, so they are shown as 0."""
    pages = -(-bitmap.chunks // _BITS_PER_PAGE)
    return f"bitmap: 0/{pages} pages [0KB], {bitmap.chunk_sectors // 2}KB chunk"
