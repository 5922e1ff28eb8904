"""The `changed` event, which describes a commit in words.

Every node emits it, unlike the writer's `committed` event. Commits without a visible difference,
such as those that only record a sync's progress, are skipped.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Final, NamedTuple

from mdcluster.core.model.array import ArrayState, Member, MemberState
from mdcluster.core.model.cluster import ClusterState, Entry
from mdcluster.core.model.labels import sync_label
from mdcluster.core.quorum.stable_state import without_released
from mdcluster.metadata.superblock import SECTOR
from mdcluster.runtime import observe
from mdcluster.runtime.attribution import NAME_MAX_CHARS, proposer_of
from mdcluster.status.differences import DisplayNames, differences
from mdcluster.status.failover.reports import failover_differences

DESCRIPTION_MAX_CHARS: Final = 768


class Requesters(NamedTuple):
    """The requesters of a commit. A user is USER@HOST, and a daemon is a node's name."""

    names: tuple[str, ...]

    @property
    def users(self) -> tuple[str, ...]:
        return tuple(name for name in self.names if "@" in name)


class ChangeReporter:
    def __init__(
        self,
        known: Iterable[Entry],
        names: Callable[[], DisplayNames],
        names_by_boot_id: Callable[[], Mapping[str, str]],
        on_array_change: Callable[[ArrayState, ArrayState, Requesters], None],
    ) -> None:
        """`on_array_change` gets the old state, the new state and the requesters."""
        self._on_array_change = on_array_change
        self._last_entries = {entry.key: entry for entry in known}
        self._names = names
        self._names_by_boot_id = names_by_boot_id

    def on_commit(self, entry: Entry) -> None:
        """Emit `changed` for a commit that this node applies. Ignore repeated and older commits."""
        before = self._last_entries.get(entry.key)
        if before is not None and entry.version <= before.version:
            return
        self._last_entries[entry.key] = entry
        arrays = {}
        if isinstance(entry.state, ClusterState):
            states = (known.state for known in self._last_entries.values())
            arrays = {one.uuid: one.name for one in states if isinstance(one, ArrayState)}
            self._last_entries = without_released(self._last_entries, entry.state)
        state = before.state if before is not None else None
        if state == entry.state:
            return
        names = replace(self._names(), arrays=arrays)
        if state is None and isinstance(entry.state, ArrayState):
            what = _new_array_text(entry.state, names)
        else:
            what = "; ".join(differences(state, entry.state, names, checkpoints=False))
        texts = [(entry.key, what)] if what else []
        if isinstance(state, ClusterState) and isinstance(entry.state, ClusterState):
            for failover, text in failover_differences(state, entry.state, arrays):
                texts += [(array, f"failover: {text}") for array in failover.arrays]
        if not texts:
            return
        facts: observe.EventFields = {
            "key": entry.key,
            "term": entry.version.term,
            "seq": entry.version.seq,
        }
        boots = self._names_by_boot_id()
        proposers = (proposer_of(proposal, boots) for proposal in _new_proposal_ids(before, entry))
        by = Requesters(tuple(dict.fromkeys(filter(None, proposers))))
        if by.names:
            facts["by"] = ", ".join(by.names)[:NAME_MAX_CHARS]
        for key, text in texts:
            observe.notify("changed", {**facts, "key": key, "what": text[:DESCRIPTION_MAX_CHARS]})
        if isinstance(state, ArrayState) and isinstance(entry.state, ArrayState):
            self._on_array_change(state, entry.state, by)


def _new_proposal_ids(before: Entry | None, entry: Entry) -> list[str]:
    """Return the IDs of the requests that were committed after `before`, up to `entry`."""
    known = before.recent_proposals if before is not None else ()
    return [proposal for proposal in entry.recent_proposals if proposal not in known]


def _new_array_text(state: ArrayState, names: DisplayNames) -> str:
    """Name the array's shape, members and nodes. Other properties appear only if unusual."""
    return "; ".join(_new_array_parts(state, names.with_members(state)))


def _new_array_parts(state: ArrayState, names: DisplayNames) -> Iterator[str]:
    shape = f"{state.raid_disks} raid devices of {state.size_sectors * SECTOR // 1024}K"
    yield f"new array {state.name}: raid{state.level}, {shape}"
    yield f"members: {', '.join(_member_text(member, names) for member in state.members)}"
    yield f"runs on: {', '.join(sorted(map(names.node, state.running))) or 'no node'}"
    unusual = {
        "exclusive": state.exclusive,
        "read-only": state.readonly,
        "paused": bool(state.paused_since_s),
        "no bitmap": not state.writes_bitmap,
    }
    yield from (text for text, applies in unusual.items() if applies)
    if state.sync and not state.sync.background:
        yield f"sync: {sync_label(state.sync.kind)}"
    if state.snapshot:
        yield f"snapshot: {state.snapshot.name}"


def _member_text(member: Member, names: DisplayNames) -> str:
    notes = [] if member.state is MemberState.IN_SYNC else [member.state.label]
    notes += [f"site {member.site}"] if member.site else []
    return names.device(member.device) + (f" ({', '.join(notes)})" if notes else "")
