"""The members that applications and syncs read from."""

from collections.abc import Mapping

from mdcluster.core.model.array import ArrayState, MemberState
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.rules.copies.records import Copies, Copy
from mdcluster.core.rules.geometry import mirror_sets, ordered_mirror_sets

Demotions = Mapping[DeviceId, int]
"""Of the copies of some data, the one with the lowest number is the best. The default is 0."""


def distrusted(copies: Copies) -> frozenset[DeviceId]:
    """Return the members with a better mirror: a trusted one, or one that no check outvoted."""
    state, found = copies.state, set[DeviceId]()
    for roles in mirror_sets(state.level, state.layout, state.raid_disks):
        mirrors = [one for one in copies if one.member.role in roles]
        best = max((_rank(one) for one in mirrors if one.is_usable), default=(False, False))
        found.update(one.device for one in mirrors if _rank(one) < best)
    return frozenset(found - _in_trusted_roles(copies))


def _in_trusted_roles(copies: Copies) -> set[DeviceId]:
    """Reads must not fall back to a distrusted member as a trusted one's replacement takes over."""
    roles = {one.member.role for one in copies if one.is_trusted and one.is_usable}
    return {m.device for m in copies.state.members if m.role in roles}


def demotions(copies: Copies) -> Demotions:
    """Put the trusted member first, and outvoted ones last. In a raid10, the trusted member's
    neighbours are no worse than their other mirrors, so all other members rank below it."""
    if not (wrong := distrusted(copies)):
        return {}
    trusted = _in_trusted_roles(copies)
    others = (one for one in copies if one.member.role >= 0 and one.device not in trusted)
    steps: dict[DeviceId, int] = {}
    for one in others:
        steps[one.device] = 1 if trusted else 0
        if one.device in wrong and one.outvoted:
            steps[one.device] += 1
    return {device: count for device, count in steps.items() if count}


def passed_over(copies: Copies) -> Demotions:
    """Return the members that pinned reads and syncs take later than their role says.

    Both must use the same member, or a resync could undo a dead node's write that was read. md's
    raid10 can pin reads only to its first copy. That gives way only to the administrator's trust,
    and to a full list of mismatches, which cannot say where an outvoted member is damaged.
    """
    state = copies.state
    has_trust = any(one.is_trusted for one in copies)
    is_list_full = any(not one.groups for one in state.mismatches)
    return demotions(copies) if state.level == 1 or has_trust or is_list_full else {}


def sync_sources(state: ArrayState) -> frozenset[DeviceId]:
    """Return the members that a resync copies from."""
    return frozenset(_sources(state, passed_over(Copies(state))))


def copies_from_first(state: ArrayState) -> bool:
    """Return whether a resync takes the first copy of all data, as md does."""
    return _sources(state, passed_over(Copies(state))) == _sources(state, {})


def _sources(state: ArrayState, later: Demotions) -> list[DeviceId]:
    orders = ordered_mirror_sets(state.level, state.layout, state.raid_disks)
    mirrors = ([m.device for x in roles for m in state.in_sync if m.role == x] for roles in orders)
    return [min(devices, key=lambda x: later.get(x, 0)) for devices in mirrors if devices]


def _rank(copy: Copy) -> tuple[bool, bool]:
    return copy.is_trusted, not copy.outvoted


def members_to_avoid(copies: Copies, site: str) -> tuple[DeviceId, ...]:
    """Return the members that reads avoid: distrusted, then write-mostly, then remote ones."""
    writable, wrong = copies.state.writable, distrusted(copies)
    sound = (m for m in writable if m.state is MemberState.IN_SYNC and m.device not in wrong)
    wanted = [m for m in sound if not m.write_mostly]
    if wrong and not wanted:
        return tuple(m.device for m in writable if m.device in wrong)
    at_home = site and any(m.site in ("", site) for m in wanted)
    far = [m for m in writable if at_home and m.site not in ("", site)]
    return tuple(m.device for m in writable if m.write_mostly or m in far or m.device in wrong)
