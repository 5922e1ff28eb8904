"""`--create` over the members of an earlier array: which devices must not count as in sync. Pure.

A new array's first resync copies from its first member. A device with outdated data therefore
starts as a spare, takes its role at once, and is recovered from a current one.
"""

from collections.abc import Sequence

from mdcluster.core.model import ArrayState
from mdcluster.members.look import Look
from mdcluster.metadata.scan import EVENT_MARGIN
from mdcluster.metadata.superblock import FEATURE_RECOVERY, ROLE_MAX
from mdcluster.requests.errors import RequestError


def roles_to_recover(
    name: str,
    devices: Sequence[Look | None],
    orders: Sequence[Sequence[int]],
    old: ArrayState | None,
    *,
    assume_clean: bool,
) -> set[int]:
    """devices: by role. orders: the roles that hold the same data, the source of a resync first.

    old: the stopped array that is replaced. RequestError if only stale data could be copied.
    """
    present = {role: seen for role, seen in enumerate(devices) if seen is not None}
    own = {role: seen for role, seen in present.items() if _was_member(seen, name, old)}
    current = {role for role, seen in own.items() if _is_current(seen, [*own.values()], old)}
    stale = own.keys() - current
    sets = [[role for role in order if role in present] for order in orders]
    uncovered = [roles for roles in sets if roles and current.isdisjoint(roles)]
    recover = set(stale)
    for roles in filter(None, sets) if not assume_clean else ():
        first = next((i for i, role in enumerate(roles) if role in current), 0)
        recover.update(roles[:first])  # also a blank disk in the place of a failed one
    recover.difference_update(*uncovered)
    for roles in sets if not assume_clean else ():
        source, *targets = [role for role in roles if role not in recover] or [-1]
        if source in stale and targets:
            raise RequestError(
                f"cannot create {name}: {present[source].path} has outdated data of the earlier "
                f"array, which would be copied over {present[targets[0]].path}; use --assemble to "
                "keep that array, or --zero-superblock its members to destroy it"
            )
    return recover


def _was_member(seen: Look, name: str, old: ArrayState | None) -> bool:
    """Without a record of the array, its name in the superblock has to do."""
    if seen.left_by is None:
        return False
    if old is not None:
        return seen.left_by[0] == old.uuid
    return seen.superblock is not None and seen.superblock.set_name.rpartition(":")[2] == name


def _is_current(seen: Look, members: Sequence[Look], old: ArrayState | None) -> bool:
    """The superblocks count too: this node's record may be behind, or the disk an old copy."""
    if old is not None and seen.left_by not in {(old.uuid, m.device) for m in old.in_sync}:
        return False
    superblock = seen.superblock
    if superblock is None:
        return True  # torn, but on record as in sync
    peers = (one.superblock for one in members if one.array == seen.array)
    newest = max(one.events for one in peers if one is not None)
    complete = superblock.role <= ROLE_MAX and not superblock.feature_map & FEATURE_RECOVERY
    return complete and superblock.events + EVENT_MARGIN >= newest
