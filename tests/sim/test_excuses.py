"""For each excuse, a planted bug that needs the excuse, and is caught all the same."""

from collections import Counter
from dataclasses import replace
from functools import partial
from operator import attrgetter

import pytest

from mdcluster.core.effects import PersistHardState, WriteSuperblocks
from mdcluster.core.env import Env
from mdcluster.core.liveness.io_lease import IoLease
from mdcluster.core.local.departures import Departures
from mdcluster.core.local.replica import Replica
from mdcluster.core.local.responder import RoundResponder
from mdcluster.core.messages import ApplyEntry
from mdcluster.core.model.array import MemberState
from mdcluster.core.model.changes import BumpEventCount, FailMember, ReAddMember, SetPaused
from mdcluster.core.model.ids import ZERO_VERSION, CommitVersion
from mdcluster.core.model.syncs import LastingTrust
from mdcluster.core.rules import arrays
from mdcluster.core.rules.copies import reads
from mdcluster.core.rules.forecast import forecast, quorum
from mdcluster.md.kernel.error_gates.state import INITIAL_PHASE_BY_POSITION, GatePhase, GatePosition
from tests.sim import error_gates, scenes, site_worlds
from tests.sim.cores import node_core
from tests.sim.excuses import OF_FORECASTS, OF_INVARIANTS, Excuse, over_their_caps
from tests.sim.faults import SECOND_US
from tests.sim.forecasts.judging import WRONG_TIME, failures, score
from tests.sim.mdmodel import MdArray
from tests.sim.planted import PLANTED, PlantedBug, planted
from tests.sim.scenes import config_factory
from tests.sim.swarm import run_seed
from tests.sim.world import Quirks

OVER_ITS_SHARE = "times, at most"
LOSES_BITS = {"crash_loses_bits": True, "quirks": Quirks(kernel_md=True)}

# --- scenes -------------------------------------------------------------------------------


def _follower(run):
    return run.world.hosts[scenes._others(run, scenes._writer(run))[0]]


def _submit(run, change):
    run.world.workload.submit_command(change, at=run.world.hosts[scenes._writer(run)])


def _read_everywhere(run, block):
    for host in run.world.hosts:
        for array in host.md.arrays.values() if host.md_up else ():
            run.world.workload._read(array, block)
    if run.in_fault_phase:
        run.world.after_us(10_000, _read_everywhere, run, block)


def torn_write(then, run):
    """A follower dies when its write is on the first member alone, and is not fenced for now."""
    world, victim = run.world, _follower(run)
    array = victim.md.arrays[world.workload.arrays[0]]
    for write in array.in_flight:
        if write.landed == array.members[:1] and write.pending:
            write.pending.clear()
            world.workload.io_until_us, world.fence_slow_us = 0, 3 * SECOND_US
            victim.crash(power=True)
            world.after_us(SECOND_US, _read_everywhere, run, write.block)
            world.after_us(1_200_000, then, run, array.state)
            return
    world.after_us(300, torn_write, then, run)


def _after_a_torn_write(then, **options):
    options = {"assume_clean": True, "fault_phase_us": 4 * SECOND_US, **options}
    return config_factory(partial(torn_write, then), **options)


def _commits(run, state):
    for n in range(4):
        run.world.after_us(n * 300_000, _submit, run, BumpEventCount(state.uuid))


def _pauses(run, state):
    for n in range(4):
        run.world.after_us(n * 300_000, _submit, run, SetPaused(state.uuid, n % 2 == 0, 1))


def torn_write_in_a_recovery(run):
    world, state = run.world, run.world.workload.array()
    device = state.members[-1].device
    _submit(run, FailMember(state.uuid, device, "told to"))
    world.after_us(SECOND_US, _submit, run, ReAddMember(state.uuid, device, ""))

    def await_recovery():
        if world.array(state.uuid).member(device).state is MemberState.RECOVERING:
            world.disk_of(device).slow_us = 100_000
            torn_write(_pauses, run)
        else:
            world.after_us(1000, await_recovery)

    await_recovery()


def _first_member_fails_while_a_node_is_cut_off(run, state):
    """The others then read the last member, which has a write that the first member lacks."""
    world, writer = run.world, scenes._writer(run)
    first, last = (world.disk_of(member.device) for member in state.members)
    first.data, last.data = last.data, first.data
    world.check.pinned_reads.latest.clear()
    lagger = next(host for host in world.hosts if host.up and host.index != writer)
    pairs = scenes._both_ways(lagger.index, *scenes._others(run, lagger.index))
    world.network.cut_pairs(pairs)
    world.after_us(200_000, world.network.heal)
    _submit(run, FailMember(state.uuid, first.device, "told to"))


def member_returns_beside_a_fenced_host(run):
    """The host has released that member's gate, and has writes at the other gate. Its daemon
    restarts after the recovery."""
    world, state, victim = run.world, run.world.workload.array(), _follower(run)
    kept, returning = (world.disk_of(member.device) for member in state.members)

    def cut():
        kept.bad_reads.add(victim.index)
        kept.bad_writes.add(victim.index)
        world.network.cut_pairs(scenes._both_ways(victim.index, scenes._writer(run)))

    _submit(run, FailMember(state.uuid, returning.device, "told to"))
    world.after_us(SECOND_US, cut)
    world.after_us(5 * SECOND_US, _submit, run, ReAddMember(state.uuid, returning.device, ""))
    world.after_us(8 * SECOND_US, victim.crash)
    world.after_us(8_100_000, run.boot, victim)
    world.after_us(9 * SECOND_US, partial(victim.crash, power=True))


def follower_stops(run):
    _follower(run).shut_down()


def writer_changes(run):
    writer = run.world.hosts[scenes._writer(run)]
    writer.shut_down()
    run.world.after_us(3 * SECOND_US, _commits, run, run.world.workload.array())


def member_rejects_writes(run):
    """Nothing is written afterwards, since that would make the copies equal again."""
    world = run.world
    world.disk_of(world.workload.array().members[-1].device).bad_writes.add(_follower(run).index)
    world.workload.io_until_us = world.now_us + SECOND_US


def writer_cannot_record_a_failure(run):
    world, state = run.world, run.world.workload.array()
    kept, failed = (world.disk_of(member.device) for member in state.members)
    world.workload.io_until_us = 0
    world.after_us(200_000, kept.bad_writes.add, scenes._writer(run))
    world.after_us(200_000, _submit, run, FailMember(state.uuid, failed.device, "told to"))


def writes_wait_on_slow_journals(run):
    """A failure cannot be applied on a frozen node, so the others' writes wait."""
    state = run.world.workload.array()
    _follower(run).freeze()
    for host in run.world.hosts:
        host.fsync_delay_us = 150_000
    _submit(run, FailMember(state.uuid, state.in_sync[0].device, "told to"))


# --- faulty replacements for production functions -----------------------------------------

_emit, _on_probed, _fail_member = Env.emit, RoundResponder.on_probed, arrays._fail_member
_check_lease, _send, _on_member_write_done = IoLease.check, Env.send, MdArray.on_member_write_done
_worst = forecast._worst


def _handler(kind, function):
    return arrays, "_HANDLERS", arrays._HANDLERS | {kind: function}


def _trust_alternates(state, *_):
    trusted = state.lasting_trust.number if state.lasting_trust else state.members[0].number
    other = next(member.number for member in state.members if member.number != trusted)
    return replace(state, lasting_trust=LastingTrust(other, state.size_sectors))


def _order_follows_the_pause(copies):
    return {copies.state.members[0].device: 1} if copies.state.paused_since_s else {}


def _writes_an_old_superblock_first(env, *effects):
    for effect in effects:
        if type(effect) is WriteSuperblocks and effect.entry.version.term > 1:
            old = replace(effect.entry, version=CommitVersion(1, 1))
            unchecked = replace(effect, on_members=ZERO_VERSION)
            _emit(env, replace(unchecked, entry=old), unchecked)
        else:
            _emit(env, effect)


def _sends_each_commit_once(env, to, message, **options):
    sent = env.__dict__.setdefault("sent_commits", set())
    if type(message) is ApplyEntry:
        if (key := (to, message.entry.key, message.entry.version)) in sent:
            return
        sent.add(key)
    _send(env, to, message, **options)


def _stores_its_term_in_each_step(lease):
    lease._env.emit(PersistHardState(lease._stable_state.hard_state))
    _check_lease(lease)


def _fails_the_write_but_not_the_member(array, write, leg, ok):
    write.must_fail = write.degraded = write.must_fail or not ok
    _on_member_write_done(array, write, leg, True)


def _worst_cases_take_longer(outcomes):
    worst = _worst(outcomes)
    return replace(worst, time_ms=worst.time_ms + 20_000)


def _bug(patches, config, text=OVER_ITS_SHARE, seeds=5):
    return PlantedBug(tuple(patches), config, text, seeds)


SHORT = {"assume_clean": True, "fault_phase_us": 3 * SECOND_US}
BUGS = {
    Excuse.LATE_SUPERBLOCK: _bug(
        [(Env, "emit", _writes_an_old_superblock_first)],
        config_factory(writer_changes, **SHORT),
        "once",
    ),
    Excuse.UNRECORDED_FAILURE: _bug(
        [
            (
                RoundResponder,
                "on_probed",
                lambda self, ev: _on_probed(self, replace(ev, problem="?")),
            )
        ],
        config_factory(writer_cannot_record_a_failure, **SHORT),
    ),
    Excuse.REPAIR_AFTER_CRASH: replace(
        PLANTED["repair_keeps_the_first_copy"],
        make_config=lambda: replace(
            PLANTED["repair_keeps_the_first_copy"].make_config(), **LOSES_BITS
        ),
        expected_text=OVER_ITS_SHARE,
        seeds=12,
    ),
    Excuse.RELEASED_GATE: _bug(
        [
            (
                error_gates,
                "INITIAL_PHASE_BY_POSITION",
                INITIAL_PHASE_BY_POSITION | {GatePosition.FAIL_IO: GatePhase.IN_USE},
            )
        ],
        lambda: replace(
            site_worlds.config_with(fault_phase_us=10 * SECOND_US),
            script=member_returns_beside_a_fenced_host,
        ),
        "a released gate has opened",
    ),
    Excuse.LOST_BIT: PLANTED["no_repair_after_a_crash"],
    Excuse.TORN_WITHOUT_BITMAP: PLANTED["crash_without_bitmap_is_not_resynced"],
    Excuse.FAILED_WRITE: _bug(
        [(MdArray, "on_member_write_done", _fails_the_write_but_not_the_member)],
        config_factory(member_rejects_writes, quirks=Quirks(keeps_needed_bits=True), **SHORT),
    ),
    Excuse.NEW_READ_ORDER: _bug(
        [_handler(BumpEventCount, _trust_alternates)], _after_a_torn_write(_commits), "only once"
    ),
    Excuse.FIRST_MEMBER_FAILED: _bug(
        [
            _handler(
                BumpEventCount,
                lambda state, _, context: _fail_member(
                    state, FailMember(state.uuid, state.members[0].device, ""), context
                ),
            )
        ],
        _after_a_torn_write(lambda run, state: _submit(run, BumpEventCount(state.uuid))),
    ),
    Excuse.RECOVERED_MEMBER: _bug(
        [(reads, "passed_over", _order_follows_the_pause)],
        config_factory(torn_write_in_a_recovery, disks=3, assume_clean=True, **LOSES_BITS),
        "only once",
    ),
    Excuse.LAGGING_READER: _bug(
        [(Env, "send", _sends_each_commit_once)],
        _after_a_torn_write(_first_member_fails_while_a_node_is_cut_off, hosts=5),
        "only 100 times",
    ),
    Excuse.LATE_STOP: _bug(
        [(Departures, "continue_shutdown", lambda _: None)], config_factory(follower_stops, **SHORT)
    ),
    Excuse.BUSY_JOURNAL: _bug(
        [
            (IoLease, "check", _stores_its_term_in_each_step),
            (Replica, "blocked_arrays", lambda _: []),
        ],
        config_factory(writes_wait_on_slow_journals, **SHORT),
    ),
}
FORECAST_BUGS = {
    Excuse.AVOIDED_STOP: ((quorum, "has_quorum", lambda *_: False), (1, 2, 3), OVER_ITS_SHARE),
    Excuse.SLOWER_ELECTION: (
        (forecast, "_worst", _worst_cases_take_longer),
        (201309998,),
        WRONG_TIME,
    ),
    Excuse.REPEATED_ELECTION: (
        (forecast, "released_ms", lambda *_: 1000),
        (201311216,),
        WRONG_TIME,
    ),
}
"""Each has the arguments of `setattr`, the seeds, and a text of the run's failure."""


def _verdict(excuse, bug):
    """Run seeds until one fails, or the excuse is above its cap. Return that text and the seeds."""
    counts, seeds = Counter(), []
    for seed in range(1, bug.seeds + 1):
        seeds.append(seed)
        world, violation = run_seed(seed, node_core, bug.make_config())
        counts.update(world.event_counts, seeds=1)
        if violation and not world.event_counts[excuse.counter]:
            continue  # The bug was caught, but has not hidden behind the excuse.
        if found := violation or "".join(x for x in over_their_caps(counts) if excuse.counter in x):
            return found, seeds
    return "", seeds


@pytest.mark.parametrize("excuse", OF_INVARIANTS, ids=attrgetter("name"))
def test_a_bug_behind_the_excuse_is_found(excuse):
    bug = BUGS[excuse]
    with planted(bug):
        found, seeds = _verdict(excuse, bug)
    assert found and bug.expected_text in found
    sound = [run_seed(seed, node_core, bug.make_config()) for seed in seeds]
    assert not any(violation for _, violation in sound)
    if bug.expected_text == OVER_ITS_SHARE:
        counts = sum((world.event_counts for world, _ in sound), Counter(seeds=len(seeds)))
        assert over_their_caps(counts) == []


@pytest.mark.parametrize("excuse", OF_FORECASTS, ids=attrgetter("name"))
def test_a_bug_behind_the_forecasts_excuse_is_found(excuse, monkeypatch):
    patch, seeds, text = FORECAST_BUGS[excuse]
    sound = sum((score(seed).counts for seed in seeds), Counter())
    monkeypatch.setattr(*patch)
    broken = sum((score(seed).counts for seed in seeds), Counter())
    assert sound[excuse.counter] or broken[excuse.counter]
    assert failures(sound) == []
    assert any(text in failure for failure in failures(broken))


def test_an_order_that_flaps_without_a_trust_or_a_vote_has_no_excuse():
    bug = _bug([(reads, "passed_over", _order_follows_the_pause)], _after_a_torn_write(_pauses))
    with planted(bug):
        world, violation = run_seed(1, node_core, bug.make_config())
    assert "(7)" in violation and not world.check.excuses.uses
    assert run_seed(1, node_core, bug.make_config())[1] == ""
