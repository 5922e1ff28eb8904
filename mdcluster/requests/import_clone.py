"""`--import-clone`: a new array from storage snapshots of members. This module does no I/O.

The change is a `CreateArray` with the original's geometry. So the snapshots get only a nonce
before the commit, and after the commit any writer completes their metadata.
"""

from collections.abc import Sequence
from uuid import uuid4

from mdcluster.control.verbs import AdoptArgs
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import CreateArray, NewMember, RaiseBlockSize
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.copies import importing
from mdcluster.core.rules.copies.records import Copies
from mdcluster.core.rules.copies.twins import Clone, naming_refusal
from mdcluster.core.view import NodeView
from mdcluster.errors import RequestError
from mdcluster.host.devnames import array_name_of
from mdcluster.members.claims import why_not_claim
from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.metadata.superblock import SECTOR
from mdcluster.requests.change_request import ChangeRequest, Changes
from mdcluster.requests.exclusive import with_local_owner
from mdcluster.requests.names import describe_membership
from mdcluster.status.views import array_states


def import_clone(
    args: AdoptArgs, scans: Sequence[DeviceScan], view: NodeView, now_s: int
) -> Changes:
    """Build the changes. `scans` must have each disk's last commit."""
    if not args.name:
        raise RequestError("an imported clone needs a name")
    if args.exclusive is not None:
        raise RequestError("an imported clone is exclusive or shared as its original was")
    images = [_image_of(seen, array_states(view)) for seen in scans]
    plan = _accepted_plan(images, scans, force=args.force)
    old = plan.sources[0].state
    change = CreateArray(
        array=ArrayId(str(uuid4())),
        name=array_name_of(args.name),
        level=old.level,
        layout=old.layout,
        chunk_sectors=old.chunk_sectors,
        raid_disks=old.raid_disks,
        size_sectors=min(old.size_sectors, old.old_size_sectors or old.size_sectors),
        bitmap_chunk_sectors=old.bitmap_chunk_sectors,
        members=tuple(_new_member(*pair, plan) for pair in zip(images, scans, strict=True)),
        assume_clean=plan.are_equal,
        now_s=now_s,
        bitmap=old.writes_bitmap,
        slot_count=old.slot_count,
        unreadable=old.unreadable,
    )
    if problem := why_not_claim(
        change.array, change.members, scans, array_states(view), True, Code.INVALID
    ):
        raise RequestError(problem)
    note = f"{change.name} has the data of {', '.join(one.path for one in plan.sources)}"
    if old.running:
        note += f"; {old.name} was running, so that data is as after a power cut"
    made: Changes = (ChangeRequest(change, force=True, warning=note),)
    made = with_local_owner(made, view) if old.exclusive else made
    if all(seen.block_bytes < old.block_bytes for seen in scans):
        note = f"stop and start it before use, to get its blocks of {old.block_bytes} bytes"
        made += (ChangeRequest(RaiseBlockSize(change.array, old.block_bytes), True, warning=note),)
    return made


def _image_of(seen: DeviceScan, arrays: Sequence[ArrayState]) -> importing.Image:
    if seen.device is None or seen.version is None or seen.member_ids is None:
        cause = f"{seen.path} is no snapshot of a cluster's member: {describe_membership(seen)}"
        raise RequestError(cause)
    owner = next((state for state in arrays if state.member(seen.device)), None)
    if owner is not None and not isinstance(seen.twin, Clone):
        cause = f"{seen.path} is a member of array {owner.name}, not a clone of one"
        refusal = Refusal(Code.CONFLICT, cause, "name its snapshot, on a node that sees both")
        raise RequestError(naming_refusal(seen.path, seen.twin) or refusal)
    commit = None if seen.lost_header else seen.last_commit
    is_current = commit and commit.key == seen.array and commit.version >= seen.version
    if commit and is_current and (copy := Copies(commit.state).get(seen.device)):
        return importing.Image(seen.path, commit.version, commit.state, copy)
    raise RequestError(f"the last commit on {seen.path} cannot be read; leave that device out")


def _accepted_plan(
    images: Sequence[importing.Image], scans: Sequence[DeviceScan], *, force: bool
) -> importing.ImportPlan:
    for one in images:
        if one.state.uuid != images[0].state.uuid:
            raise RequestError(f"{images[0].path} and {one.path} belong to different arrays")
    plan = importing.plan_import(images)
    if isinstance(plan, Refusal):
        raise RequestError(plan)
    foreign = (
        f"{seen.path} may be a live member of {seen.other_cluster}, which would lose it"
        for seen in scans
        if seen.other_cluster
    )
    if not force and (risks := "; ".join((*foreign, *plan.risks))):
        raise RequestError(Refusal(Code.NEEDS_FORCE, risks, "use --force to accept that"))
    return plan


def _new_member(image: importing.Image, seen: DeviceScan, plan: importing.ImportPlan) -> NewMember:
    old = image.copy.member
    return NewMember(
        DeviceId(str(uuid4())),
        seen.stable_path or seen.path,
        old.data_offset_sectors,
        seen.size_bytes // SECTOR - old.data_offset_sectors,
        old.role if image in plan.sources else -1,
    )
