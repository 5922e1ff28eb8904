"""The members that applications and syncs read from."""

from mdcluster.core.model.array import ArrayState, MemberState
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.rules._copies.records import Copies, Copy
from mdcluster.core.rules.geometry import mirror_sets, ordered_mirror_sets


def distrusted(copies: Copies) -> frozenset[DeviceId]:
    """Return the members with a better mirror: a trusted one, or one that no check outvoted."""
    state, found = copies.state, set[DeviceId]()
    for roles in mirror_sets(state.level, state.layout, state.raid_disks):
        mirrors = [one for one in copies if one.member.role in roles]
        best = max((_rank(one) for one in mirrors if one.is_usable), default=(False, False))
        found.update(one.device for one in mirrors if _rank(one) < best)
    # Reads must not fall back to a distrusted member as a trusted one's replacement takes over.
    trusted_roles = {one.member.role for one in copies if one.is_trusted and one.is_usable}
    return frozenset(found - {m.device for m in state.members if m.role in trusted_roles})


def passed_over(copies: Copies) -> frozenset[DeviceId]:
    """Return the members that pinned reads and syncs take last, whatever their role.

    Both must use the same member, or a resync could undo a dead node's write that was read. md's
    raid10 can pin reads only to its first copy. That gives way only to the administrator's trust,
    and to a full list of mismatches, which cannot say where an outvoted member is damaged.
    """
    state = copies.state
    has_trust = any(one.is_trusted for one in copies)
    is_list_full = any(not one.groups for one in state.mismatches)
    return distrusted(copies) if state.level == 1 or has_trust or is_list_full else frozenset()


def sync_sources(state: ArrayState) -> frozenset[DeviceId]:
    """Return the members that a resync copies from."""
    last = passed_over(Copies(state))
    orders = ordered_mirror_sets(state.level, state.layout, state.raid_disks)
    mirrors = ([m.device for x in roles for m in state.in_sync if m.role == x] for roles in orders)
    return frozenset(min(devices, key=last.__contains__) for devices in mirrors if devices)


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
