"""Fault scripts and planted bugs for the rules of the witness and of --continue-without."""

from dataclasses import replace
from functools import partial

import pytest

from mdcluster.core.events import (
    KeysRevoked,
    LinesChanged,
    PersistFailed,
    PersistRecovered,
    WitnessAccessed,
)
from mdcluster.core.leader import keeper
from mdcluster.core.leader.commits import Commits
from mdcluster.core.ledger import is_quorum
from mdcluster.core.model import FailMember
from mdcluster.core.quorum import reconfigure
from mdcluster.core.quorum.reconfigure import WitnessSetup
from mdcluster.core.quorum.waiver import Waiver
from mdcluster.core.quorum.witness import WitnessVoter
from mdcluster.core.rules import voters
from mdcluster.core.rules.witness import next_step
from mdcluster.core.timing import Timing
from tests.sim.cores import node_core
from tests.sim.faults import SECOND_US
from tests.sim.network import Weather
from tests.sim.planted import Planted, planted
from tests.sim.swarm import Mix, run_seed
from tests.sim.witness import Storage, Witnesses
from tests.sim.witness_worlds import waives, with_witness
from tests.sim.world import Quirks


class Scene:
    """Runs a fault script, which is a generator that yields the seconds to wait between steps."""

    def __init__(self, run, script):
        self.run, self.world, self.witnesses = run, run.world, run.world.witnesses
        self.storage = self.witnesses.storages.get("witness-0")
        self.first = self.writer()
        self.others = [host for host in self.world.hosts if host is not self.first]
        self._play(script(self))

    def _play(self, steps):
        if (pause_s := next(steps, None)) is not None:
            self.world.after_us(int(pause_s * SECOND_US), self._play, steps)

    def writer(self):
        return next((host for host in self.world.hosts if host.up and host.gate_open()), None)

    def expect(self, holds, text):
        if not holds:
            self.world.check.fail(f"(9) not so: {text}")

    def isolate(self, *side):
        rest = [host for host in self.world.hosts if host not in side]
        pairs = {(a.index, b.index) for a in side for b in rest}
        self.world.network.cut_pairs(pairs | {(b, a) for a, b in pairs})

    def restart_apart(self):
        self.isolate(self.first)
        for host in self.world.hosts:
            host.crash()
            host.boot()

    def fail_member(self):
        state = self.world.workload.array()
        self.world.workload.wish(FailMember(state.uuid, state.members[0].device, "scene"))

    def hang_next(self, matches, seconds):
        def access(host, effect):
            if matches(effect):
                del self.storage.access
                until_us = self.world.now_us + int(seconds * SECOND_US)
                self.storage.hangs_until_us[host.index] = until_us
            Storage.access(self.storage, host, effect)

        self.storage.access = access


def mix_of(script, **changes):
    fixed = {"hosts": 2, "setup": with_witness, "assume_clean": True, "trouble_us": 8 * SECOND_US}
    return lambda: Mix(script=partial(Scene, script=script), **fixed | changes)


def link_cut(scene):
    scene.isolate(scene.first, *scene.others[2:])
    yield 3
    scene.expect(scene.writer() is scene.first, "the writer's half continues")
    scene.expect(scene.first.boots == 1, "nobody fences the writer")


def stale_node_starts_alone(scene):
    scene.storage.slow_us = 30_000
    yield from one_after_the_other(scene)
    scene.expect(scene.writer() is scene.first, "it continues with the witness")


def one_after_the_other(scene):
    scene.first.crash()
    yield 3
    scene.fail_member()
    yield 1
    scene.others[0].crash()
    scene.first.boot()
    yield 3


def vote_arrives_a_term_late(scene):
    def access(host, effect):
        if not effect.record:
            return Storage.access(scene.storage, host, effect)
        del scene.storage.access
        scene.storage.records[host.node] = effect.record
        return host.later(3 * SECOND_US, host.event, WitnessAccessed(effect.witness, ""))

    scene.restart_apart()
    scene.storage.access = access
    yield 0


def promise_hangs_for_a_whole_term(scene):
    scene.restart_apart()
    scene.hang_next(lambda effect: effect.record, 3)
    yield 2.5
    writer = scene.writer()
    writer.deliver(PersistFailed("scene"))
    yield 3
    writer.deliver(PersistRecovered())


def last_answer_is_late(scene):
    def access(host, effect):
        if host is not scene.first:
            return Storage.access(scene.storage, host, effect)
        del scene.storage.access
        scene.storage.records[host.node] = effect.record
        scene.storage.unseen_by.add(host.index)
        return host.later(370_000, host.event, WitnessAccessed(effect.witness, ""))

    scene.isolate(scene.first)
    yield 2
    scene.storage.access = access


def each_has_its_own_copy(scene):
    with_witness(scene.run)
    scene.witnesses.copies[0] = Storage(scene.world, "witness-0")
    yield 2
    scene.isolate(scene.first)


def cut_while_it_gains_votes(scene):
    heavy = replace(scene.witnesses.wanted, last_man_standing=True)
    scene.witnesses.configure(heavy, scene.others)
    yield 1
    scene.isolate(scene.first)
    scene.storage.unseen_by = {host.index for host in scene.others}
    scene.witnesses.configure(heavy)


def host_leaves_while_it_is_lost(scene):
    scene.storage.unseen_by = {0, 1}
    yield 0.5
    lines = tuple(replace(x, spectator=x.name != scene.first.name) for x in scene.first.lines)
    scene.first.core.on_lines(LinesChanged(lines, scene.first.lines_digest))
    yield 3
    scene.expect(scene.writer(), "the hosts keep their quorum")
    scene.first.deliver(LinesChanged(scene.first.lines, scene.first.lines_digest))


def peer_is_lost_as_it_gains_its_vote(scene):
    with_witness(scene.run)
    while not (witness := scene.first.core.ledger.cluster.witness) or not witness.votes:
        yield 0.00005
    scene.others[0].crash()
    scene.others[0].lose_state()
    yield 0


def retired_behind_its_back(scene):
    absent = scene.others[0]
    scene.isolate(absent)
    scene.witnesses.configure(None)
    yield 5
    scene.expect(absent.store.promise.term == scene.first.gate[0], "it starts no campaign")


def revoked_while_the_writer_restarts(scene):
    revoked = scene.others[0]
    scene.isolate(revoked)
    scene.first.deliver(KeysRevoked(frozenset({revoked.name})))
    yield 1
    scene.first.crash()
    yield 3
    scene.expect(scene.writer() is None, "the revoked node is not elected")
    scene.first.boot()
    yield 3
    scene.expect(scene.writer() is scene.first, "the trusted node continues")


def waived_peer_returns_and_is_cut_off(scene):
    waives(scene.run)
    scene.first.crash()
    yield 3
    scene.expect(scene.writer(), "the survivor continues")
    scene.first.boot()
    yield 2
    scene.isolate(scene.first)


def each_is_told_to_continue(scene):
    waives(scene.run)
    yield from one_after_the_other(scene)


def all_but_one_die(scene):
    for host in (scene.first, *scene.others[1:]):
        host.crash()
    yield 3
    scene.expect(scene.world.workload.array().running == (scene.others[0].life,), "one runs on")


def witness_hangs(scene):
    scene.storage.hangs_until_us.update({0: 10 * SECOND_US, 1: 10 * SECOND_US})
    term = scene.first.gate[0]
    yield 2
    scene.fail_member()
    yield 0.1
    scene.expect(scene.world.workload.array().degraded, "the commit does not wait")
    scene.expect(scene.writer().gate[0] == term, "there is no election")
    scene.expect(scene.first.core.view().witness_warning, "the writer warns")


def path_fails_over_while_a_node_is_down(scene):
    scene.others[0].crash(power=True)
    yield 12
    term, boots = scene.first.gate[0], scene.first.boots
    scene.storage.hangs_until_us[scene.first.index] = scene.world.now_us + 10 * SECOND_US
    for _ in range(28):
        yield 0.5
        scene.expect(scene.writer() is scene.first, "the writer keeps its lease")
    scene.expect((scene.first.gate[0], scene.first.boots) == (term, boots), "no election or reset")


def node_returns_apart_in_a_failover(scene):
    scene.isolate(scene.first)
    scene.others[0].crash(power=True)
    yield 12
    scene.storage.hangs_until_us[scene.first.index] = scene.world.now_us + 30 * SECOND_US
    scene.others[0].boot()
    yield 19
    scene.expect(scene.writer() is scene.others[0], "the long lease ends")


def idle_witness(scene, writes):
    yield 15
    before = scene.world.load["witness writes"]
    for _ in range(60):
        yield 0.5
        warnings = [host.core.view().witness_warning for host in scene.world.hosts]
        scene.expect(not any(warnings), f"no warning: {warnings}")
    scene.expect(scene.world.load["witness writes"] - before == writes, f"{writes} writes in 30 s")
    scene.fail_member()
    yield 0.3
    stored = [entry.state for entry in scene.storage.snapshots[scene.first.node].entries]
    scene.expect(scene.world.workload.array() in stored, "a commit is stored at once")
    yield 1
    scene.others[0].crash(power=True)
    for _ in range(50):
        yield 0.1
        scene.expect(scene.writer() is scene.first, "the writer keeps its lease")


def idle_etcd(scene):
    yield from idle_witness(scene, 3)


def idle_disk(scene):
    yield from idle_witness(scene, 30)


SHIPPED = {
    "timing": Timing(watchdog_ms=10_000),
    "quirks": Quirks(outlives=True),
    "weather": Weather(delay_max_us=10_000),
    "trouble_us": 32 * SECOND_US,
    "quiet_us": 120 * SECOND_US,
}
IDLE_ETCD = SHIPPED | {"trouble_us": 55 * SECOND_US, "setup": partial(with_witness, kind="etcd")}
IDLE_DISK = IDLE_ETCD | {"setup": with_witness}
_record = WitnessVoter._record


def _claims_the_short_lease(self, link, intent):
    record = _record(self, link, intent)
    return record and replace(record, lease_ms=min(record.lease_ms, self._env.timing.sticky_ms))


_vote, _acknowledge = WitnessVoter._vote, WitnessVoter._acknowledge


def _votes_without_commits(self, link, ev, term):
    _vote(self, link, replace(ev, snapshot=None), term)


def _ignores_terms(self, link, ev, intent):
    _acknowledge(self, link, replace(ev, records=()), intent)


def _acks_present(field):
    def acknowledge(self, link, ev, intent):
        _acknowledge(self, link, ev, replace(intent, **{field: getattr(self._intent(), field)}))

    return acknowledge


def _needs_old_quorum(self, track, entry):
    if is_quorum(self.deciders(track), track.acks, self._env.names):
        self._committed(track, entry)


def _two_steps(cluster, wanted):
    first = next_step(cluster, wanted)
    return next_step(replace(cluster, witness=first), wanted)


BUGS = {
    "votes_during_a_lease": Planted(
        ((WitnessVoter, "_lease_holder", lambda *_: None),), mix_of(link_cut), "(1)"
    ),
    "votes_without_its_commits": Planted(
        ((WitnessVoter, "_vote", _votes_without_commits),), mix_of(stale_node_starts_alone), "(3)"
    ),
    "votes_twice_in_a_term": Planted(
        ((WitnessVoter, "_has_rival", lambda *_: False),),
        mix_of(promise_hangs_for_a_whole_term),
        "(1)",
    ),
    "acks_despite_a_higher_term": Planted(
        ((WitnessVoter, "_acknowledge", _ignores_terms),),
        mix_of(vote_arrives_a_term_late),
        "(1)",
    ),
    "acks_what_it_has_not_stored": Planted(
        ((WitnessVoter, "_acknowledge", _acks_present("entries")),),
        mix_of(stale_node_starts_alone),
        "(3)",
    ),
    "lease_counts_from_the_answer": Planted(
        ((WitnessVoter, "_acknowledge", _acks_present("round")),),
        mix_of(last_answer_is_late),
        "(1)",
    ),
    "long_lease_is_not_claimed": Planted(
        ((WitnessVoter, "_record", _claims_the_short_lease),),
        mix_of(node_returns_apart_in_a_failover, **SHIPPED),
        "(1)",
    ),
    "skips_heartbeats_that_it_needs": Planted(
        ((WitnessVoter, "_hosts_suffice", lambda _: True),),
        mix_of(idle_etcd, **IDLE_ETCD),
        "keeps its lease",
    ),
    "skips_no_heartbeat_on_a_disk": Planted(
        ((WitnessVoter, "_may_skip", lambda *_: False),),
        mix_of(idle_disk, **IDLE_DISK),
        "30 writes",
    ),
    "a_copy_gets_a_vote": Planted(
        ((WitnessSetup, "_unverified", lambda *_: []),),
        mix_of(each_has_its_own_copy, setup=None),
        "(1)",
    ),
    "gains_two_votes_at_once": Planted(
        ((reconfigure, "next_step", _two_steps), (voters, "is_single_step", lambda *_: True)),
        mix_of(cut_while_it_gains_votes, hosts=3),
        "(1)",
    ),
    "voters_change_beyond_reach": Planted(
        ((WitnessSetup, "in_reach", lambda *_: True),), mix_of(host_leaves_while_it_is_lost), "(9)"
    ),
    "only_old_voters_commit_a_change": Planted(
        ((Commits, "_try_commit", _needs_old_quorum),),
        mix_of(peer_is_lost_as_it_gains_its_vote, setup=None, trouble_us=2 * SECOND_US),
        "waiting for a quorum",
    ),
    "a_retired_witness_invites_campaigns": Planted(
        ((WitnessVoter, "_is_outvoted", lambda *_: False),),
        mix_of(retired_behind_its_back, hosts=3, setup=lambda run: with_witness(run, True)),
        "(9)",
    ),
    "a_revoked_node_keeps_its_vote": Planted(
        ((keeper, "next_unbinding", lambda *_: None),),
        mix_of(revoked_while_the_writer_restarts),
        "(9)",
    ),
    "waiver_outlasts_the_return": Planted(
        ((Waiver, "_is_over", lambda _: False),),
        mix_of(waived_peer_returns_and_is_cut_off, setup=None),
        "(7)",
    ),
    "outdated_node_continues": Planted(
        ((Witnesses, "is_outdated", lambda *_: False),),
        mix_of(each_is_told_to_continue, setup=None),
        "(3)",
    ),
}


@pytest.mark.parametrize("name", BUGS)
def test_planted_bug_is_caught(name):
    bug, found = BUGS[name], []
    with planted(bug):
        while len(found) < 15 and not any(bug.shows in text for text in found):
            found.append(run_seed(len(found) + 1, node_core, bug.mix())[1])
    assert bug.shows in found[-1], found
    assert run_seed(len(found), node_core, bug.mix())[1] == ""


AGENT = Quirks(outlives=True, fence_agent=True)
AVAILABLE = {
    "1 against 1": mix_of(link_cut, quirks=AGENT),
    "2 against 2": mix_of(link_cut, quirks=AGENT, hosts=4),
    "last of 4": mix_of(all_but_one_die, hosts=4, setup=lambda run: with_witness(run, True)),
    "hanging witness": mix_of(witness_hangs),
    "path failover": mix_of(path_fails_over_while_a_node_is_down, **SHIPPED),
}


@pytest.mark.parametrize("name", AVAILABLE)
def test_the_cluster_continues(name):
    assert run_seed(1, node_core, AVAILABLE[name]())[1] == ""
