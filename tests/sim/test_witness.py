"""Fault scripts and planted bugs for the rules of the witness and of --continue-without."""

from dataclasses import replace
from functools import partial

import pytest

from mdcluster.core.events import (
    ClusteripsChanged,
    KeysRevoked,
    PersistFailed,
    PersistRecovered,
    WitnessAccessed,
)
from mdcluster.core.model.changes import FailMember
from mdcluster.core.rules.cluster import voters
from mdcluster.core.rules.cluster.votes import is_quorum
from mdcluster.core.rules.cluster.witness_votes import next_step
from mdcluster.core.ties import witness_setup
from mdcluster.core.ties.waiver import DeadPeerWaiver
from mdcluster.core.ties.witness import WitnessVoter
from mdcluster.core.ties.witness_setup import WitnessSetup
from mdcluster.core.timing import Timing
from mdcluster.core.writer import voter_reconciler
from mdcluster.core.writer.commit.replication import Replication
from tests.sim.cores import node_core
from tests.sim.faults import SECOND_US
from tests.sim.network import NetworkQuality
from tests.sim.planted import PlantedBug, planted
from tests.sim.swarm import RunConfig, run_seed
from tests.sim.witness import Witnesses, WitnessStorage
from tests.sim.witness_worlds import keep_trying_continue_without, with_witness
from tests.sim.world import Quirks


class Scene:
    """Runs a fault script, which is a generator that yields the seconds to wait between steps."""

    def __init__(self, run, script):
        self.run, self.world, self.witnesses = run, run.world, run.world.witnesses
        self.storage = self.witnesses.storages.get("witness-0")
        self.first_writer = self.writer()
        self.others = [host for host in self.world.hosts if host is not self.first_writer]
        self._play(script(self))

    def _play(self, steps):
        if (pause_s := next(steps, None)) is not None:
            self.world.after_us(int(pause_s * SECOND_US), self._play, steps)

    def writer(self):
        return next(
            (host for host in self.world.hosts if host.up and host.is_write_gate_open()), None
        )

    def expect(self, holds, text):
        if not holds:
            self.world.check.fail(f"(9) not so: {text}")

    def isolate(self, *side):
        rest = [host for host in self.world.hosts if host not in side]
        pairs = {(a.index, b.index) for a in side for b in rest}
        self.world.network.cut_pairs(pairs | {(b, a) for a, b in pairs})

    def restart_partitioned(self):
        self.isolate(self.first_writer)
        for host in self.world.hosts:
            host.crash()
            host.boot()

    def fail_member(self):
        state = self.world.workload.array()
        self.world.workload.submit_command(FailMember(state.uuid, state.members[0].device, "scene"))

    def hang_next(self, matches, seconds):
        def access(host, effect):
            if matches(effect):
                del self.storage.access
                until_us = self.world.now_us + int(seconds * SECOND_US)
                self.storage.hangs_until_us[host.index] = until_us
            WitnessStorage.access(self.storage, host, effect)

        self.storage.access = access


def config_factory(script, **changes):
    fixed = {
        "hosts": 2,
        "setup": with_witness,
        "assume_clean": True,
        "fault_phase_us": 8 * SECOND_US,
    }
    return lambda: RunConfig(script=partial(Scene, script=script), **fixed | changes)


def link_cut(scene):
    scene.isolate(scene.first_writer, *scene.others[2:])
    yield 3
    scene.expect(scene.writer() is scene.first_writer, "the writer's half continues")
    scene.expect(scene.first_writer.boots == 1, "nobody fences the writer")


def stale_node_starts_alone(scene):
    scene.storage.slow_us = 30_000
    yield from nodes_run_alone_in_turn(scene)
    scene.expect(scene.writer() is scene.first_writer, "it continues with the witness")


def nodes_run_alone_in_turn(scene):
    scene.first_writer.crash()
    yield 3
    scene.fail_member()
    yield 1
    scene.others[0].crash()
    scene.first_writer.boot()
    yield 3


def vote_arrives_a_term_late(scene):
    def access(host, effect):
        if not effect.record:
            return WitnessStorage.access(scene.storage, host, effect)
        del scene.storage.access
        scene.storage.records[host.node] = effect.record
        return host.later(3 * SECOND_US, host.step_core, WitnessAccessed(effect.witness, ""))

    scene.restart_partitioned()
    scene.storage.access = access
    yield 0


def vote_write_hangs_for_a_whole_term(scene):
    scene.restart_partitioned()
    scene.hang_next(lambda effect: effect.record, 3)
    yield 2.5
    writer = scene.writer()
    writer.deliver(PersistFailed("scene"))
    yield 3
    writer.deliver(PersistRecovered())


def last_answer_is_late(scene):
    def access(host, effect):
        if host is not scene.first_writer:
            return WitnessStorage.access(scene.storage, host, effect)
        del scene.storage.access
        scene.storage.records[host.node] = effect.record
        scene.storage.unreachable_from.add(host.index)
        return host.later(370_000, host.step_core, WitnessAccessed(effect.witness, ""))

    scene.isolate(scene.first_writer)
    yield 2
    scene.storage.access = access


def one_host_uses_a_witness_clone(scene):
    with_witness(scene.run)
    scene.witnesses.clones[0] = WitnessStorage(scene.world, "witness-0")
    yield 2
    scene.isolate(scene.first_writer)


def cut_while_witness_gains_votes(scene):
    heavy = replace(scene.witnesses.wanted, last_man_standing=True)
    scene.witnesses.configure(heavy, scene.others)
    yield 1
    scene.isolate(scene.first_writer)
    scene.storage.unreachable_from = {host.index for host in scene.others}
    scene.witnesses.configure(heavy)


def voter_removed_while_witness_is_lost(scene):
    scene.storage.unreachable_from = {0, 1}
    yield 0.5
    lines = tuple(
        replace(x, spectator=x.name != scene.first_writer.name)
        for x in scene.first_writer.node_specs
    )
    scene.first_writer.core.on_clusterips_changed(
        ClusteripsChanged(lines, scene.first_writer.clusterips_digest)
    )
    yield 3
    scene.expect(scene.writer(), "the hosts keep their quorum")
    scene.first_writer.deliver(
        ClusteripsChanged(scene.first_writer.node_specs, scene.first_writer.clusterips_digest)
    )


def peer_lost_as_witness_gains_its_vote(scene):
    with_witness(scene.run)
    while (
        not (witness := scene.first_writer.core.stable_state.cluster.witness) or not witness.votes
    ):
        yield 0.00005
    scene.others[0].crash()
    scene.others[0].lose_state()
    yield 0


def witness_removed_while_a_node_is_cut_off(scene):
    absent = scene.others[0]
    scene.isolate(absent)
    scene.witnesses.configure(None)
    yield 5
    scene.expect(
        absent.store.hard_state.term == scene.first_writer.write_gate[0], "it starts no campaign"
    )


def revoked_while_the_writer_restarts(scene):
    revoked = scene.others[0]
    scene.isolate(revoked)
    scene.first_writer.deliver(KeysRevoked(frozenset({revoked.name})))
    yield 1
    scene.first_writer.crash()
    yield 3
    scene.expect(scene.writer() is None, "the revoked node is not elected")
    scene.first_writer.boot()
    yield 3
    scene.expect(scene.writer() is scene.first_writer, "the trusted node continues")


def waived_peer_returns_and_is_cut_off(scene):
    keep_trying_continue_without(scene.run)
    scene.first_writer.crash()
    yield 3
    scene.expect(scene.writer(), "the survivor continues")
    scene.first_writer.boot()
    yield 2
    scene.isolate(scene.first_writer)


def both_nodes_try_continue_without(scene):
    keep_trying_continue_without(scene.run)
    yield from nodes_run_alone_in_turn(scene)


def all_but_one_die(scene):
    for host in (scene.first_writer, *scene.others[1:]):
        host.crash()
    yield 3
    scene.expect(
        scene.world.workload.array().running == (scene.others[0].incarnation,), "one runs on"
    )


def witness_hangs(scene):
    scene.storage.hangs_until_us.update({0: 10 * SECOND_US, 1: 10 * SECOND_US})
    term = scene.first_writer.write_gate[0]
    yield 2
    scene.fail_member()
    yield 0.1
    scene.expect(scene.world.workload.array().degraded, "the commit does not wait")
    scene.expect(scene.writer().write_gate[0] == term, "there is no election")
    scene.expect(scene.first_writer.core.view().witness_warning, "the writer warns")


def path_fails_over_while_a_node_is_down(scene):
    scene.others[0].crash(power=True)
    yield 12
    term, boots = scene.first_writer.write_gate[0], scene.first_writer.boots
    scene.storage.hangs_until_us[scene.first_writer.index] = scene.world.now_us + 10 * SECOND_US
    for _ in range(28):
        yield 0.5
        scene.expect(scene.writer() is scene.first_writer, "the writer keeps its lease")
    scene.expect(
        (scene.first_writer.write_gate[0], scene.first_writer.boots) == (term, boots),
        "no election or reset",
    )


def node_returns_partitioned_in_a_failover(scene):
    scene.isolate(scene.first_writer)
    scene.others[0].crash(power=True)
    yield 12
    scene.storage.hangs_until_us[scene.first_writer.index] = scene.world.now_us + 30 * SECOND_US
    scene.others[0].boot()
    yield 19
    scene.expect(scene.writer() is scene.others[0], "the long lease ends")


def idle_witness(scene, writes):
    yield 15
    before = scene.world.event_counts["witness writes"]
    for _ in range(60):
        yield 0.5
        warnings = [host.core.view().witness_warning for host in scene.world.hosts]
        scene.expect(not any(warnings), f"no warning: {warnings}")
    scene.expect(
        scene.world.event_counts["witness writes"] - before == writes, f"{writes} writes in 30 s"
    )
    scene.fail_member()
    yield 0.3
    stored = [entry.state for entry in scene.storage.snapshots[scene.first_writer.node].entries]
    scene.expect(scene.world.workload.array() in stored, "a commit is stored at once")
    yield 1
    scene.others[0].crash(power=True)
    for _ in range(50):
        yield 0.1
        scene.expect(scene.writer() is scene.first_writer, "the writer keeps its lease")


def idle_etcd(scene):
    yield from idle_witness(scene, 3)


def idle_disk(scene):
    yield from idle_witness(scene, 30)


DEFAULT_TIMING_RUN = {
    "timing": Timing(watchdog_ms=10_000),
    "quirks": Quirks(arrays_outlive_daemon=True),
    "network_quality": NetworkQuality(delay_max_us=10_000),
    "fault_phase_us": 32 * SECOND_US,
    "settle_limit_us": 120 * SECOND_US,
}
IDLE_ETCD = DEFAULT_TIMING_RUN | {
    "fault_phase_us": 55 * SECOND_US,
    "setup": partial(with_witness, kind="etcd"),
}
IDLE_DISK = IDLE_ETCD | {"setup": with_witness}
_record = WitnessVoter._record_to_write


def _claims_the_short_lease(self, link, context):
    record = _record(self, link, context)
    return record and replace(record, lease_ms=min(record.lease_ms, self._env.timing.sticky_ms))


_vote, _acknowledge = WitnessVoter._vote, WitnessVoter._acknowledge


def _votes_without_commits(self, link, ev, term):
    _vote(self, link, replace(ev, snapshot=None), term)


def _ignores_terms(self, link, ev, context):
    _acknowledge(self, link, replace(ev, records=()), context)


def _acks_with_current_value(field):
    def acknowledge(self, link, ev, context):
        _acknowledge(
            self, link, ev, replace(context, **{field: getattr(self._current_context(), field)})
        )

    return acknowledge


def _needs_old_quorum(self, pipeline, entry):
    if is_quorum(self.previous_voters(pipeline), pipeline.acks, self.env.names):
        self._on_committed(pipeline, entry)


def _two_steps(cluster, wanted):
    first = next_step(cluster, wanted)
    return next_step(replace(cluster, witness=first), wanted)


BUGS = {
    "votes_during_a_lease": PlantedBug(
        ((WitnessVoter, "_lease_holder", lambda *_: None),), config_factory(link_cut), "(1)"
    ),
    "votes_without_its_commits": PlantedBug(
        ((WitnessVoter, "_vote", _votes_without_commits),),
        config_factory(stale_node_starts_alone),
        "(3)",
    ),
    "votes_twice_in_a_term": PlantedBug(
        ((WitnessVoter, "_has_rival", lambda *_: False),),
        config_factory(vote_write_hangs_for_a_whole_term),
        "(1)",
    ),
    "acks_despite_a_higher_term": PlantedBug(
        ((WitnessVoter, "_acknowledge", _ignores_terms),),
        config_factory(vote_arrives_a_term_late),
        "(1)",
    ),
    "acks_what_it_has_not_stored": PlantedBug(
        ((WitnessVoter, "_acknowledge", _acks_with_current_value("entries")),),
        config_factory(stale_node_starts_alone),
        "(3)",
    ),
    "lease_counts_from_the_answer": PlantedBug(
        ((WitnessVoter, "_acknowledge", _acks_with_current_value("heartbeat_round")),),
        config_factory(last_answer_is_late),
        "(1)",
    ),
    "long_lease_is_not_claimed": PlantedBug(
        ((WitnessVoter, "_record_to_write", _claims_the_short_lease),),
        config_factory(node_returns_partitioned_in_a_failover, **DEFAULT_TIMING_RUN),
        "(1)",
    ),
    "skips_heartbeats_that_it_needs": PlantedBug(
        ((WitnessVoter, "_has_quorum_without_witness", lambda _: True),),
        config_factory(idle_etcd, **IDLE_ETCD),
        "keeps its lease",
    ),
    "skips_no_heartbeat_on_a_disk": PlantedBug(
        ((WitnessVoter, "_may_skip_access", lambda *_: False),),
        config_factory(idle_disk, **IDLE_DISK),
        "30 writes",
    ),
    "a_copy_gets_a_vote": PlantedBug(
        ((WitnessSetup, "_nodes_without_verification", lambda *_: []),),
        config_factory(one_host_uses_a_witness_clone, setup=None),
        "(1)",
    ),
    "gains_two_votes_at_once": PlantedBug(
        ((witness_setup, "next_step", _two_steps), (voters, "is_single_step", lambda *_: True)),
        config_factory(cut_while_witness_gains_votes, hosts=3),
        "(1)",
    ),
    "voters_change_beyond_reach": PlantedBug(
        ((WitnessSetup, "keeps_quorum", lambda *_: True),),
        config_factory(voter_removed_while_witness_is_lost),
        "(9)",
    ),
    "only_old_voters_commit_a_change": PlantedBug(
        ((Replication, "try_commit", _needs_old_quorum),),
        config_factory(
            peer_lost_as_witness_gains_its_vote, setup=None, fault_phase_us=2 * SECOND_US
        ),
        "waiting for a quorum",
    ),
    "a_retired_witness_invites_campaigns": PlantedBug(
        ((WitnessVoter, "_cannot_win_newer_voter_set", lambda *_: False),),
        config_factory(
            witness_removed_while_a_node_is_cut_off,
            hosts=3,
            setup=lambda run: with_witness(run, True),
        ),
        "(9)",
    ),
    "a_revoked_node_keeps_its_vote": PlantedBug(
        ((voter_reconciler, "next_vote_revocation", lambda *_: None),),
        config_factory(revoked_while_the_writer_restarts),
        "(9)",
    ),
    "waiver_outlasts_the_return": PlantedBug(
        ((DeadPeerWaiver, "_is_over", lambda _: False),),
        config_factory(waived_peer_returns_and_is_cut_off, setup=None),
        "(7)",
    ),
    "outdated_node_continues": PlantedBug(
        ((Witnesses, "is_outdated", lambda *_: False),),
        config_factory(both_nodes_try_continue_without, setup=None),
        "(3)",
    ),
}


@pytest.mark.parametrize("name", BUGS)
def test_planted_bug_is_caught(name):
    bug, found = BUGS[name], []
    with planted(bug):
        while len(found) < 15 and not any(bug.expected_text in text for text in found):
            found.append(run_seed(len(found) + 1, node_core, bug.make_config())[1])
    assert bug.expected_text in found[-1], found
    assert run_seed(len(found), node_core, bug.make_config())[1] == ""


AGENT = Quirks(arrays_outlive_daemon=True, fence_agent=True)
AVAILABLE = {
    "1 against 1": config_factory(link_cut, quirks=AGENT),
    "2 against 2": config_factory(link_cut, quirks=AGENT, hosts=4),
    "last of 4": config_factory(
        all_but_one_die, hosts=4, setup=lambda run: with_witness(run, True)
    ),
    "hanging witness": config_factory(witness_hangs),
    "path failover": config_factory(path_fails_over_while_a_node_is_down, **DEFAULT_TIMING_RUN),
}


@pytest.mark.parametrize("name", AVAILABLE)
def test_the_cluster_continues(name):
    assert run_seed(1, node_core, AVAILABLE[name]())[1] == ""
