"""Text output of `mdcadm --what-if`."""

from collections.abc import Iterator, Sequence
from typing import Final

from mdcluster.control.failover import guests_named, listed
from mdcluster.control.forecast import GuestOutcomeInfo, OutcomeInfo, WhatIfData, first_few
from mdcluster.core.rules.forecast.outcomes import LossKind
from mdcluster.tools.layout import message_lines, wrap
from mdcluster.tools.output import one_line

_CORNER: Final = "if this is lost"
_NETWORK_NOTE: Final = "A host that loses its network keeps its carrier, unless the cable is lost."
_DOUBLE_NOTE: Final = (
    "Network and disks fail together if they share an uplink. That sets no exit code."
)
_GAP: Final = "   "
_WIDTH_IN_A_PIPE: Final = 120


def what_if_text(data: WhatIfData, width: int = 0) -> str:
    lines = ["No array is in use, so these are examples.", ""] if data.is_example else []
    losses = (*data.rows, *data.double_rows)
    labels = [_CORNER, *(one_line(row.label) for row in losses)]
    columns = [
        [one_line(first_few(arrays, limit=2)), *(_cell(row.outcomes[at]) for row in losses)]
        for at, arrays in enumerate(data.columns)
    ]
    for block in _blocks(labels, columns, width or _WIDTH_IN_A_PIPE):
        widths = [max(map(len, column)) for column in block]
        rows = (map(str.ljust, row, widths, strict=True) for row in zip(*block, strict=True))
        lines += [*(_GAP.join(row).rstrip() for row in rows), ""]
    if restarts := [*_guest_lines(data)]:
        lines += [*(x for text in restarts for x in wrap(one_line(text), width, "", "    ")), ""]
    for number, note in enumerate(data.notes, start=1):
        prefix = f"({number}) "
        indent = " " * len(prefix)
        lines += wrap(one_line(note.reason), width, prefix, indent)
        ends = one_line(f"this ends when {note.ends}")
        lines += message_lines(ends, note.cures, width, indent, indent)
    cells = [cell for row in losses for cell in row.outcomes if cell]
    if any(cell.is_worst_case for cell in cells):
        lines.append("* The worst case: the outcome depends on which node is elected.")
    if data.double_rows or any(row.kind == LossKind.HOST_CABLE for row in losses):
        lines += wrap(_NETWORK_NOTE, width, "", "")
    if data.double_rows:
        lines += wrap(_DOUBLE_NOTE, width, "", "")
    if any(cell.time_ms for cell in cells):
        lines.append("The times leave out the start of the services.")
    return "\n".join(lines).rstrip("\n") + "\n"


def _guest_lines(data: WhatIfData) -> Iterator[str]:
    """The losses of networks repeat those of hosts and sites, so only JSON has their guests."""
    for row in (one for one in data.rows if one.kind in (LossKind.HOST, LossKind.SITE)):
        for arrays, cell in zip(data.columns, row.outcomes, strict=True):
            if cell and cell.guests:
                yield f"Without {row.label}, in {arrays[0]}: {_guests_text(cell.guests)}."


def _guests_text(guests: Sequence[GuestOutcomeInfo]) -> str:
    def clause(names: list[str], singular: str, plural: str, *, is_brief: bool = False) -> str:
        subject = guests_named(names) if is_brief else listed(names)
        return f"{subject} {plural if names[1:] else singular}" if names else ""

    by_node: dict[str, list[str]] = {}
    for guest in (one for one in guests if one.fate == "restarts"):
        by_node.setdefault(guest.node, []).append(guest.name)
    homeless, staying = ([x.name for x in guests if x.fate == y] for y in ("no_room", "stays"))
    clauses = (
        *(f"{clause(names, 'restarts', 'restart')} on {node}" for node, names in by_node.items()),
        clause(homeless, "has no room", "have no room"),
        clause(staying, "keeps running", "keep running", is_brief=True),
    )
    return "; ".join(filter(None, clauses))


def _blocks(labels: list[str], columns: list[list[str]], width: int) -> Iterator[list[list[str]]]:
    """Split the table into blocks that fit into `width`, and yield each as a list of columns.

    Each block has `labels` as its first column, and at least one of `columns`, even if that is too
    wide.
    """
    block = [labels]
    for column in columns:
        needed = sum(max(map(len, one)) + len(_GAP) for one in (*block, column)) - len(_GAP)
        if needed > width and len(block) > 1:
            yield block
            block = [labels]
        block.append(column)
    yield block


def _cell(outcome: OutcomeInfo | None) -> str:
    if outcome is None:
        return "-"
    time, nodes = f"{max(round(outcome.time_ms / 1000), 1)} s", first_few(outcome.nodes)
    parts = [{"stops": "STOPS", "pauses": f"pauses {time}"}.get(outcome.verdict, outcome.verdict)]
    if outcome.verdict == "moves":
        is_partial = any(one.fate == "stays" for one in outcome.guests)
        parts = [f"{'some guests move' if is_partial else 'moves'} to {nodes} in {time}"]
    elif any(one.fate != "no_room" for one in outcome.guests):
        parts = ["some guests STOP"]
    elif nodes:
        goes = "goes" if outcome.site or len(outcome.nodes) == 1 else "go"
        parts = [f"{outcome.site or nodes} {goes} on" + (f" in {time}" if outcome.time_ms else "")]
    if outcome.lost_copies:
        parts.append("one copy left" if outcome.copies == 1 else f"{outcome.copies} copies left")
    marks = (" *" if outcome.is_worst_case else "") + (f" ({outcome.note})" if outcome.note else "")
    return one_line(", ".join(parts) + marks)
