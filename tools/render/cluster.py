"""Text output of `mdcadm --cluster` and `mdcadm --why`."""

from collections.abc import Iterator
from typing import Final

from mdcluster.control import forecast
from mdcluster.control.failover import (
    FailoverInfo,
    guest_lines,
    is_spread,
    restriction_text,
    summary,
)
from mdcluster.control.remembered import fence_text, start_text
from mdcluster.control.status import ClusterStatus, LinkInfo, NodeInfo, NodeRole, WhyData
from mdcluster.core.model.cures import steps_to_raise_level
from mdcluster.core.model.waits import WaitCause
from mdcluster.formatting import format_local, plural, sync_budget_text
from mdcluster.tools.layout import terminal_width, wrap
from mdcluster.tools.output import Output, one_line
from mdcluster.tools.render.advice import causes_by_heading, in_order_of_action
from mdcluster.tools.render.causes import cause_lines, group_by_cause

_COLUMN_TITLES: Final = ("NODE", "ROLE", "STATE", "SINCE", "VERSION", "LINKS")
STATE_COLOURS: Final = {
    "alive": "green",
    "suspect": "yellow",
    "stopped": "yellow",
    "new": "yellow",
    "silent": "red",
    "fenced": "red",
}


def cluster_text(status: ClusterStatus, output: Output) -> str:
    width = terminal_width(output.out)
    lines = [part for line in _header_lines(status) for part in wrap(line, width, "", " " * 13)]
    lines += ["", *_node_table(status, output)]
    notes = {
        "Failovers": [f"{info.name}: {summary(info)}" for info in status.failovers],
        "Guests": [line for info in status.failovers for line in _guest_lines(info)],
        "Failed starts": [
            f"{info.name} {start_text(one)}"
            for info in status.failovers
            for one in info.failed_starts
        ],
        "Failed fences": [fence_text(one) for one in status.failed_fences],
        "Refused": list(_refused_link_lines(status)),
        "Refusals since the daemon started": [
            f"{x.total} {x.reason}, last {x.latest}" for x in status.refused
        ],
        "Warnings": list(status.warnings),
    }
    for title, texts in notes.items():
        lines += ["", title] if texts else []
        lines += [line for text in texts for line in wrap(one_line(text), width, "  ", "    ")]
    for title, causes in causes_by_heading(status, status.waiting).items():
        lines += ["", title]
        lines += [f"  {line}" for one in causes for line in cause_lines(one, max(width - 2, 0))]
    return "\n".join(lines) + "\n"


def _guest_lines(info: FailoverInfo) -> Iterator[str]:
    gap = " " if is_spread(info) else ": "
    yield from (f"{info.name}{gap}{line}" for line in guest_lines(info))
    if restriction := restriction_text(info):
        yield f"{info.name}: {restriction}"


def shown_nodes(status: ClusterStatus) -> list[NodeInfo]:
    """Call a node that awaits `--admit` "new", unless its old identity may still write."""
    new = {name for wait in status.waiting if wait.cause == WaitCause.VOTE for name in wait.by}
    return [
        node._replace(state="new")
        if node.name in new and node.state in ("stopped", "fenced")
        else node
        for node in status.nodes
    ]


def why_text(data: WhyData, width: int = 0) -> str:
    waits = in_order_of_action((*data.waiting, *data.problems), has_writer=bool(data.writer))
    causes = group_by_cause(waits, has_writer=bool(data.writer))
    lines = [line for one in causes for line in cause_lines(one, width)] or ["nothing is blocked"]
    if data.writer not in ("", data.node, *data.answered):
        lines.append(
            one_line(
                f"this is node {data.node}'s view; for pending changes and syncs, run --why on "
                f"the writer, {data.writer}"
            )
        )
    return "".join(f"{line}\n" for line in lines)


def _lease_text(status: ClusterStatus) -> str:
    if status.lease_ms_left is not None:
        return f"{status.lease_ms_left} ms left"
    left_ms = status.io_lease_ms_left
    if left_ms is None:
        return "not needed" if status.role is NodeRole.SPECTATOR else "unknown"
    return f"{left_ms} ms left (I/O lease)" if left_ms else "none; writes are suspended"


def _header_lines(status: ClusterStatus) -> Iterator[str]:
    quorum = status.quorum
    verdict = "" if quorum.alive >= quorum.needed else " - NO QUORUM"
    yield f"   Cluster : {one_line(status.name)} ({status.uuid})"
    yield f" This node : {one_line(status.node)} ({status.role})"
    if status.health:
        yield f"    Health : {status.health}"
    if status.forecast:
        yield f"  Forecast : {one_line(forecast.summary(status.forecast, status.health))}"
    yield f"    Writer : {one_line(status.writer) or 'none'}"
    yield f"      Term : {status.term}"
    yield f"     Lease : {_lease_text(status)}"
    yield (
        f"    Quorum : {quorum.alive} of {quorum.voters} voters alive, "
        f"{quorum.needed} needed{verdict}"
    )
    if status.continues_without:
        yield f"             continuing without {one_line(status.continues_without)}"
    if witness := status.witness:
        votes = plural(witness.votes, "vote")
        state = f"{witness.kind} {witness.uuid}, {votes}" if witness.uuid else "not in use"
        warning = f" - WARNING: {witness.warning}" if witness.warning else ""
        yield f"   Witness : {one_line(state + warning)}"
    steps = one_line(steps_to_raise_level(status.to_upgrade, status.level_held_by))
    held = ", held" if status.level_held_by else ""
    advice = f" (to raise it, {steps})" if steps else ""
    yield f"  Features : level {status.feature_level}{held}{advice}"
    if any(status.sync_budget):
        yield f"     Syncs : {sync_budget_text(*status.sync_budget)}"


def _node_table(status: ClusterStatus, output: Output) -> Iterator[str]:
    rows: list[tuple[str, ...]] = [_COLUMN_TITLES]
    rows += [_node_row(node, status.node_uuid) for node in shown_nodes(status)]
    if any(node.site for node in status.nodes):
        sites = ["SITE", *(one_line(node.site) or "-" for node in status.nodes)]
        rows = [(*row[:-1], site, row[-1]) for row, site in zip(rows, sites, strict=True)]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        cells = [cell.ljust(width) for cell, width in zip(row, widths, strict=True)]
        cells[-1] = row[-1]
        if row is rows[0]:
            cells = [output.colourize(cell, "bold") for cell in cells]
        else:
            cells[2] = output.colourize(cells[2], STATE_COLOURS[row[2]])
        yield "  ".join(cells)


def _refused_link_lines(status: ClusterStatus) -> Iterator[str]:
    for node in status.nodes:
        for why in dict.fromkeys(link.refusal for link in node.links if link.refusal):
            yield f"{node.name}: {why}"


def _node_row(node: NodeInfo, local_uuid: str) -> tuple[str, ...]:
    mark = "*" if node.uuid == local_uuid else ""
    return (
        one_line(node.name) + mark,
        f"{node.role},drained" if node.drained else node.role,
        node_state(node),
        format_local(node.since_s, "%Y-%m-%d %H:%M:%S") if node.since_s else "-",
        one_line(node.version) or "-",
        ", ".join(map(_link_text, node.links)) or "-",
    )


def node_state(node: NodeInfo) -> str:
    if node.state in STATE_COLOURS:  # A later release may add a state.
        return node.state
    if not node.alive:
        return "fenced" if node.fenced else "silent"
    return "suspect" if node.suspect else "alive"


def link_endpoints(link: LinkInfo) -> str:
    """Format a link as "local-remote". The local address is unknown while the link is down."""
    return one_line("-".join(filter(None, (link.local, link.remote))))


def _link_text(link: LinkInfo) -> str:
    rtt = "" if link.rtt_us is None else f" {link.rtt_us / 1000:.1f} ms"
    state = "up" if link.up else "DOWN"
    if link.key:
        state += " encrypted"
    return f"{link_endpoints(link)} {state}{rtt}"
