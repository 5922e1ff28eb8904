"""Descriptions of the differences between two states of an array or of the cluster."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import astuple, dataclass, field, replace

from mdcluster.core.model.array import ArrayState, Member
from mdcluster.core.model.cluster import ClusterState, Voter
from mdcluster.core.model.ids import ArrayId, DeviceId, Incarnation, NodeId
from mdcluster.core.model.labels import sync_label
from mdcluster.core.rules.cluster.hazards import hazards_of
from mdcluster.core.rules.cluster.votes import majority
from mdcluster.core.rules.sync.bad_sectors import format_ranges, range_in_repair
from mdcluster.core.rules.sync.crash_repair import is_repairing
from mdcluster.formatting import sync_budget_text
from mdcluster.metadata.superblock import SECTOR
from mdcluster.status import remembered, unfinished

StateProperty = Callable[[ArrayState], object]


@dataclass(frozen=True, slots=True)
class DisplayNames:
    """Display names of nodes, devices and arrays. `paths` covers only locally visible devices."""

    writer: str
    nodes: Mapping[NodeId, str]
    paths: Mapping[DeviceId, str]
    voters: tuple[str, ...]
    arrays: Mapping[ArrayId, str] = field(default_factory=dict)
    witness_votes: int = 0

    @property
    def quorum(self) -> str:
        needed = majority(len(self.voters) + self.witness_votes)
        witness = f", the witness (counts as {self.witness_votes})" if self.witness_votes else ""
        return f"{needed} of {', '.join(self.voters)}{witness}"

    def node(self, incarnation: Incarnation) -> str:
        return self.nodes.get(incarnation.node, incarnation.node)

    def array(self, array: ArrayId) -> str:
        return self.arrays.get(array, array)

    def device(self, device: DeviceId) -> str:
        return self.paths.get(device, device)

    def with_members(self, *states: ArrayState | ClusterState | None) -> DisplayNames:
        """Name by their numbers those members of `states` that have no path."""
        members = (m for state in states if isinstance(state, ArrayState) for m in state.members)
        numbered = {m.device: f"member {m.number}" for m in members if m.device not in self.paths}
        return replace(self, paths={**numbered, **self.paths}) if numbered else self


def _configuration_differences(before: ClusterState, after: ClusterState) -> Iterator[str]:
    if after.level != before.level:
        yield f"feature level raised to {after.level}"
    if after.witness is not None and after.witness != before.witness:
        yield f"witness: {after.witness.kind}, votes: {after.witness.votes}"
    elif after.witness != before.witness:
        yield "witness removed"
    if after.sync_budget != before.sync_budget:
        yield f"syncs: {sync_budget_text(*astuple(after.sync_budget))}"
    for node in sorted({*before.drained} ^ {*after.drained}):
        yield f"{node} is {'drained' if node in after.drained else 'no longer drained'}"
    yield from remembered.fence_differences(before, after)
    for voter in after.voters:
        found = [hazards_of(one, {}, voter.node) for one in (before, after) if voter.node]
        if len(set(found)) > 1:
            yield f"hazards for the fencing of {voter.name}: {', '.join(found[1]) or 'none'}"
    old = dict(before.timing)
    changed = [f"{k} {old[k]} -> {v}" for k, v in after.timing if old.get(k, v) != v]
    if changed:
        yield f"timings changed: {', '.join(changed)}"


def _voter_differences(before: Iterable[Voter], after: Iterable[Voter]) -> Iterator[str]:
    old, new = ({voter.name: voter for voter in voters} for voters in (before, after))
    for name in sorted(old.keys() | new.keys()):
        was, now = old.get(name), new.get(name)
        if now is None:
            yield f"{name} is no longer a voter"
        elif was is None or (was.node is None) != (now.node is None):
            yield f"{name} is a voter" if now.node else f"{name} is listed, but has no vote yet"
        elif was.node != now.node:
            yield f"{name} votes with a new identity"
        elif was.priority != now.priority:
            yield f"{name} has priority {now.priority}"


def differences(
    before: ArrayState | ClusterState | None,
    after: ArrayState | ClusterState,
    names: DisplayNames,
    *,
    checkpoints: bool = True,
) -> Iterator[str]:
    """Yield one line per difference. Resync progress counts only if `checkpoints` is set."""
    if isinstance(after, ClusterState):
        old = before.voters if isinstance(before, ClusterState) else ()
        yield from _voter_differences(old, after.voters)
        if isinstance(before, ClusterState):
            yield from _configuration_differences(before, after)
        known_gone = before.tombstones if isinstance(before, ClusterState) else ()
        for one in after.tombstones:
            if one not in known_gone:
                yield f"array {names.array(one.array)} was removed from the cluster"
        return
    assert before is None or isinstance(before, ArrayState)
    names = names.with_members(before, after)
    if before is None:
        yield f"new array {after.name}: raid{after.level}, {after.raid_disks} raid devices"
    known = {m.device: m for m in before.members} if before else {}
    for member in after.members:
        old_word, new_word = _member_text(known.pop(member.device, None)), _member_text(member)
        if before is not None and before.is_snapshot_member(member.device):
            old_word = "split off"
        if after.is_snapshot_member(member.device):
            new_word = "split off"
        if old_word != new_word:
            yield f"{names.device(member.device)}: {old_word} -> {new_word}"
    yield from _site_differences(before, after, names)
    yield from _cache_differences(before, after, names)
    for gone in known.values():
        yield f"{names.device(gone.device)}: {_member_text(gone)} -> not a member"
    yield from _array_differences(before, after, names)
    if after.snapshot or (before and before.snapshot):
        yield from _property_difference(
            "snapshot", lambda state: _snapshot_text(state, names), before, after
        )
    if checkpoints:
        yield from _property_difference("in sync up to", _resync_position, before, after)


def _cache_differences(
    before: ArrayState | None, after: ArrayState, names: DisplayNames
) -> Iterator[str]:
    was = (
        {m.device: m.protected_cache for m in (*before.members, *before.removed)} if before else {}
    )
    for member in (*after.members, *after.removed):
        if member.protected_cache != was.get(member.device, False):
            kind = "protected" if member.protected_cache else "volatile"
            yield f"{names.device(member.device)}: its write cache counts as {kind}"


def _site_differences(
    before: ArrayState | None, after: ArrayState, names: DisplayNames
) -> Iterator[str]:
    sites = {m.device: m.site for m in before.members} if before else {}
    for member in after.members:
        if member.site != sites.get(member.device, ""):
            yield f"{names.device(member.device)}: site {member.site or 'none'}"
    old = before.deferred_fences if before else ()
    for incarnation, device in sorted({*old} ^ {*after.deferred_fences}):
        now = "can no longer write" if (incarnation, device) in old else "may still write"
        yield f"{names.node(incarnation)} {now} to {names.device(device)}"


def _snapshot_text(state: ArrayState, names: DisplayNames) -> str:
    if (snapshot := state.snapshot) is None:
        return "none"
    readers = ", ".join(sorted(names.nodes.get(node, node) for node in snapshot.readers))
    phase = f"assembled on {readers}" if readers else "ready" if snapshot.ready else "splitting"
    return f"{snapshot.name} ({phase})"


def _member_text(member: Member | None) -> str:
    if member is None:
        return "not a member"
    word = member.state.label
    return f"{word}, role {member.role}" if member.role >= 0 else word


def _crash_repair_text(state: ArrayState) -> str:
    if state.repair_sectors is None:
        return "none"
    return "running" if is_repairing(state) and not range_in_repair(state) else "pending"


def _run_state_text(state: ArrayState) -> str:
    if state.sync_only and state.active:
        return "syncing without an owner"
    if state.kept_stopped:
        return "stopped, without syncs"
    return "released" if state.released else "started" if state.active else "stopped"


def _array_differences(
    before: ArrayState | None, after: ArrayState, names: DisplayNames
) -> Iterator[str]:
    properties: dict[str, StateProperty] = {
        "raid devices": lambda s: s.raid_disks,
        "component size": lambda s: f"{s.size_sectors * SECTOR // 1024}K",
        "state": _run_state_text,
        "runs on": lambda s: ", ".join(sorted(map(names.node, s.running))) or "no node",
        "writable": lambda s: "no" if s.readonly else "yes",
        "paused": lambda s: "yes" if s.paused_since_s else "no",
        "sync": lambda s: sync_label(s.sync.kind) if s.sync and not s.sync.background else "none",
    }
    for what, value_of in properties.items():
        yield from _property_difference(what, value_of, before, after)
    if before is not None:
        yield from _property_difference("name", lambda s: s.set_name or s.name, before, after)
        yield from unfinished.differences(before, after)
        yield from _property_difference("crash repair", _crash_repair_text, before, after)
        yield from _property_difference(
            "sectors to repair", lambda s: format_ranges(s.suspect_ranges) or "none", before, after
        )
        yield from _property_difference(
            "unreadable sectors", lambda s: format_ranges(s.unreadable) or "none", before, after
        )
        yield from _property_difference(
            "mismatched ranges", lambda s: len(s.mismatches), before, after
        )
        yield from _property_difference("block size", lambda s: s.block_bytes, before, after)
    if after.sync and after.sync.trusted and not (before and before.sync):
        yield f"the repair trusts {names.device(after.sync.trusted)}"
    if before is not None or after.exclusive:
        yield from _property_difference(
            "exclusive", lambda s: "yes" if s.exclusive else "no", before, after
        )
    if before is not None or not after.writes_bitmap:
        yield from _property_difference("bitmap", lambda s: s.bitmap.value, before, after)
    if before is not None:
        yield from _property_difference(
            "bitmap chunk", lambda s: f"{s.bitmap_chunk_sectors // 2}K", before, after
        )
    if before is not None and before.active and after.active:
        for node, name in sorted(names.nodes.items()):
            if before.is_started_on(node) != after.is_started_on(node):
                yield f"{'started' if after.is_started_on(node) else 'stopped'} on {name}"


def _resync_position(state: ArrayState) -> object:
    return "the end" if state.resync_sectors is None else f"{state.resync_sectors}"


def _property_difference(
    what: str, value_of: StateProperty, before: ArrayState | None, after: ArrayState
) -> Iterator[str]:
    now = value_of(after)
    was = value_of(before) if before else None
    if was != now:
        yield f"{what}: {now}" if was is None else f"{what}: {was} -> {now}"
