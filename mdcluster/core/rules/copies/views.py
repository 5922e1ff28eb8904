"""Whether a node has the writer's disks. A UUID does not prove that, since a clone has it too.

* The commit that starts an array on a node reaches the superblocks before the node applies it. A
  clone lacks that commit, so the node looks for it before md opens a member (`version_to_find`).
* A dead writer's creation or adoption can be committed long after the nodes found its disks. So
  until a commit has reached all members, a node looks for the nonces again (`unclaimed_refusal`).
* If the writer cannot write that commit, the role moves to a node that can (`unproven_members`).
* A node that finds an old copy where another node finds the current member has no say in which
  members fail (`misplaced_nodes`).
* A node that finds an old copy in a running array stops, unless a mirror has the data
  (`must_stop`). If one has, the member fails, because the real disk may lack this node's writes.
"""

from collections.abc import Container, Mapping

from mdcluster.core.model.array import ArrayState, Member
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.foreign_writes import ForeignWrite, ForeignWriteKind
from mdcluster.core.model.ids import CommitVersion, DeviceId, Incarnation
from mdcluster.core.rules.copies.records import Copies, DiskFinding, Evidence
from mdcluster.core.rules.geometry import survives_without
from mdcluster.core.rules.hints import forget_command
from mdcluster.core.rules.old_copies import min_current_version

REMAP_ADVICE = "map the same LUNs to all hosts"


def version_to_find(
    state: ArrayState, member: Member, commit: CommitVersion, on_members: CommitVersion
) -> CommitVersion:
    """Return the least version that the disk must show before `commit` may open it."""
    return commit if on_members >= commit else min_current_version(state, member, on_members)


def unclaimed_refusal(state: ArrayState, paths: Mapping[DeviceId, str]) -> Hint:
    """Refuse to start a new array on disks that may have been put to another use meanwhile."""
    cause = (
        f"cannot start the array, because the cluster lost its claim to "
        f"{' and '.join(paths.values())} during an interrupted creation or adoption; "
    )
    if survives_without(state, *paths):
        return Hint(cause, "to start it degraded, run ", mdcadm(state.name, "--fail", *paths))
    again = ", and then create or adopt the array again"
    return Hint(cause, "run ", forget_command(state.name), again)


def unproven_members(state: ArrayState, written: Container[DeviceId]) -> tuple[Member, ...]:
    """Return the current members that a node could not tell from their clones."""
    copies = Copies(state)
    return tuple(one.member for one in copies if one.is_usable and one.device not in written)


def misplaced_nodes(
    seen: Mapping[Incarnation, Mapping[DeviceId, CommitVersion]], on_members: CommitVersion
) -> dict[Incarnation, tuple[DeviceId, Incarnation]]:
    """Return each node that sees an old copy, with that member and a node that sees it current."""
    views = [(x, device, at) for x in sorted(seen) for device, at in sorted(seen[x].items())]
    current = {device: x for x, device, at in views if at >= on_members}
    return {x: (d, current[d]) for x, d, at in views if at < on_members and d in current}


def must_stop(state: ArrayState, found: Mapping[DeviceId, ForeignWrite]) -> ForeignWrite | None:
    """Return the old copy, among the overwritten members, that md cannot do without."""
    copies = Copies(state, dict.fromkeys(found, Evidence(DiskFinding.OVERWRITTEN, 0)))
    needed = (one for device, one in found.items() if not copies.can_spare(device))
    return next((one for one in needed if one.kind is ForeignWriteKind.OLD_COPY), None)
