"""Layout of the `--watch` display. This module does no I/O.

Apart from latencies, the display omits values that change constantly, such as the lease, round-trip
times and the clock's seconds. Most lines therefore stay the same and need no redraw.
"""

import os
import re
import shlex
import time
from collections import defaultdict
from collections.abc import Container, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from rich.cells import cell_len
from rich.console import Console
from rich.text import Text

from mdcluster.control.arrays import (
    ArrayStateName,
    Health,
    MdstatArray,
    MemberInfo,
    MemberStateName,
    SyncInfo,
    SyncState,
    WaitInfo,
    count_in_sync,
    eta_of_all_syncs_s,
)
from mdcluster.control.event_kinds import format_fields
from mdcluster.control.failover import (
    guest_lines,
    is_spread,
    summary,
    troubled_guests,
    unwatched_text,
)
from mdcluster.control.forecast import ForecastState
from mdcluster.control.forecast import summary as forecast_summary
from mdcluster.control.protocol import EventLine
from mdcluster.control.status import ClusterStatus, NodeInfo
from mdcluster.core.model.labels import sync_label
from mdcluster.formatting import human_size_brief, plural
from mdcluster.tools.layout import CommandLine
from mdcluster.tools.live.latency import MemberLatency
from mdcluster.tools.output import array_path, one_line
from mdcluster.tools.render.advice import causes_by_heading
from mdcluster.tools.render.causes import RootCause, cause_lines
from mdcluster.tools.render.cluster import STATE_COLOURS, link_endpoints, node_state, shown_nodes
from mdcluster.tools.render.history import describe_event, local_time

SECTOR: Final = 512
WIDTH_MAX: Final = 8192
ERROR_LINES_MAX: Final = 3
BAR_WIDTH: Final = 20
MIN_WAIT_SHOWN_MS: Final = 1000
_QUIT_HINT: Final = "q:quit"
_WRAP_WIDTH_MIN: Final = 16
"""Text is cut instead of wrapped if it has fewer columns than this."""
_CONSOLE: Final = Console()  # `Text.wrap` needs one, but prints nothing.
_COMMAND_INDENT: Final = "    "
_CONTINUED: Final = " \\"
_PATH: Final = re.compile(r"(?<![^\s(])/\S*[^\s,:;)]")
_HIDDEN_EVENT_FIELDS: Final = (
    *("time", "on", "array", "array_uuid", "node", "node_uuid", "name", "by", "seq", "serial"),
)
"""These fields are left out of an event's line, as they are shown elsewhere or add nothing."""
_MEMBER_LABELS: Final = {
    MemberStateName.IN_SYNC: ("in sync", ""),
    MemberStateName.RECOVERING: ("recovering", "yellow"),
    MemberStateName.SPARE: ("spare", ""),
    MemberStateName.FAULTY: ("faulty", "red"),
}
_MEMBER_STATE_ORDER: Final = (
    MemberStateName.FAULTY,
    MemberStateName.RECOVERING,
    MemberStateName.IN_SYNC,
    MemberStateName.SPARE,
)

LineGroup = list[Text]
"""Lines that are displayed together, such as an array and its members."""


class WatchState(NamedTuple):
    status: ClusterStatus | None  # None until the daemon has answered
    arrays: tuple[MdstatArray, ...]
    node_counts: Mapping[str, int]  # by array name, how many nodes run the array
    events: tuple[EventLine, ...]  # newest first
    problem: str  # why the last poll failed, or ""
    now_s: float  # Unix time
    latencies: tuple[MemberLatency, ...] = ()


class ScreenSection(NamedTuple):
    title: Text
    blocks: list[LineGroup]
    weight: int  # the section's share of the spare screen lines


def layout_screen(state: WatchState, width: int, height: int) -> list[Text]:
    """Lay out the display in `width` by `height` cells. Items that do not fit are only counted."""
    lines = list(_header_lines(state, width))
    hint = Text(_QUIT_HINT, "dim")
    if lines and lines[0].cell_len + 2 + hint.cell_len <= width:
        lines[0].append(" " * (width - lines[0].cell_len - hint.cell_len)).append(hint)
    sections = [
        one._replace(blocks=[_wrap(block, width) for block in one.blocks])
        for one in _sections(state)
        if one.blocks
    ]
    room = height - len(lines)
    while sections and sum(map(_min_height, sections)) > room:
        sections.pop()
    wants, spare = [], room - sum(map(_min_height, sections))
    for one in sections:  # Show each section's first item whole before any section's second.
        wanted, least = sum(map(len, one.blocks)), _min_height(one) - 1
        more = max(min(min(len(one.blocks[0]) + 1, wanted) - least, spare), 0)
        wants.append((wanted, least + more, one.weight))
        spare -= more
    got = allocate_lines(wants, room - len(sections))
    for section, count in zip(sections, got, strict=True):
        lines += [section.title, *fit_blocks(section.blocks, count)]
    for line in lines:
        line.truncate(width)
    return lines[:height]


class _CommandText(Text):
    def __init__(self, command: CommandLine) -> None:
        super().__init__(f"  {command}")
        self.command = command


def _shell_lines(command: CommandLine, width: int) -> Iterator[str]:
    """Break a command into lines that a shell joins again. A comment goes first, on its own."""
    if command.comment:
        yield _COMMAND_INDENT + command.comment
    room = width - len(_CONTINUED)
    line = _COMMAND_INDENT + shlex.quote(command.words[0])
    for word in command.words[1:]:
        if cell_len(longer := f"{line} {shlex.quote(word)}") <= room:
            line = longer
            continue
        yield line + _CONTINUED
        indent, part = f"{_COMMAND_INDENT}  ", ""
        for character in word:
            if part and cell_len(indent + shlex.quote(part + character)) > room:
                yield f"{indent}{shlex.quote(part)}\\"
                indent = part = ""  # A blank on either side of this break would end the word.
            part += character
        line = indent + shlex.quote(part)
    yield line


def _wrap(lines: LineGroup, width: int) -> LineGroup:
    """Break the lines that are wider than `width`, and indent their continuations."""
    wrapped: LineGroup = []
    for line in lines:
        if isinstance(line, _CommandText) and line.cell_len > width:
            wrapped += map(Text, _shell_lines(line.command, width))
            continue
        indent = len(line) - len(line.plain.lstrip())
        if line.cell_len <= width or width - indent - 2 < _WRAP_WIDTH_MIN:
            wrapped.append(line)
            continue
        for number, part in enumerate(line[indent:].wrap(_CONSOLE, width - indent - 2)):
            part.rstrip()
            margin = indent if number == 0 else indent + 2
            wrapped.append(Text(" " * margin).append(part))
    return wrapped


def snapshot_text(state: WatchState) -> str:
    lines = list(_header_lines(state))
    for section in _sections(state):
        if section.blocks:
            lines += [section.title, *(line for block in section.blocks for line in block)]
    return "".join(f"{line.plain}\n" for line in lines)


def _min_height(section: ScreenSection) -> int:
    return 1 + min(sum(map(len, section.blocks)), 2)


def allocate_lines(wants: Sequence[tuple[int, int, int]], room: int) -> list[int]:
    """Divide `room` lines among sections, each given as (wanted lines, minimum, weight)."""
    got = [least for _, least, _ in wants]
    while True:
        before = sum(got)
        for index, (wanted, _, weight) in enumerate(wants):
            got[index] += max(min(weight, wanted - got[index], room - sum(got)), 0)
        if sum(got) == before:
            return got


def fit_blocks(blocks: Sequence[LineGroup], room: int) -> list[Text]:
    """Return as many whole blocks as fit in `room` lines, then "N more". Cut a long first block."""
    if sum(map(len, blocks)) <= room:
        return [line for block in blocks for line in block]
    lines: list[Text] = []
    shown = 0
    for block in blocks:
        if lines and len(lines) + len(block) > room - 1:
            break
        lines += block
        shown += 1
    more = f"  ... {len(blocks) - shown} more" if shown < len(blocks) else "  ..."
    return [*lines[: room - 1], Text(more, "dim")] if room > 0 else []


def _header_lines(state: WatchState, width: int = WIDTH_MAX) -> Iterator[Text]:
    status = state.status
    if status is not None:
        writer = one_line(status.writer)
        line = Text.assemble(
            (one_line(status.name), "bold"),
            f" at {_clock_text(state.now_s)}, seen from {one_line(status.node)}: ",
            f"writer {writer}" if writer else ("no writer", "red"),
            f", term {status.term}, ",
            _quorum_text(status),
        )
        yield from _wrap([line], width)
        if forecast := status.forecast:
            colour = "" if forecast.state == ForecastState.AS_PROMISED else "yellow"
            yield Text(f"Forecast: {one_line(forecast_summary(forecast, status.health))}", colour)
    if state.problem:
        line = Text(f"RECONNECTING: {one_line(state.problem)}", "red")
        yield from _wrap([line], width)[:ERROR_LINES_MAX]


def _clock_text(now_s: float) -> str:
    return time.strftime("%H:%M", time.localtime(now_s))


def _quorum_text(status: ClusterStatus) -> Text:
    quorum = status.quorum
    lost = quorum.alive < quorum.needed
    text = f"{quorum.alive} of {quorum.voters} voters, {quorum.needed} needed"
    return Text(f"NO QUORUM: {text}" if lost else text, "red" if lost else "")


def _sections(state: WatchState) -> Iterator[ScreenSection]:
    status = state.status
    if status is not None:
        nodes = sorted(shown_nodes(status), key=node_state, reverse=True)  # "alive" sorts last.
        alive = sum(node.alive for node in nodes)
        title = f"Nodes: {alive} of {len(nodes)} alive"
        yield ScreenSection(
            Text(title, "bold"), [[_node_line(n, status.node_uuid)] for n in nodes], 2
        )
    arrays = sorted(state.arrays, key=_array_sort_key)
    title = f"Arrays: {len(arrays)}{_syncs_summary(arrays)}"
    yield ScreenSection(Text(title, "bold"), [list(_array_lines(one, state)) for one in arrays], 4)
    paths = {path for array in arrays for m in array.members for path in (m.path, m.former_path)}
    if status is not None:
        for title, causes in causes_by_heading(status, long_waits(status.waiting)).items():
            blocks = [list(_cause_lines(one, paths)) for one in causes]
            yield ScreenSection(Text(f"{title}: {len(blocks)}", "bold"), blocks, 4)
    yield ScreenSection(Text("Member latency by node", "bold"), _latency_rows(state), 2)
    events = [[Text(f"  {_shorten(event_text(line), paths)}")] for line in state.events]
    yield ScreenSection(Text("Events, newest first", "bold"), events, 1)


def _syncs_summary(arrays: Sequence[MdstatArray]) -> str:
    syncs = [array.sync for array in arrays if array.sync]
    running = sum(sync.state is SyncState.RUNNING for sync in syncs)
    queued = sum(sync.delayed for sync in syncs)
    if not queued and running < 2:
        return ""
    eta_s = eta_of_all_syncs_s(arrays)
    left = "" if eta_s is None else f", {format_duration(eta_s)} left for all"
    return f" ({running} syncing, {queued} queued{left})"


def _latency_rows(state: WatchState) -> list[LineGroup]:
    """Return one row per member: members with errors first, then the slowest."""
    by_member = defaultdict(list)
    for one in state.latencies:
        by_member[one.member].append(one)
    rows = []
    for array in state.arrays:
        for member in (m for m in array.members if m.uuid in by_member):
            seen = by_member[member.uuid]
            errors, slowest_ms = sum(x.errors for x in seen), max(x.latency_ms or 0 for x in seen)
            name = os.path.basename(member.path) or f"#{member.number}"
            text = one_line(f"{array.name} {name}: {', '.join(map(str, seen))}")
            # Sort by order of magnitude, so that rows do not swap places at every poll.
            rows.append((not errors, -len(f"{slowest_ms:.0f}"), text))
    return [[Text(f"  {text}", "" if fine else "yellow")] for fine, _, text in sorted(rows)]


def long_waits(waiting: Sequence[WaitInfo]) -> list[WaitInfo]:
    """Drop waits shorter than `MIN_WAIT_SHOWN_MS`, which occur all the time in normal operation."""
    return [wait for wait in waiting if wait.since_ms >= MIN_WAIT_SHOWN_MS]


def _cause_lines(cause: RootCause, paths: Container[str]) -> Iterator[Text]:
    """Yield the lines of `--why`. A cure keeps its full paths, so that it can be typed."""
    root, *effects = (
        wait._replace(reason=_shorten(wait.reason, paths), since_ms=_round_age_ms(wait.since_ms))
        for wait in (cause.root, *cause.effects)
    )
    what, *more = cause_lines(RootCause(root, tuple(effects)))
    yield Text(f"  {what}", "yellow")
    yield from (_CommandText(x) if isinstance(x, CommandLine) else Text(f"  {x}") for x in more)


def _shorten(text: str, paths: Container[str]) -> str:
    """Replace each of the members' `paths` by the short name under which its array lists it."""
    return _PATH.sub(lambda x: os.path.basename(x[0]) if x[0] in paths else x[0], text)


def _round_age_ms(since_ms: int) -> int:
    """Round an age down to 1 s, or to 10 s once it reaches 10 s, to reduce redraws."""
    step_ms = 1000 if since_ms < 10_000 else 10_000
    return since_ms // step_ms * step_ms


def _node_line(node: NodeInfo, local_uuid: str) -> Text:
    state = node_state(node)
    name = one_line(node.name) + ("*" if node.uuid == local_uuid else "")
    text = Text.assemble(f"  {name:<12} {node.role:<9} ", (f"{state:<7}", STATE_COLOURS[state]))
    if node.links:
        down = [link for link in node.links if not link.up]
        text.append(f" links {len(node.links) - len(down)} of {len(node.links)} up")
        for link in down:
            text.append(f", {link_endpoints(link)} DOWN", "yellow")
    if node.drained:
        text.append("  drained", "yellow")
    text.rstrip()
    return text


def _array_sort_key(array: MdstatArray) -> tuple[int, str]:
    running = array.state is not ArrayStateName.INACTIVE
    good = count_in_sync(array) == array.raid_disks and array.sync is None
    if array.health is not Health.HEALTHY:
        return (-2 if array.health is Health.BLOCKED else -1, array.name)
    return (2 if not running else 1 if good else 0, array.name)


def _failover_lines(array: MdstatArray, status: ClusterStatus | None) -> Iterator[Text]:
    for info in status.failovers if status else ():
        if any(volume.array == array.name for volume in info.volumes):
            colour = "" if info.state == "running" and not info.has_fault else "yellow"
            yield Text(f"    failover: {one_line(summary(info))}", colour)
            if info.guests:
                has_crashes = any(one.crashes for one in info.guests)
                is_notable = troubled_guests(info) or unwatched_text(info) or has_crashes
                colour = "yellow" if is_notable else ""
                label = "guests" if is_spread(info) else "guests:"
                yield from (Text(f"    {label} {one_line(x)}", colour) for x in guest_lines(info))


def _array_lines(array: MdstatArray, state: WatchState) -> Iterator[Text]:
    name = array_path(one_line(array.name)) if array.name else one_line(array.device)
    size = human_size_brief(array.array_sectors * SECTOR, binary=True)
    active = array.state is not ArrayStateName.INACTIVE
    good = count_in_sync(array)
    missing = active and good < array.raid_disks
    line = Text.assemble(
        f"  {name}  raid{array.level}  ",
        (f"{good}/{array.raid_disks}", "yellow" if missing else "green" if active else ""),
        f"  {size}" if size else "",
    )
    if not active:
        line.append("  inactive", "dim")
    elif array.name in state.node_counts:
        count = state.node_counts[array.name]
        line.append(f"  on {plural(count, 'node')}")
    if missing and not good:
        line.append("  FAILED", "red")
    elif array.health is Health.BLOCKED:
        line.append("  blocked", "red")
    elif missing or array.health is Health.DEGRADED:
        line.append("  degraded", "yellow")
    if array.readonly:
        line.append("  read-only")
    if array.mismatched_sectors:
        line.append(f"  {plural(array.mismatched_sectors, 'sector')} mismatched", "yellow")
    yield line
    yield from _failover_lines(array, state.status)
    if array.members:
        members = sorted(
            array.members, key=lambda m: (_MEMBER_STATE_ORDER.index(m.state), m.role, m.number)
        )
        yield Text("    ").append(Text(", ").join(map(_member_text, members)))
    if array.sync is not None:
        yield Text(f"    {progress_text(array.sync)}", "cyan")


def _member_text(member: MemberInfo) -> Text:
    disk = one_line(os.path.basename(member.path))
    name = f"{disk}[{member.number}]" if disk else f"#{member.number}"
    word, style = _MEMBER_LABELS[member.state]
    return Text(f"{name} {'replacing' if member.replacement else word}", style)


def progress_text(sync: SyncInfo) -> str:
    if sync.state is not SyncState.RUNNING:
        return f"{sync_label(sync.kind)}: {'queued' if sync.delayed else sync.state}"
    milli = min(sync.position_sectors * 1000 // max(sync.end_sectors, 1), 1000)
    done = milli * BAR_WIDTH // 1000
    tip = ">" if done < BAR_WIDTH else ""
    bar = ("=" * done + tip).ljust(BAR_WIDTH)
    eta = "" if sync.eta_s is None else f"  {format_duration(sync.eta_s)} left"
    speed = f"  {sync.speed_kib} KiB/s" if sync.speed_kib else ""
    return f"{sync_label(sync.kind)} [{bar}] {milli // 10:3d}.{milli % 10}%{speed}{eta}"


def format_duration(seconds: int) -> str:
    minutes, rest = divmod(seconds, 60)
    if minutes < 60:
        return f"{minutes}:{rest:02d}"
    return f"{minutes // 60}:{minutes % 60:02d}:{rest:02d}"


def event_text(line: EventLine) -> str:
    """Format an event in local time, as in "14:03:07 a disconnected from c"."""
    fields = {key: str(value) for key, value in line.fields.items()}
    rest = format_fields(
        {key: value for key, value in line.fields.items() if key not in _HIDDEN_EVENT_FIELDS}
    )
    about = (fields.get("array", ""), fields.get("node", ""))
    description = describe_event(line.event, *about, rest, fields.get("by", ""))
    return one_line(
        f"{local_time(fields.get('time', ''), '%H:%M:%S')} {fields.get('on', '-')} {description}"
    )
