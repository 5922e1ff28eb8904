"""Grouping of waits by their common cause, for `mdcadm --why` and `--watch`."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from mdcluster.control.arrays import WaitInfo
from mdcluster.core.model.waits import WaitCause
from mdcluster.tools.cli.values import is_member_id
from mdcluster.tools.layout import message_lines, wrap
from mdcluster.tools.output import duration, one_line

_UUID_CHARS: Final = 36
_SILENCES: Final = (WaitCause.FENCING, WaitCause.ANSWER)
_WAITS_FOR_NODES: Final = (
    *(WaitCause.PREPARE, WaitCause.QUORUM, WaitCause.APPLY),
    *(WaitCause.SUSPENDING, WaitCause.SUSPENDED),
)
"""The causes of waits that end when the nodes in `by` answer or are fenced."""
_WAITS_FOR_WRITER: Final = (
    *(WaitCause.LEASE, WaitCause.WRITES_BLOCKED, WaitCause.SUSPENDED, WaitCause.CATCHING_UP),
    WaitCause.ANSWER,  # Without a writer, nobody can fence a node or accept --fence-ack.
)


class RootCause(NamedTuple):
    root: WaitInfo  # the wait to act on
    effects: tuple[WaitInfo, ...] = ()  # the waits that end with it


def group_by_cause(waits: Sequence[WaitInfo], *, has_writer: bool) -> list[RootCause]:
    """Return one entry per cause, in the order of `waits`. Each wait is in exactly one entry."""
    silent = {wait.by[0] for wait in waits if _is_silence(wait)}
    no_writer = next((w for w in waits if w.cause == WaitCause.WRITER and not has_writer), None)
    silent_by_array = {
        wait.subject: wait.by[0]
        for wait in waits
        if wait.cause == WaitCause.APPLY and silent.intersection(wait.by[:1])
    }

    def key_of(wait: WaitInfo) -> object:
        if no_writer and (wait is no_writer or wait.cause in _WAITS_FOR_WRITER):
            return WaitCause.WRITER
        if _is_silence(wait) or (
            wait.cause in _WAITS_FOR_NODES and wait.by and silent.issuperset(wait.by)
        ):
            return "node", wait.by[0]
        if wait.cause == WaitCause.WRITES_BLOCKED and wait.subject in silent_by_array:
            return "node", silent_by_array[wait.subject]
        awaited = tuple(filter(_is_uuid, wait.by)) or wait.by
        return (wait.cause, awaited, wait.ends) if awaited else wait

    groups: defaultdict[object, list[WaitInfo]] = defaultdict(list)
    for wait in waits:
        groups[key_of(wait)].append(wait)
    ranked = (sorted(group, key=_rank) for group in groups.values())
    return [RootCause(root, tuple(effects)) for root, *effects in ranked]


def _is_silence(wait: WaitInfo) -> bool:
    return wait.cause in _SILENCES and len(wait.by) == 1


def _rank(wait: WaitInfo) -> tuple[bool, ...]:
    """Sort first the wait that explains the others, and says best what to do."""
    is_fencing = wait.cause == WaitCause.FENCING
    return wait.cause != WaitCause.WRITER, not _is_silence(wait), not wait.cures, not is_fencing


def _is_uuid(word: str) -> bool:
    return len(word) == _UUID_CHARS and is_member_id(word)


def cause_lines(cause: RootCause, width: int = 0) -> Iterator[str]:
    """Yield the cause, then its age and how it ends, then what it affects. `width` wraps them."""
    root, effects = cause
    is_about_node = _is_silence(root)
    # The text of an array's wait for a silent node begins with the name of that node.
    subject = "" if is_about_node and root.subject != root.by[0] else f"{root.subject}: "
    yield from wrap(one_line(subject + root.reason), width, "", "  ")
    since_ms = max(wait.since_ms for wait in (root, *effects))
    if facts := wait_facts(root._replace(since_ms=since_ms, by=() if is_about_node else root.by)):
        yield from message_lines(facts, root.cures, width, "    ", "    ")
    if is_about_node:
        arrays = _subjects(wait for wait in (root, *effects) if wait.subject != root.by[0])
        yield from wrap(arrays, width, "    affects ", "      ") if arrays else ()
    by_reason = defaultdict(list)
    for wait in effects:
        is_same_node = _is_silence(wait) and wait.by[0] in root.by
        if not (is_same_node and (wait.cause == WaitCause.ANSWER or wait.reason == root.reason)):
            by_reason[wait.reason].append(wait)
    for reason, same in by_reason.items():
        yield from wrap(f"{_subjects(same)}: {one_line(reason)}", width, "    - ", "      ")


def _subjects(waits: Iterable[WaitInfo]) -> str:
    return one_line(", ".join(dict.fromkeys(wait.subject for wait in waits)))


def wait_facts(wait: WaitInfo) -> str:
    """Return a wait's age, the nodes that it waits on, and when it ends. Its text names devices."""
    nodes = [word for word in wait.by if not _is_uuid(word)]
    age = f"for {duration(wait.since_ms)}" if wait.since_ms else ""
    by = f"waiting on {', '.join(nodes)}" if nodes else ""
    ends = f"ends when {wait.ends}" if wait.ends else ""
    return one_line("; ".join(filter(None, [age, by, ends])))
