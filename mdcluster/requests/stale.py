"""Detection of stale devices when `--create` reuses the members of an earlier array.

A new array's first resync copies from its first member, and takes a bad sector from any other. A
device without the current data therefore starts as a spare, takes its role at once, and is
recovered from a current member. So does an outvoted or distrusted one. This module does no I/O.
"""

from collections.abc import Sequence

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.rules.copies.reads import distrusted
from mdcluster.core.rules.copies.records import Copies
from mdcluster.core.rules.hints import destroy_hint
from mdcluster.errors import RequestError
from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.metadata.scan import EVENT_MARGIN
from mdcluster.metadata.superblock import FEATURE_RECOVERY, ROLE_MAX


def roles_to_recover(
    name: str,
    devices: Sequence[DeviceScan | None],
    orders: Sequence[Sequence[int]],
    old: ArrayState | None,
    *,
    assume_clean: bool,
) -> set[int]:
    """Return the roles that must be recovered. Raise RequestError if the source would be stale.

    `devices` is indexed by role. Each item of `orders` lists the roles that mirror the same data,
    starting with the resync source. `old` is the stopped array that is being replaced, if any.
    """
    present = {role: seen for role, seen in enumerate(devices) if seen is not None}
    own = {role: seen for role, seen in present.items() if _was_member(seen, name, old)}
    current = {role for role, seen in own.items() if _is_current(seen, [*present.values()], old)}
    sets = [[role for role in order if role in present] for order in orders]
    overwritten = {role for role in current if present[role].ids_if_overwritten}
    damaged = {role for role in overwritten if not present[role].device_id_if_superblock_torn}
    doubted = {role for role in current if _is_distrusted(present[role], old)}
    for worse in damaged, doubted:
        current -= {
            role
            for role in worse
            if all(current.intersection(roles) - worse for roles in sets if role in roles)
        }
    stale = own.keys() - current
    uncovered = [roles for roles in sets if roles and current.isdisjoint(roles)]
    recover = set(stale)
    for roles in filter(None, sets) if not assume_clean else ():
        if roles not in uncovered:
            recover.update(set(roles) - current)
    for roles in uncovered:
        recover.difference_update(roles if assume_clean or roles[0] in stale else roles[:1])
    for roles in sets if not assume_clean else ():
        source, *targets = [role for role in roles if role not in recover] or [-1]
        if source in stale and targets:
            keep = Hint("run ", mdcadm("--assemble", name), " to keep that array")
            text = Hint(
                f"cannot create {name}: {present[source].path} has outdated data of the earlier "
                f"array, which would be copied over {present[targets[0]].path}; ",
                keep if old else "name the newer disk first",
                "; ",
                destroy_hint(name),
            )
            raise RequestError(text)
        if source in doubted and (better := [role for role in targets if role not in doubted]):
            raise RequestError(_distrust_refusal(name, present[source], present[better[0]]))
    return recover


def _distrust_refusal(name: str, source: DeviceScan, target: DeviceScan) -> Hint:
    """A raid10 cannot recover a distrusted member that also has data which no better one has."""
    return Hint(
        f"cannot create {name}: the earlier array preferred {target.path} to {source.path}, whose "
        "data would be copied over it; repair that array first, or add --assume-clean; ",
        destroy_hint(name),
    )


def _was_member(seen: DeviceScan, name: str, old: ArrayState | None) -> bool:
    """Return whether the device belonged to `old` or, without `old`, to an array of this name."""
    if seen.member_ids is None:
        return False
    if old is not None:
        return seen.member_ids[0] == old.uuid
    return seen.superblock is not None and seen.superblock.set_name.rpartition(":")[2] == name


def _is_distrusted(seen: DeviceScan, old: ArrayState | None) -> bool:
    state = old or (seen.last_commit.state if seen.last_commit else None)
    if state is None:
        return False
    return seen.member_ids in {(state.uuid, device) for device in distrusted(Copies(state))}


def _is_current(seen: DeviceScan, members: Sequence[DeviceScan], old: ArrayState | None) -> bool:
    """Return whether the device has the current data according to both `old` and the superblocks.
    Neither is enough alone: this node's state may be outdated, and the disk may be an old copy."""
    if old is not None and seen.member_ids not in {(old.uuid, m.device) for m in old.in_sync}:
        return False
    superblock = seen.superblock
    if superblock is None:
        return True  # The superblock is torn, but this node's journal lists the member as in sync.
    peers = (one.superblock for one in members if one.array == seen.array)
    # A member whose superblock was zeroed still has commit records in its cluster area.
    zeroed = (one.last_commit for one in members if one.superblock is None and old is None)
    commits = (one.version for one in zeroed if one is not None and one.key == seen.array)
    newest = max(one.events for one in (*peers, *commits) if one is not None)
    complete = superblock.role <= ROLE_MAX and not superblock.feature_map & FEATURE_RECOVERY
    return complete and superblock.events + EVENT_MARGIN >= newest
