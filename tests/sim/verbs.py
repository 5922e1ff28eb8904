"""The simulated administrators' actions by name, and each seed's random choice among them."""

from operator import attrgetter

from tests.sim import exclusive, leaving, retiming


def _call(path):
    return lambda run: attrgetter(path)(run)()


_OF_WORKLOAD = (
    "fail_member",
    "remove_member",
    "re_add_member",
    "add_member",
    "replace_member",
    "replace_soon",
    "come_back",
    "erase",
    "stop_or_start",
    "stop_or_start_on_node",
    "look",
    "be_still",
    "raid_disks",
    "size",
    "toggle_bitmap",
    "transfer",
    "admit_again",
    "create_another",
    "release_or_adopt",
)
VERBS = {
    **{name: _call(f"world.workload.{name}") for name in _OF_WORKLOAD},
    "start_degraded": _call("world.assembler.start_degraded"),
    "start_old_copy": _call("world.assembler.start_old_copy"),
    "shutdown": lambda run: leaving.shut_down_all(run.world),
    "restore": _call("world.assembler.restore_superblock"),
    "split": _call("world.check.snapshots.split_or_rejoin"),
    "exclusive": lambda run: exclusive.administer(run.world),
    "timings": retiming.edit_files,
    "reload": _call("reload_some"),
    "roles": _call("change_roles"),
}
CHANGE_VOTERS = ("reload", "roles")
"""Actions that are never mixed with lost state directories, which could then hit a majority."""
_RARE = {"shutdown": 0.2, "roles": 0.25, "timings": 0.4, "reload": 0.7}
"""Reduced probabilities for disruptive actions, which would crowd out all other activity."""
_SEQUENCES = ("split", "exclusive", "replace_soon", "release_or_adopt", "start_old_copy")
"""Actions that need several commands to have an effect, and so are chosen more often."""


def draw_verbs(rng):
    """Choose a seed's actions. Up to three are made frequent, so that their features interact."""
    share = rng.choice((0.1, 0.25, 0.5, 1.0))
    verbs = [name for name in VERBS if rng.random() < share * _RARE.get(name, 1)]
    frequent = rng.sample((*VERBS, *_SEQUENCES * 2), rng.randrange(4))
    return (*verbs, *frequent * (1 + len(verbs) // 3))
