"""Placement rules that keep a copy of every block at each site (data centre).

An array's sites are those of all its members, including faulty members and spares. So a lost site's
role stays vacant until its member is removed. A member without a site can take any role.
"""

from collections.abc import Iterable
from dataclasses import replace
from itertools import chain, zip_longest

from mdcluster.core.model.array import ArrayState, Member
from mdcluster.core.model.changes import CreateArray, NewMember, SetSites
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.geometry import mirror_sets


def set_sites(state: ArrayState, change: SetSites) -> ArrayState:
    sites = dict(change.sites)
    members = tuple(replace(m, site=sites.get(m.device, m.site)) for m in state.members)
    return state if members == state.members else replace(state, members=members)


def sites_of(members: Iterable[Member | NewMember]) -> frozenset[str]:
    return frozenset(m.site for m in members if m.site)


def sites_without_full_copy(state: ArrayState) -> tuple[str, ...]:
    sets = mirror_sets(state.level, state.layout, state.raid_disks)
    lacking = (
        sites_of(state.members) - sites_of(m for m in state.in_sync if m.role in roles)
        for roles in sets
    )
    return tuple(sorted(frozenset().union(*lacking)))


def mirrors_at_one_site(state: ArrayState) -> list[Member]:
    """Return the first set of in-sync mirrors that are all at one site, or an empty list."""
    for roles in mirror_sets(state.level, state.layout, state.raid_disks):
        mirrors = [m for m in state.in_sync if m.role in roles]
        if all(m.site for m in mirrors) and len(sites_of(mirrors)) == 1:
            return mirrors
    return []


def site_conflict(state: ArrayState, new: Member) -> str | None:
    """Return how giving `new` its role would leave another site without a copy, or None."""
    for roles in mirror_sets(state.level, state.layout, state.raid_disks) if new.site else ():
        if new.role not in roles:
            continue
        others = [m for m in state.members if m.role in roles and m.role != new.role]
        missing = sites_of(state.members) - sites_of(others)
        vacant = len(roles - {m.role for m in others})
        if new.site not in missing and len(missing) >= vacant:
            return (
                f"{new.device} is at site {new.site}, but role {new.role} is needed for the copy "
                f"at {' or '.join(sorted(missing))}"
            )
    return None


def placement_problem(change: CreateArray) -> Refusal | None:
    """Return a refusal if some data would have all its copies at one site, else None."""
    active = sorted((m for m in change.members if m.role >= 0), key=lambda m: m.role)
    sites = sorted(sites_of(active))
    if len(active) < change.raid_disks or not all(m.site for m in active):
        return None
    if len(sites) == 1:
        cause = f"all its devices are at site {sites[0]}, and would be lost with it"
        return Refusal(Code.NEEDS_FORCE, cause, "use --force if you mean it")
    if _survives_any_site(change, active):
        return None
    by_site = ([m for m in active if m.site == site] for site in sites)
    in_turn = [m for m in chain(*zip_longest(*sorted(by_site, key=len, reverse=True))) if m]
    hint = "give each site the same number of devices"
    if _survives_any_site(change, in_turn):
        hint = f"list the devices in this order: {' '.join(m.path for m in in_turn)}"
    cause = "some data would have all its copies at one site"
    return Refusal(Code.NEEDS_FORCE, cause, f"{hint}; or use --force")


def _survives_any_site(change: CreateArray, by_role: list[NewMember]) -> bool:
    sets = mirror_sets(change.level, change.layout, change.raid_disks)
    return all(len({by_role[role].site for role in roles}) > 1 for roles in sets)
