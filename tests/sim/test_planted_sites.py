"""Planted bugs in the rules for two sites. Each bug must cause a violation in the simulator."""

from dataclasses import replace
from functools import partial

import pytest

from mdcluster.core.model.changes import FailMember, ReAddMember
from mdcluster.core.rules import re_add
from mdcluster.core.ties.witness import WitnessVoter
from mdcluster.core.writer.commit.pipeline import Pipeline
from mdcluster.core.writer.commit.site_tie_break import SiteTieBreaker
from mdcluster.core.writer.deferred_fences import DeferredFences
from mdcluster.fence.reservations.provider import Preemption, ReservationFence
from tests.sim import lost_bits, scenes
from tests.sim.catching import seeds_for
from tests.sim.cores import node_core
from tests.sim.network import NetworkQuality
from tests.sim.planted import PlantedBug, planted
from tests.sim.reservations import Abort
from tests.sim.site_worlds import config_with, site_config
from tests.sim.swarm import run_seed
from tests.sim.world import SIM_TIMING, Quirks

_on_fence_pending = DeferredFences.on_fence_pending
_on_return = re_add.begin_member_recovery
_with_re_add_fields = re_add.with_re_add_fields


def _host_is_never_up(self, ev):
    self._detector._connections.daemon_exited.clear()
    _on_fence_pending(self, replace(ev, host_up=False))


def _returns_without_repair(state, member):
    return replace(_on_return(state, member), repair_sectors=state.repair_sectors)


def _resumes_too_late(state, member, change):
    member = _with_re_add_fields(state, member, change)
    return replace(member, full_recovery=False, resume_sectors=0)


def _claim_gates(run):
    """Tell the cores of error gates, since without them no failed member's bits are trusted."""
    make_core = run.world.make_core

    def core(host):
        node = make_core(host)
        node.reconfigure(path_retry_ms=0)
        return node

    run.world.make_core = core


def site_config_factory(*kinds, **options):
    return partial(config_with, *kinds, **{"fault_phase_us": 8_000_000, **options})


def config_with_lost_bits(script, **options):
    return scenes.config_factory(
        script, crash_loses_bits=True, quirks=Quirks(kernel_md=True), **options
    )


def flaps_in_its_recovery(run):
    world, state = run.world, run.world.workload.array()

    def flap():
        if member := next((m for m in world.array(state.uuid).members if m.recovery_sectors), None):
            world.workload.submit_command(FailMember(state.uuid, member.device, "told to"))
            world.after_us(
                500_000, world.workload.submit_command, ReAddMember(state.uuid, member.device, "")
            )
        elif run.in_fault_phase:
            world.after_us(1000, flap)

    world.workload.io_until_us = world.now_us + 1_000_000  # so all bits are clear at the failure
    failure = FailMember(state.uuid, state.in_sync[-1].device, "told to")
    world.after_us(4_000_000, world.workload.submit_command, failure)
    flap()


PLANTED_SITES = {
    "deferred_while_the_host_is_up": PlantedBug(
        ((DeferredFences, "on_fence_pending", _host_is_never_up),),
        site_config_factory("hung_daemon"),
    ),
    "unblocked_before_the_reset": PlantedBug(
        ((DeferredFences, "_cannot_write", staticmethod(lambda state, progress: True)),),
        site_config_factory("cut", "hung_daemon", reservations=False),
    ),
    "returns_while_unfenced": PlantedBug(
        ((re_add, "unfenced_problem", lambda state, device: ""),), site_config_factory("cut")
    ),
    "returns_without_a_repair": PlantedBug(
        ((re_add, "begin_member_recovery", _returns_without_repair),),
        config_with_lost_bits(partial(lost_bits.member_fails_before_the_repair, first=True)),
        "differs with no bit",
    ),
    "returns_ahead_of_the_survivor": PlantedBug(
        (
            (re_add, "_has_earlier_copy", lambda state, role: True),
            (re_add, "must_compact_roles", lambda state: False),
        ),
        config_with_lost_bits(partial(lost_bits.member_fails_before_the_repair, first=True)),
        "changes as a member returns",
    ),
    "every_failure_counts_as_unseen": PlantedBug(
        ((Pipeline, "unsent_failures", lambda self, incarnation: tuple(self.failure_versions)),),
        config_with_lost_bits(lost_bits.crashes_while_a_member_is_out, disks=3, setup=_claim_gates),
        "acknowledged was",
    ),
    "interrupted_recovery_counts_as_done": PlantedBug(
        ((re_add, "with_re_add_fields", _resumes_too_late),),
        scenes.config_factory(
            flaps_in_its_recovery,
            spares=1,
            quirks=Quirks(window_max_blocks=2),
            network_quality=NetworkQuality(delay_max_us=20_000),
            fault_phase_us=9_000_000,
            timing=replace(SIM_TIMING, checkpoint_ms=20),
        ),
    ),
    **{
        f"no_wait_after_an_abort_that_{abort.name.lower()}": PlantedBug(
            ((ReservationFence, "_lockout_state", lambda *_: Preemption(locked_out=True)),),
            site_config_factory("cut", aborts=(abort,)),
            "but it is called fenced",
        )
        for abort in Abort
        if abort is not Abort.WORKS
    },
    "first_report_wins_a_tie": PlantedBug(
        ((SiteTieBreaker, "node_at_writer_site", lambda self, incarnations: None),),
        site_config_factory("storage_cut"),
        "(9)",
    ),
}


@pytest.mark.parametrize("name", PLANTED_SITES)
def test_is_caught(name):
    bug = PLANTED_SITES[name]
    with planted(bug):
        found = (
            (x, run_seed(x, node_core, bug.make_config())[1]) for x in seeds_for(name, bug.seeds)
        )
        seed, why = next(((seed, why) for seed, why in found if why), (None, ""))
    assert seed is not None and bug.expected_text in why and "the core raised" not in why
    print(f'"{name}": {seed},')
    assert run_seed(seed, node_core, bug.make_config())[1] == ""


def test_a_member_with_a_torn_superblock_is_added_anew(monkeypatch):
    seed = 110646307  # in this seed, the power fails while the writer writes a superblock
    monkeypatch.setattr(
        WitnessVoter, "_idle_renewal_interval_ms", 0
    )  # skipped renewals would shift the timing
    monkeypatch.setattr(WitnessVoter, "_is_write_trial_due", lambda *_: False)  # So would these.
    after, violation = run_seed(seed, node_core, site_config(seed))
    assert violation == "" and after.event_counts["torn_superblocks"]
    assert "dev-3" in [member.device for member in after.workload.array().in_sync]
