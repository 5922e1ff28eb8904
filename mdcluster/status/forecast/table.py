"""The reply to `what_if`: a table of losses and arrays, with equal rows and columns merged."""

from collections.abc import Hashable, Iterator
from typing import NamedTuple

from mdcluster.control.forecast import GuestOutcomeInfo, LossRow, Note, OutcomeInfo, WhatIfData
from mdcluster.core.model.cures import cures_of
from mdcluster.core.model.ids import ArrayId
from mdcluster.core.rules.forecast import copies
from mdcluster.core.rules.forecast.cables import VARIANTS
from mdcluster.core.rules.forecast.facts import Situation
from mdcluster.core.rules.forecast.outcomes import Forecast, Loss, LossKind, Outcome, Verdict
from mdcluster.core.rules.forecast.promise import shortfalls
from mdcluster.status.forecast.words import Words


class _Row(NamedTuple):
    kind: LossKind
    names: list[str]
    cells: dict[ArrayId, OutcomeInfo]


def what_if(situation: Situation, forecast: Forecast, words: Words) -> WhatIfData:
    results = [(loss, *item) for loss, row in forecast.items() for item in row.items()]
    findings = words.findings(results)
    single = {loss: row for loss, row in forecast.items() if loss.kind is not LossKind.HOST_UPLINK}
    worse = (forecast[one.loss][one.array] for one in shortfalls(situation, single))
    broken = {words.key(x.cause) for x in worse if x.cause and x.verdict is not Verdict.UNKNOWN}
    notes = []
    for key, finding in findings.items():
        reason, ends = words.explain(finding)
        notes.append(Note(finding.cause.obstacle, reason, ends, cures_of(ends), key in broken))
    rows = _Folder(situation, words, [*findings]).rows(forecast)
    columns: dict[tuple[OutcomeInfo | None, ...], list[str]] = {}
    for array in sorted({array for _, array, _ in results}, key=words.array):
        columns.setdefault(tuple(x.cells.get(array) for x in rows), []).append(words.array(array))
    verdicts = (outcome.verdict for row in single.values() for outcome in row.values())
    worst = max(verdicts, default=Verdict.CONTINUES)
    shown = [
        LossRow(
            row.kind,
            tuple(map(words.disk, row.names) if row.kind is LossKind.DISK else row.names),
            _label(row, rows, words),
            tuple(column[at] for column in columns),
        )
        for at, row in enumerate(rows)
    ]
    return WhatIfData(
        worst.name.lower() if worst >= Verdict.UNKNOWN else "survives",
        tuple(map(tuple, columns.values())),
        tuple(row for row in shown if row.kind != LossKind.HOST_UPLINK),
        tuple(notes),
        double_rows=tuple(row for row in shown if row.kind == LossKind.HOST_UPLINK),
    )


def _label(row: _Row, rows: list[_Row], words: Words) -> str:
    if row.kind is not LossKind.DISK or row.names:
        return words.loss(row.kind, row.names)
    has_exceptions = any(other.kind is LossKind.DISK and other.names for other in rows)
    return "any other disk" if has_exceptions else "any one disk"


class _Folder:
    def __init__(self, situation: Situation, words: Words, note_keys: list[Hashable]) -> None:
        self._situation, self._words = situation, words
        self._notes = {key: number for number, key in enumerate(note_keys, start=1)}
        self._sites = {spec.name: spec.site for spec in situation.specs}
        self._copies = {uuid: copies.count(state, ()) for uuid, state in situation.arrays.items()}

    def rows(self, forecast: Forecast) -> list[_Row]:
        rows: list[_Row] = []
        for loss, outcomes in forecast.items():
            if loss.kind is LossKind.DISK:
                continue
            cells = {array: self._cell(loss, array, one) for array, one in outcomes.items()}
            if same := next((x for x in rows if (x.kind, x.cells) == (loss.kind, cells)), None):
                same.names.append(loss.name)
            else:
                rows.append(_Row(loss.kind, [loss.name] if loss.name else [], cells))
        order = [*dict.fromkeys(loss.kind for loss in forecast)]
        return sorted([*rows, *self._disk_rows(forecast)], key=lambda row: order.index(row.kind))

    def _disk_rows(self, forecast: Forecast) -> Iterator[_Row]:
        """Return the rows for the loss of one disk. The last row has each array's mildest outcome
        and names no disk. The rows before it name the disks whose loss would be worse."""
        by_array: dict[ArrayId, dict[OutcomeInfo, list[str]]] = {}
        for loss in (one for one in forecast if one.kind is LossKind.DISK):
            for array, outcome in forecast[loss].items():
                is_member = any(
                    m.device == loss.name for m in self._situation.arrays[array].members
                )
                if is_member or outcome.verdict is Verdict.STOPS:
                    cell = self._cell(loss, array, outcome)
                    by_array.setdefault(array, {}).setdefault(cell, []).append(loss.name)
        rows: list[_Row] = []
        for array, disks in by_array.items():
            for rank, cell in enumerate(sorted(disks, key=_severity)):
                if rank == len(rows):
                    rows.append(_Row(LossKind.DISK, [], {}))
                rows[rank].cells[array] = cell
                rows[rank].names.extend(disks[cell] if rank else ())
        return (row._replace(names=[*dict.fromkeys(row.names)]) for row in reversed(rows))

    def _cell(self, loss: Loss, array: ArrayId, outcome: Outcome) -> OutcomeInfo:
        note = self._notes[self._words.key(outcome.cause)] if outcome.cause else 0
        guests = tuple(GuestOutcomeInfo(x.name, x.fate.value, x.node) for x in outcome.guests)
        verdict = outcome.verdict.name.lower()
        cell = OutcomeInfo(verdict, is_worst_case=outcome.is_worst_case, guests=guests)
        if not outcome.survives:
            return cell._replace(note=note)
        names_side = loss.kind is LossKind.SITE_LINK or (
            loss.kind in (LossKind.HOST_LINK, *VARIANTS) and loss.name in outcome.nodes
        )
        sites = {self._sites.get(node, "") for node in outcome.nodes}
        return cell._replace(
            time_ms=outcome.time_ms,
            nodes=outcome.nodes if names_side or outcome.verdict is Verdict.MOVES else (),
            site=sites.pop() if loss.kind is LossKind.SITE_LINK and len(sites) == 1 else "",
            copies=outcome.copies,
            lost_copies=max(self._copies[array] - outcome.copies, 0),
            note=note,
        )


def _severity(cell: OutcomeInfo) -> tuple[int, ...]:
    return Verdict[cell.verdict.upper()], cell.lost_copies, cell.time_ms, cell.note
