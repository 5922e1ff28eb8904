"""The check of automatic re-adds, and fault scripts that trigger them."""

from mdcluster.core.model.array import ArrayState, MemberState
from mdcluster.core.model.changes import FailMember, ReAddMember
from tests.sim.disks import EVERY_HOST


def check_automatic_re_adds(world, entry, before):
    """Check that the writer never automatically re-adds a member that an administrator failed."""
    if before is None or before.version.term != entry.version.term:
        return
    if not isinstance(entry.state, ArrayState):
        return
    requests = world.workload.commands
    for was in before.state.members:
        now = entry.state.member(was.device)
        if was.state is not MemberState.FAULTY or now is None or now.state is was.state:
            continue
        if entry.recent_proposals[-1] in requests:
            continue
        world.event_counts["members re-added by policy"] += 1
        asked = (
            requests[one].change for one in reversed(entry.recent_proposals) if one in requests
        )
        commands = (c for c in asked if isinstance(c, FailMember | ReAddMember))
        if isinstance(next((c for c in commands if c.device == was.device), None), FailMember):
            world.check.fail(
                f"(3) {entry.version} undoes an administrator's --fail of {was.device}"
            )


def outage(run, then=lambda state, device: None):
    """One member refuses all hosts' writes for a while. `then` is called during the outage."""
    world, state = run.world, run.world.workload.array()
    device = state.in_sync[-1].device
    disk = world.disk_of(device)
    disk.bad_writes.add(EVERY_HOST)
    world.after_us(1_000_000, then, state, device)
    world.after_us(1_500_000, disk.clear_faults)


def failed_by_hand_in_outage(run):
    def fail(state, device):
        run.world.workload.submit_command(FailMember(state.uuid, device, "told to"))

    outage(run, fail)
