"""The checks after every step of the copy walk. `Model.check` has the rule about the last copy."""

from mdcluster.control.arrays import ArrayDetail, Health, MemberStateName
from mdcluster.control.verbs import ArrayArgs, Verb
from mdcluster.metadata.superblock import FEATURE_RECOVERY, ROLE_MAX
from tests.walk.copies.cures import Administrator
from tests.walk.copies.disks import BLOCKS
from tests.walk.copies.disputes import check_disputes
from tests.walk.copies.health import check_health
from tests.walk.copies.model import describe
from tests.walk.report import Violation


def check_all(rig, rng):
    rig.model.check()
    detail = rig.detail()
    if detail and detail.running:
        rig.until("damage is noticed", lambda: _damage_is_noticed(rig), rig.detection_s)
        check_reads(rig, rng.choice(detail.running), rng.sample(range(BLOCKS), 16))
        check_disputes(rig, rng.choice(detail.running))
    check_health(rig, rng)
    rig.model.check()


def _damage_is_noticed(rig):
    """Return whether overwritten members are failed or, if no member is intact, reported."""
    detail = rig.detail()
    in_sync = rig.members(detail, MemberStateName.IN_SYNC)
    if not (detail.serving and any(disk.damaged for disk in in_sync)):
        return True
    if not all(disk.damaged for disk in in_sync):
        return False
    seen = rig.admin.query(detail.serving[0], Verb.DETAIL, ArrayArgs(rig.name), ArrayDetail)
    if not isinstance(seen, ArrayDetail) or seen.health is Health.HEALTHY:
        return False
    uuids = {m.uuid for m in seen.members if m.state is MemberStateName.IN_SYNC}
    return any(uuids.intersection(problem.by) for problem in seen.problems)


def check_reads(rig, node, blocks=range(BLOCKS)):
    """Check that reads return the right data, and fail only if no in-sync member has the block."""
    before = rig.detail()
    in_sync = rig.members(before, MemberStateName.IN_SYNC)
    if any(disk.damaged for disk in in_sync):
        return  # The damaged member is the last copy, and the array has reported that.
    holders = rig.model.holders()
    for block, data in rig.read(node, blocks, times=len(in_sync)):
        if data is not None:
            rig.model.check_read(block, data, node)
        elif holders[block] & {disk.name for disk in in_sync} and not rig.lost_paths:
            # Retry, because the node may not yet have applied the end of a recovery.
            rig.until(
                f"block {block} is on {sorted(holders[block])}, but {node} cannot read it",
                lambda block=block: _can_read(rig, node, block),
                rig.detection_s,
            )
    rig.report.count("checks of reads")


def _can_read(rig, node, block):
    """A node whose md still lists a rewritten sector must ask for a restart, and gets it."""
    if any(found is not None for _, found in rig.read(node, [block])):
        return True
    status = rig.nodes.arrays_outlive_daemon and rig.admin.status(node)
    for problem in status.problems if status else ():
        if problem.cause == "requests" and problem.cures:
            rig.report.count("restarts for rewritten sectors")
            Administrator(rig, None).follow(problem.cures[0])
    return False


def check_superblocks(rig, blocks):
    """Check that each member that the superblocks alone call current has these written blocks."""
    uuid = rig.detail().uuid
    found = [(disk, disk.superblock) for disk in rig.disks if not disk.damaged]
    found = [(disk, one) for disk, one in found if one and str(one.set_uuid) == uuid]
    if not found or any(
        disk.damaged for disk in rig.members(rig.detail(), MemberStateName.IN_SYNC)
    ):
        return
    newest = max((one for _, one in found), key=lambda one: one.events)
    for disk, one in found:
        role = dict(enumerate(newest.dev_roles)).get(one.dev_number, ROLE_MAX + 1)
        if one.events < newest.events or role > ROLE_MAX or one.feature_map & FEATURE_RECOVERY:
            continue
        content = disk.blocks()
        for block in (block for block in blocks if content[block] not in rig.model.allowed[block]):
            raise Violation(
                f"failure not on disk: by the superblocks {disk} is current, but its block {block} "
                f"is {describe(content[block])}"
            )
