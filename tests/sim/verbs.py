"""The simulated administrators' actions by name, and each seed's random choice among them."""

from operator import attrgetter

from tests.sim import exclusive, leave_records, requested_work, retiming, sync_budget


def _call(path):
    return lambda run: attrgetter(path)(run)()


_WORKLOAD_ACTIONS = (
    "fail_member",
    "remove_member",
    "re_add_member",
    "add_member",
    "replace_member",
    "add_spare_and_replace",
    "fail_and_re_add",
    "fail_remove_and_erase",
    "stop_or_start",
    "stop_or_start_on_node",
    "start_or_cancel_scrub",
    "toggle_readonly_or_pause",
    "toggle_protected_cache",
    "change_raid_disks",
    "resize",
    "toggle_bitmap",
    "transfer_writer",
    "readmit_voters",
    "create_another",
    "release_or_adopt",
    "rename",
)
VERBS = {
    **{name: _call(f"world.workload.{name}") for name in _WORKLOAD_ACTIONS},
    "start_degraded": _call("world.assembler.start_degraded"),
    "start_old_copy": _call("world.assembler.start_old_copy"),
    "shutdown": lambda run: leave_records.shut_down_all(run.world),
    "restore": _call("world.assembler.restore_superblock"),
    "split": _call("world.check.snapshots.split_or_rejoin"),
    "exclusive": lambda run: exclusive.random_command(run.world),
    "timings": retiming.change_settings,
    "scrub": _call("world.check.scrubs.scrub"),
    "interrupted_scrub": requested_work.interrupt,
    "budget": sync_budget.change_budget,
    "reload": _call("reload_some"),
    "roles": _call("change_roles"),
}
CHANGE_VOTERS = ("reload", "roles")
"""Actions that are never mixed with lost state directories, which could then hit a majority."""
_REDUCED_PROBABILITIES = {"shutdown": 0.2, "roles": 0.25, "timings": 0.4, "reload": 0.7}
"""Reduced probabilities for disruptive actions, which would crowd out all other activity."""
_MULTI_STEP_ACTIONS = (
    "split",
    "exclusive",
    "add_spare_and_replace",
    "release_or_adopt",
    "start_old_copy",
    "scrub",
    "interrupted_scrub",
)
"""Actions that need several commands to have an effect, and so are chosen more often."""


def draw_verbs(rng):
    """Choose a seed's actions. Up to three are made frequent, so that their features interact."""
    share = rng.choice((0.1, 0.25, 0.5, 1.0))
    verbs = [name for name in VERBS if rng.random() < share * _REDUCED_PROBABILITIES.get(name, 1)]
    frequent = rng.sample((*VERBS, *_MULTI_STEP_ACTIONS * 2), rng.randrange(4))
    return (*verbs, *frequent * (1 + len(verbs) // 3))
