"""Changes of the sync budget, arrays that share a disk, and the check that syncs keep to both."""

from mdcluster.core.effects import LimitSync
from mdcluster.core.model.array import SyncKind
from mdcluster.core.model.changes import BeginSync, SetSyncBudget, TransferWriter
from mdcluster.core.writer.sync.phases import SyncPhase


class AllOnOneDisk(dict):
    """A `NodeConfig.shared_disks` by which every member is on the same disk."""

    def get(self, device, default=None):
        return ("sda",)

    def __bool__(self):
        return True


def change_budget(run):
    """Set a random budget, and give it several syncs to share."""
    rng, workload = run.world.rng, run.world.workload
    speed_kib, count = rng.choice((None, 0, 4096, 65536)), rng.choice((None, 0, 1, 1, 2))
    workload.submit_command(SetSyncBudget(speed_kib, count, rng.choice((None, False, True))))
    workload.create_another()
    run.world.after_us(600_000, _check_all, run)


def _check_all(run):
    for uuid in run.world.workload.arrays if run.in_fault_phase else ():
        run.world.workload.submit_command(BeginSync(uuid, SyncKind.CHECK))


def one_at_a_time(run):
    for disk in run.world.disks.values():
        disk.slow_us = 10_000
    run.world.workload.submit_command(SetSyncBudget(syncs_max=1))
    run.world.after_us(2_000_000, _check_all, run)


def writers_change_with_a_queue(run):
    one_at_a_time(run)
    run.world.after_us(2_300_000, _transfer_writer, run)


def _transfer_writer(run):
    world = run.world
    if run.in_fault_phase:
        if followers := [host for host in world.hosts if host.core and not host.core.term]:
            world.workload.submit_command(TransferWriter(world.rng.choice(followers).core.me.node))
        _check_all(run)
        world.after_us(700_000, _transfer_writer, run)


class BudgetCheck:
    def __init__(self, world):
        self.world = world
        self._limits = {}  # by host: its limit on syncs at once, and since when it has known it
        self._windows = {}  # by host and array: the latest `LimitSync`, and when it was issued

    def stepped(self, host, effects):
        """Check that no window begins while the budget is taken up by other windows."""
        core, now_us = host.core, self.world.now_us
        if core is None or core.term is None:
            self._limits.pop(host.index, None)
            return
        budget = core.stable_state.cluster.sync_budget
        most = 1 if core.env.config.shared_disks and not budget.parallel else budget.syncs_max
        if self._limits.get(host.index, (None,))[0] != most:
            # The writer applies a new budget at its next heartbeat.
            self._limits[host.index] = most, now_us + 2000 * core.env.timing.heartbeat_ms
        for effect in [one for one in effects if type(one) is LimitSync]:
            before, _ = self._windows.get((host.index, effect.array), (effect, 0))
            self._windows[host.index, effect.array] = effect, now_us
            copying = [
                array
                for array, job in core.term.syncs.jobs.items()
                if job.copying
                and not job.is_stalled
                and self._windows.get((host.index, array), (0, 0))[1] > self._limits[host.index][1]
            ]
            is_lead = before is not effect and before.lead_sectors == effect.hi_sectors
            if most and len(copying) > most and not is_lead:
                self.world.check.fail(f"(10) {host.name} copies {copying}, with a budget of {most}")
        queued = [job for job in core.term.syncs.jobs.values() if not job.has_turn]
        for job in queued:
            self._check_queued_suspends_nothing(host, job)
        if queued:
            self.world.event_counts["steps with a queued sync"] += 1

    def _check_queued_suspends_nothing(self, host, job):
        """A queued sync may wait for hours, so it must be asking every node that still suspends."""
        is_queued = job._phase is SyncPhase.RUNNING and not job.copying
        if not is_queued or not job.coordinator.all_answered:
            return
        for other in self.world.hosts:
            if other.core is None or other.core.me not in job.other_nodes:
                continue
            request = other.core.suspensions._requests.get(job.array)
            if request is None or request.inherited:
                continue
            held = request.message
            if held.lo_sectors < held.hi_sectors and held.term <= host.core.stable_state.term:
                self.world.check.fail(f"(10) {other.name} suspends writes for a queued sync")
