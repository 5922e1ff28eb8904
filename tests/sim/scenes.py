"""Fault scripts that expose the planted bugs within a few seeds.

A script is called once with the `Run`, when the fault phase begins. `config_factory` builds its
`RunConfig`.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import deepcopy
from typing import Any

from mdcluster.core.effects import PrepareDevices, WriteSuperblocks
from mdcluster.core.events import (
    ChangeRequested,
    FenceAcked,
    NodeSpec,
    RestartRequested,
    ShutdownRequested,
)
from mdcluster.core.model.array import SyncKind
from mdcluster.core.model.changes import (
    BeginSync,
    EraseDevice,
    FailMember,
    ReAddMember,
    ReleaseArray,
    RemoveMember,
    SetPaused,
    SetReadonly,
    SetSize,
    StartArray,
    StopArray,
    TransferWriter,
)
from mdcluster.core.model.ids import ArrayId
from mdcluster.core.node import Node
from mdcluster.core.writer.commit.rounds import RoundKind
from tests.sim.disks import EVERY_HOST, SIZE_SECTORS, Disk
from tests.sim.faults import SECOND_US
from tests.sim.hosts import Host
from tests.sim.network import NetworkQuality
from tests.sim.swarm import Run, RunConfig


def _writer(run: Run) -> int:
    return next((h.index for h in run.world.hosts if h.up and h.is_write_gate_open()), 0)


def _others(run: Run, writer: int) -> list[int]:
    return [h.index for h in run.world.hosts if h.index != writer]


def _both_ways(a: int, *others: int) -> set[tuple[int, int]]:
    return {(a, b) for b in others} | {(b, a) for b in others}


def voter_restarts_during_lease(run: Run) -> None:
    """The writer has long lost one voter. The other voter restarts and loses the writer too."""
    world, writer = run.world, _writer(run)
    first, second = _others(run, writer)[:2]
    network = world.network
    network.cut_pairs(_both_ways(writer, first))

    def restart() -> None:
        host = world.hosts[second]
        host.crash()
        network.cut_pairs(_both_ways(writer, second))
        world.after_us(1_000, host.boot)

    world.after_us(run.rng.randrange(1_000_000, 1_700_000), restart)


def repeated_transfers(run: Run) -> None:
    """The writer role is transferred to a random follower every second."""
    world = run.world
    target = run.rng.choice(_others(run, _writer(run)))
    world.workload.submit_command(TransferWriter(world.hosts[target].node))
    world.after_us(SECOND_US, repeated_transfers, run)


def two_members_fail(run: Run) -> None:
    """Two of three members fail at nearly the same time, and writes to the second are slow."""
    disks = list(run.world.disks.values())
    first, second = run.rng.sample(disks, 2)
    second.slow_us = 40_000

    def fail() -> None:
        first.bad_writes.add(EVERY_HOST)
        run.world.after_us(run.rng.randrange(1, 25_000), second.bad_writes.add, EVERY_HOST)

    run.world.after_us(300_000, fail)


def follower_fails_in_resync(run: Run, *, clogged: bool = False) -> None:
    """During a resync, one follower's writes to a member repeatedly fail for a moment.

    `clogged` also delays the writer's messages to the other follower during each failure.
    """
    world = run.world
    follower = run.rng.choice(_others(run, _writer(run)))
    uuid = world.workload.create(2)
    paths = [p for p in world.disks if p.startswith(f"/disk/{world.workload.arrays.index(uuid)}")]
    for path in paths:
        world.disks[path].slow_us = 15_000
    disk = world.disks[run.rng.choice(paths)]

    def fail() -> None:
        copies = [h for h in world.hosts if (a := h.md.arrays.get(uuid)) is not None and a.sync]
        if not copies:
            world.after_us(1_000, fail)
        elif copies[0].index != follower:
            disk.bad_writes.add(follower)
            for other in _others(run, copies[0].index) if clogged else ():
                if other != follower:
                    world.network.clogged_until_us[copies[0].index, other] = world.now_us + 350_000
            world.after_us(60_000, disk.clear_faults)
            world.after_us(run.rng.randrange(100_000, 200_000), fail)

    fail()


def repeated_checks(run: Run) -> None:
    """A check of each array is requested every two seconds, while applications write."""
    world = run.world
    for uuid in world.workload.arrays:
        world.workload.submit_command(BeginSync(uuid, SyncKind.CHECK))
    world.after_us(2 * SECOND_US, repeated_checks, run)


def grows(run: Run) -> None:
    """The arrays grow while messages to one follower are delayed."""
    _new_size(run, SIZE_SECTORS)


def shrinks(run: Run) -> None:
    """The arrays shrink while messages to one follower are delayed."""
    _new_size(run, SIZE_SECTORS // 2)


def _new_size(run: Run, size_sectors: int) -> None:
    world, writer = run.world, _writer(run)
    slow, host = run.rng.choice(_others(run, writer)), world.hosts[writer]
    for uuid in world.workload.arrays:
        world.workload.submit_command(SetSize(uuid, size_sectors), at=host)
    asked = False

    def clog() -> None:
        """Delay messages to the follower as soon as the resize's prepare round has ended."""
        nonlocal asked
        term = host.core.term if isinstance(host.core, Node) else None
        rounds = term.rounds.rounds.values() if term else ()
        asks = any(one.kind is RoundKind.RESHAPE for one in rounds)
        if asked and not asks:
            world.network.clogged_until_us[writer, slow] = world.now_us + 350_000
        elif isinstance(host.core, Node):
            asked |= asks
            world.after_us(200, clog)

    clog()


def late_apply(run: Run) -> None:
    """A member fails while messages to one follower are delayed."""
    world, writer = run.world, _writer(run)
    slow = run.rng.choice(_others(run, writer))
    world.network.clogged_until_us[writer, slow] = world.now_us + 350_000
    disk = run.rng.choice(list(world.disks.values()))
    disk.bad_writes.add(EVERY_HOST)


def crash_with_slow_disk(run: Run) -> None:
    """A follower dies with writes in flight, while one disk is slower than the other."""
    world = run.world
    run.rng.choice(list(world.disks.values())).slow_us = 60_000
    host = world.hosts[run.rng.choice(_others(run, _writer(run)))]
    world.after_us(300_000, host.crash)
    world.after_us(2_500_000, run.boot, host)


def long_freeze(run: Run) -> None:
    """A follower that runs arrays freezes for four seconds, and then continues."""
    host = run.world.hosts[run.rng.choice(_others(run, _writer(run)))]
    host.freeze()
    run.world.after_us(4_000_000, host.thaw)


def isolated_writer(run: Run) -> None:
    writer = _writer(run)
    run.world.network.cut_pairs(_both_ways(writer, *_others(run, writer)))


def entry_on_writer_only(run: Run) -> None:
    """An isolated writer stores a change that no follower has, restarts, and may be re-elected."""
    world, writer = run.world, _writer(run)
    others = _others(run, writer)
    host = world.hosts[writer]
    state = world.workload.array()
    if state is None:
        return
    cut = {(writer, other) for other in others}
    world.network.cut_pairs(cut)
    host.deliver(
        ChangeRequested("lonely", FailMember(state.uuid, state.in_sync[0].device, "told to"))
    )

    def restart() -> None:
        host.crash()
        world.network.heal_pairs(cut)
        world.hosts[run.rng.choice(others)].crash(power=True)
        host.boot()

    world.after_us(30_000, restart)


def when_copying(run: Run, uuid: ArrayId, call: Callable[[Host], None]) -> None:
    """Run `call` with the first host that is found syncing this array."""

    def look() -> None:
        for host in run.world.hosts:
            array = host.md.arrays.get(uuid)
            if host.up and array is not None and array.sync is not None and array.sync.copying:
                call(host)
                return
        run.world.after_us(500, look)

    look()


def when_syncing(run: Run, kind: SyncKind, call: Callable[[Host], None]) -> None:
    """Run `call` with the first host that is found copying in a sync of this kind."""

    def look() -> None:
        for host in run.world.hosts:
            for array in host.md.arrays.values() if host.up else ():
                if array.sync is not None and array.sync.copying and array.sync.kind is kind:
                    call(host)
                    return
        run.world.after_us(500, look)

    look()


def _slow(run: Run, slow_us: int) -> list[Disk]:
    """Slow down and return all disks, so that crashes interrupt writes and syncs last longer."""
    disks = list(run.world.disks.values())
    for disk in disks:
        disk.slow_us = slow_us
    return disks


def dies_as_a_member_fails(run: Run) -> None:
    """A follower dies with writes in flight. One of three members fails before it is fenced."""
    disks = _slow(run, 30_000)
    host = run.world.hosts[run.rng.choice(_others(run, _writer(run)))]
    run.world.after_us(300_000, host.crash)
    run.world.after_us(500_000, disks[2].bad_writes.add, EVERY_HOST)


def dies_in_a_recovery(run: Run) -> None:
    """A follower dies with writes in flight while a spare is recovering into the first role."""
    disks = _slow(run, 30_000)
    disks[0].bad_writes.add(EVERY_HOST)
    host = run.world.hosts[run.rng.choice(_others(run, _writer(run)))]
    when_syncing(run, SyncKind.RECOVER, lambda _: run.world.after_us(400_000, host.crash))


def member_fails_in_bitmap_resync(run: Run) -> None:
    """A member fails while a dead host's chunks are resynced, and the writer role then moves.

    A spare is available, and the old writer has the dead host's bits in its own bitmap slot.
    """
    disks = _slow(run, 30_000)
    host = run.world.hosts[run.rng.choice(_others(run, _writer(run)))]
    run.world.after_us(300_000, host.crash)

    def fail(writer: Host) -> None:
        run.rng.choice(disks[1:3]).bad_writes.add(EVERY_HOST)
        run.world.after_us(
            run.rng.randrange(20_000, 600_000), run.world.workload.transfer_writer, writer
        )

    when_syncing(run, SyncKind.BITMAP, fail)


def fails_and_recovers(run: Run) -> None:
    """A member fails permanently, and a spare takes over its role."""
    list(run.world.disks.values())[1].bad_writes.add(EVERY_HOST)


def old_copy_comes_back(run: Run) -> None:
    """A member fails, is replaced by an old copy of itself, and is re-added."""
    world, load = run.world, run.world.workload
    state = load.array()
    disk = world.disk_of(state.in_sync[1].device) if state is not None else None
    if state is None or disk is None or disk.device is None:
        world.after_us(SECOND_US, old_copy_comes_back, run)
        return
    array, device, old = state.uuid, disk.device, deepcopy(disk)
    load.submit_command(BeginSync(array, SyncKind.CHECK))

    def fail() -> None:
        load.submit_command(FailMember(array, device, "told to"))
        world.after_us(30_000, exchange)

    def exchange() -> None:
        disk.superblock, disk.rings = old.superblock, old.rings
        disk.data, disk.bits = old.data, old.bits
        load.submit_command(ReAddMember(array, device, disk.path))

    world.after_us(2 * SECOND_US, fail)


def last_write_on_a_missing_member(run: Run) -> None:
    """All hosts die when a write is on one member only. That member returns after the restart."""
    world, load = run.world, run.world.workload
    state = load.array()
    if state is None:
        return
    disks = [disk for m in state.in_sync if (disk := world.disk_of(m.device)) is not None]
    host = world.hosts[run.rng.choice(_others(run, _writer(run)))]
    for disk in disks[:-1]:
        disk.bad_writes.add(host.index)

    def die() -> None:
        if not any(array.blocked_writes for array in host.md.arrays.values()):
            world.after_us(100, die)
            return
        load.io_until_us = 0  # later writes would hide the difference between the members
        for one in world.hosts:
            one.crash(power=True)
            world.after_us(50_000, run.boot, one)
        for disk in disks[:-1]:
            disk.clear_faults()
        disks[-1].bad_reads.add(EVERY_HOST)
        disks[-1].bad_writes.add(EVERY_HOST)
        world.after_us(SECOND_US, start)

    def start() -> None:
        load.submit_command(StartArray(state.uuid, run=True))
        world.after_us(3 * SECOND_US, come_back)

    def come_back() -> None:
        device = disks[-1].device
        disks[-1].clear_faults()
        if device is not None:
            load.submit_command(ReAddMember(state.uuid, device, disks[-1].path))

    die()


def interrupted_chunks(run: Run) -> None:
    """A resync's windows end inside bitmap chunks, and its steps are often interrupted."""
    run.world.quirks.short_step_probability = 0.3
    _new_array(run, 0)


def _new_array(run: Run, slow_us: int) -> tuple[ArrayId, list[str]]:
    """Create a mirror of two disks with extra latency. Return its UUID and the disks' paths."""
    world = run.world
    uuid = world.workload.create(2)
    number = world.workload.arrays.index(uuid)
    paths = [p for p in world.disks if p.startswith(f"/disk/{number}-")]
    for path in paths:
        world.disks[path].slow_us = slow_us
    return uuid, paths


def short_copies(run: Run) -> None:
    """md skips blocks while it resyncs a new array, and no application overwrites them."""
    run.world.quirks.short_step_probability = 0.5
    run.world.workload.io_until_us = 0
    _new_array(run, 0)


def join_in_resync(run: Run) -> None:
    """During a resync, followers repeatedly restart and are then slow to suspend the window."""
    world = run.world
    uuid, _ = _new_array(run, 25_000)

    def restart(writer: Host) -> None:
        if not run.in_fault_phase:
            return
        host = world.hosts[run.rng.choice(_others(run, writer.index))]
        host.crash()
        world.after_us(10_000, run.boot, host)
        world.after_us(11_000, setattr, host, "suspend_delay_us", 150_000)
        world.after_us(600_000, when_copying, run, uuid, restart)

    when_copying(run, uuid, restart)


def late_superblock(run: Run) -> None:
    """The writer is cut off during a very slow superblock write, and reconnects before it ends."""
    world = run.world
    writer = world.hosts[_writer(run)]
    state = world.workload.array()
    if state is None:
        return
    for disk in world.disks.values():
        disk.slow_us = 3_000_000

    def cut(_: Host) -> None:
        for disk in world.disks.values():
            disk.slow_us = 0
        pairs = _both_ways(writer.index, *_others(run, writer.index))
        world.network.cut_pairs(pairs)
        world.after_us(1_300_000, world.network.heal_pairs, pairs)

    world.stage_trigger = ((WriteSuperblocks,), cut)
    world.workload.submit_command(
        FailMember(state.uuid, state.in_sync[0].device, "told to"), at=writer
    )


def two_deaths(run: Run) -> None:
    """A follower dies with writes in flight and is never fenced. Later the writer dies too."""
    world = run.world
    world.manual_fencing = True
    run.rng.choice(list(world.disks.values())).slow_us = 60_000
    first = world.hosts[run.rng.choice(_others(run, _writer(run)))]
    world.after_us(300_000, first.crash)

    def second() -> None:
        world.hosts[_writer(run)].crash()

    world.after_us(1_300_000, second)


def late_fence_ack(run: Run) -> None:
    """A --fence-ack for a dead host reaches the writer after the host has rebooted and frozen."""
    world = run.world
    world.manual_fencing = True
    writer = _writer(run)
    first, second = _others(run, writer)[:2]
    host, relay = world.hosts[first], world.hosts[second]
    host.crash()
    world.network.clogged_until_us[second, writer] = world.now_us + 1_900_000
    world.after_us(20_000, relay.deliver, FenceAcked(host.node))
    world.after_us(50_000, run.boot, host)
    world.after_us(700_000, host.freeze)
    world.after_us(4_000_000, host.thaw)


def reboots_unseen_by_next_writer(run: Run) -> None:
    """A host reboots and rejoins while it is cut off from a node that then becomes the writer."""
    world = run.world
    writer = _writer(run)
    first, heir = _others(run, writer)[:2]
    host, pairs = world.hosts[first], _both_ways(first, heir)
    host.crash()
    world.network.cut_pairs(pairs)
    world.after_us(50_000, run.boot, host)
    change = TransferWriter(world.hosts[heir].node)
    at_us = run.rng.randrange(1_200_000, 2_500_000)

    def hand_over() -> None:
        world.workload.submit_command(change, at=world.hosts[writer])

    world.after_us(at_us, hand_over)
    world.after_us(at_us + 1_500_000, world.network.heal_pairs, pairs)


def voters_change_during_partition(run: Run) -> None:
    """Three of five voters remove the two that are down, and two of them then commit a change.

    The third reloads the old clusterips, and so would vote for the removed nodes when they return.
    """
    world, network = run.world, run.world.network
    hosts = world.hosts
    full = hosts[0].node_specs
    small = tuple(NodeSpec(x.name, x.name in ("n3", "n4"), x.priority) for x in full)
    world.workload.submit_command(TransferWriter(hosts[1].node), at=hosts[_writer(run)])

    def shrink() -> None:
        for host in (hosts[0], hosts[3]):
            host.crash()
        for host in (hosts[1], hosts[2], hosts[4]):
            run.reload(host, small)

    pairs = {(a, b) for a in (0, 3, 4) for b in (1, 2)}
    pairs |= {(b, a) for a, b in pairs}

    def part() -> None:
        network.cut_pairs(pairs)
        run.reload(hosts[4], full)
        for host in (hosts[0], hosts[3]):
            host.start_again()

    def change() -> None:
        state = world.workload.array()
        if state is not None:
            device = state.in_sync[0].device
            world.workload.submit_command(FailMember(state.uuid, device, "told to"), at=hosts[1])

    world.after_us(SECOND_US, shrink)
    world.after_us(3_500_000, part)
    world.after_us(3_600_000, change)
    world.after_us(4_100_000 + run.rng.randrange(400_000), network.heal_pairs, pairs)


def clean_stops(run: Run) -> None:
    """A random daemon is stopped cleanly every second."""
    run.rng.choice(run.world.hosts).shut_down()
    run.world.after_us(SECOND_US, clean_stops, run)


def stop_while_joining(run: Run) -> None:
    """A follower restarts, and a host is told to stop as soon as it prepares to run the array."""
    world = run.world
    host = world.hosts[run.rng.choice(_others(run, _writer(run)))]
    host.crash()
    world.after_us(10_000, run.boot, host)
    world.stage_trigger = ((PrepareDevices,), Host.shut_down)


def becomes_spectator(run: Run) -> None:
    """The other nodes demote a voter to a spectator. It must stop its arrays without a restart."""
    world = run.world
    host = world.hosts[_others(run, _writer(run))[0]]
    lines = tuple(NodeSpec(x.name, x.name == host.name, x.priority) for x in host.node_specs)
    for other in world.hosts:
        if other is not host:
            run.reload(other, lines)

    def look() -> None:
        if host.md.arrays:
            world.check.fail(f"(8) {host.name}, a spectator by now, still runs arrays")

    world.after_us(3_000_000, look)


def writer_without_disks(run: Run) -> None:
    """The writer dies with writes in flight, and a possible successor cannot see the disks.

    Only a node that runs the array can resync it, so the writer role must move to such a node.
    """
    world = run.world
    dead = world.hosts[_writer(run)]
    blind = world.hosts[run.rng.choice(_others(run, dead.index))]
    for disk in world.disks.values():
        disk.bad_reads.add(blind.index)
        disk.bad_writes.add(blind.index)
    blind.crash()
    world.after_us(100_000, run.boot, blind)
    dead.crash()
    world.after_us(8_000_000, run.boot, dead)

    def look() -> None:
        for state in world.check.newest_committed():
            if any(slot.dirty for slot in state.slots):
                world.check.fail(f"(9) the role stays with a writer that cannot see {state.name}")

    world.after_us(14_000_000, look)


def _when_settled(run: Run, proposal: str, then: Callable[[], None]) -> None:
    """Call `then` once the proposal is done or refused."""

    def look() -> None:
        if run.world.workload.commands[proposal].is_finished:
            then()
        else:
            run.world.after_us(20_000, look)

    look()


def released_while_away(run: Run) -> None:
    """A voter misses a --release, and returns to form the quorum after the writer has died."""
    world, writer = run.world, _writer(run)
    away = world.hosts[_others(run, writer)[0]]
    uuid = world.workload.arrays[0]

    def stopped() -> None:
        away.crash()
        _when_settled(run, world.workload.submit_command(ReleaseArray(uuid)), released)

    def released() -> None:
        world.hosts[writer].crash()
        run.boot(away)

    _when_settled(run, world.workload.submit_command(StopArray(uuid)), stopped)


def released_over_a_bad_disk(run: Run) -> None:
    """An array is released while one member refuses writes, so its superblock stays guarded."""
    world = run.world
    uuid = world.workload.arrays[0]

    def stopped() -> None:
        run.rng.choice(list(world.disks.values())).bad_writes.add(EVERY_HOST)
        world.workload.submit_command(ReleaseArray(uuid))

    _when_settled(run, world.workload.submit_command(StopArray(uuid)), stopped)


def voters_leave_early(run: Run) -> None:
    """The followers that stored a change are removed before the other voters have received it."""
    world, writer = run.world, _writer(run)
    others = _others(run, writer)
    deaf, leaving = others[:2], others[2:]
    for disk in world.disks.values():
        disk.slow_us = 3_000_000
    world.network.cut_pairs(_both_ways(writer, *deaf))
    world.workload.fail_member()
    kept = {writer, *deaf}
    lines = tuple(NodeSpec(h.name, False, 100) for h in world.hosts if h.index in kept)

    def leave() -> None:
        world.network.heal()
        for host in world.hosts:
            run.reload(host, lines)

    assert leaving
    world.after_us(100_000, leave)


def cut_off(run: Run) -> None:
    """A follower is cut off from all other hosts, so its watchdog must reset it."""
    follower = run.rng.choice(_others(run, _writer(run)))
    others = [h.index for h in run.world.hosts if h.index != follower]
    run.world.network.cut_pairs(_both_ways(follower, *others))


def _die_before_reset(host: Host) -> None:
    host.world.at_us(host.watchdog.fires_at_us - 1_000, host.crash)


def late_feed(run: Run) -> None:
    """An isolated follower freezes between checking its I/O lease and feeding its watchdog.

    It thaws just before the watchdog would fire. If its daemon survives that and feeds, the daemon
    dies just before the watchdog would fire again, so that the kernel feeds once more.
    """
    world = run.world
    host = world.hosts[run.rng.choice(_others(run, _writer(run)))]
    others = [h.index for h in world.hosts if h is not host]

    def stand_still() -> None:
        host.freeze()
        world.at_us(host.watchdog.fires_at_us - 1_000, host.thaw)
        world.at_us(host.watchdog.fires_at_us, _die_before_reset, host)

    world.network.cut_pairs(_both_ways(host.index, *others))
    world.after_us(500_000, setattr, host.watchdog, "after_check", stand_still)


def former_writer_feeds_on(run: Run) -> None:
    """The writer transfers its role and is cut off at once. It feeds until its own lease has ended,
    and its daemon dies just before the watchdog would fire."""
    world = run.world
    host = world.hosts[_writer(run)]
    others = _others(run, host.index)

    def isolate() -> None:
        if not any(world.hosts[x].core.election.transferred_from for x in others):
            world.after_us(100, isolate)
            return
        world.network.cut_pairs(_both_ways(host.index, *others))
        world.after_us(1000 * world.timing.io_lease_ms, _die_before_reset, host)

    world.workload.submit_command(TransferWriter(world.hosts[others[0]].node), at=host)
    isolate()


def never_restarts(run):
    """A follower's daemon announces a restart and exits with its array running, but stays down."""
    world = run.world
    host = world.hosts[run.rng.choice(_others(run, _writer(run)))]
    host.deliver(RestartRequested(15_000))
    host.deliver(ShutdownRequested())
    host.start_again = lambda: None if host.md_up else type(host).start_again(host)


def follower_cannot_apply(run: Run) -> None:
    """A follower answers heartbeats, but has lost its disks and cannot apply commits."""
    world = run.world
    writer = world.hosts[_writer(run)]
    host = world.hosts[run.rng.choice(_others(run, writer.index))]
    state = world.workload.array()
    if state is None:
        return
    host.fails_every_apply = True
    world.workload.submit_command(
        FailMember(state.uuid, state.in_sync[0].device, "told to"), at=writer
    )


def slow_providers(run: Run) -> None:
    """A follower goes silent, returns and goes silent again, all during one slow fence request."""
    world = run.world
    host = world.hosts[run.rng.choice(_others(run, _writer(run)))]
    others = [h.index for h in world.hosts if h is not host]
    pairs = _both_ways(host.index, *others)
    world.fence_slow_us = (world.timing.watchdog_fence_ms or 0) * 1000
    world.network.cut_pairs(pairs)
    world.after_us(1_800_000, world.network.heal_pairs, pairs)
    world.after_us(6_000_000, world.network.cut_pairs, pairs)


def daemon_restarts(run: Run) -> None:
    """Followers' daemons repeatedly restart during a resync, while their arrays keep running."""
    uuid, _ = _new_array(run, 60_000)

    def restart(writer: Host) -> None:
        if not run.in_fault_phase:
            return
        host = run.world.hosts[run.rng.choice(_others(run, writer.index))]
        host.crash()
        run.world.after_us(run.rng.randrange(2_000, 200_000), run.boot, host)
        run.world.after_us(run.rng.randrange(700_000, 1_500_000), when_copying, run, uuid, restart)

    when_copying(run, uuid, restart)


def daemon_of_the_writer_dies(run: Run) -> None:
    """The writer's daemon dies within a sync window, while its kernel keeps copying and serving."""
    uuid, _ = _new_array(run, 60_000)

    def die(writer: Host) -> None:
        writer.crash()
        run.world.after_us(4_000_000, run.boot, writer)

    when_copying(run, uuid, die)


def daemon_of_the_writer_restarts(run: Run) -> None:
    """The writer's daemon dies and restarts before md has reached the end of the sync window."""
    uuid, _ = _new_array(run, 150_000)

    def die(writer: Host) -> None:
        writer.crash()
        run.world.after_us(run.rng.randrange(2_000, 20_000), run.boot, writer)

    run.world.after_us(SECOND_US, when_copying, run, uuid, die)


def power_fails_after_restart(run: Run) -> None:
    """A follower's daemon restarts while slow writes are in flight, and its host loses power."""
    world = run.world
    for disk in world.disks.values():
        disk.slow_us = 60_000
    host = world.hosts[run.rng.choice(_others(run, _writer(run)))]
    world.after_us(300_000, host.crash)
    world.after_us(310_000, run.boot, host)

    def fail() -> None:
        host.crash(power=True)
        for disk in world.disks.values():
            disk.clear_faults()

    world.after_us(run.rng.randrange(312_000, 370_000), fail)
    world.after_us(3_500_000, run.boot, host)


def array_stopped_without_daemon(run: Run) -> None:
    """A follower's array is force-stopped with writes in flight, while its daemon is down."""
    world = run.world
    for disk in world.disks.values():
        disk.slow_us = 30_000
    host = world.hosts[run.rng.choice(_others(run, _writer(run)))]

    def stop() -> None:
        host.crash()
        host.md.crash()
        world.workload.host_died(host)
        world.workload.io_until_us = 0  # later writes would hide the difference between the members
        host.md.arrays.clear()
        for disk in world.disks.values():
            disk.clear_faults()

    world.after_us(300_000, stop)
    world.after_us(310_000, run.boot, host)


def read_only(run: Run) -> None:
    """The array is made read-only, and then a follower restarts."""
    world, writer = run.world, _writer(run)
    world.workload.pause_us = 200_000
    uuid = world.workload.arrays[0]

    def insist() -> None:
        """Retry --readonly, which is refused while the array is open, then restart a follower."""
        state = world.array(uuid)
        if uuid in world.workload.readonly_arrays:
            follower = world.hosts[run.rng.choice(_others(run, writer))]
            follower.crash()
            world.after_us(SECOND_US // 2, run.boot, follower)
            return
        if state is not None and not state.readonly:
            world.workload.submit_command(SetReadonly(uuid, on=True))
        world.after_us(SECOND_US // 4, insist)

    insist()


def paused(run: Run) -> None:
    """A new array is paused during its resync, and then the writer dies."""
    world = run.world
    uuid, _ = _new_array(run, 60_000)

    def pause(_: Host) -> None:
        proposal = world.workload.submit_command(SetPaused(uuid, on=True, now_s=1))
        _when_settled(run, proposal, die)

    def die() -> None:
        world.hosts[_writer(run)].crash()

    when_copying(run, uuid, pause)


def erases(run: Run) -> None:
    """A member is failed, removed and erased while a lagging follower still uses it."""
    world, writer = run.world, run.world.hosts[_writer(run)]
    slow = run.rng.choice(_others(run, writer.index))
    state = world.workload.array()
    if state is None:
        return
    device = state.in_sync[0].device
    erase = EraseDevice(state.uuid, device, world.workload.paths[device])
    world.network.clogged_until_us[writer.index, slow] = world.now_us + 400_000
    world.workload.submit_command(FailMember(state.uuid, device, "told to"), at=writer)

    def then(change: RemoveMember | EraseDevice) -> None:
        world.workload.submit_command(change, at=writer)

    world.after_us(100_000, then, RemoveMember(state.uuid, device))
    world.after_us(200_000, then, erase)


def re_added_while_follower_lags(run: Run) -> None:
    """A member is failed and re-added while messages to one follower are delayed."""
    world, writer = run.world, run.world.hosts[_writer(run)]
    state = world.workload.array()
    if state is None:
        return
    device = state.in_sync[0].device
    slow = run.rng.choice(_others(run, writer.index))
    world.network.clogged_until_us[writer.index, slow] = world.now_us + 400_000
    world.workload.submit_command(FailMember(state.uuid, device, "told to"), at=writer)
    back = ReAddMember(state.uuid, device, world.workload.paths[device])

    def again() -> None:
        world.workload.submit_command(back, at=writer)

    world.after_us(60_000, again)


def refused_too_early(run: Run) -> None:
    """A --remove is refused and the member then fails. The refusal is delayed, causing a retry."""
    world, writer = run.world, run.world.hosts[_writer(run)]
    state = world.workload.array()
    if state is None:
        return
    device = state.in_sync[0].device
    asked = run.rng.choice(_others(run, writer.index))
    world.network.clogged_until_us[writer.index, asked] = world.now_us + 400_000
    world.workload.submit_command(RemoveMember(state.uuid, device), at=world.hosts[asked])

    def fail() -> None:
        world.workload.submit_command(FailMember(state.uuid, device, "told to"), at=writer)

    world.after_us(20_000, fail)


def erases_members(run: Run) -> None:
    """An administrator tries to erase a disk that is still a member."""
    run.world.workload.erase_device()


def no_faults(run: Run) -> None:
    """Inject no fault. The normal workload is enough to expose the bug."""


def config_factory(script: Callable[[Run], None], **options: Any) -> Callable[[], RunConfig]:
    def make() -> RunConfig:
        given = {"network_quality": NetworkQuality(), "fault_phase_us": 5 * SECOND_US, **options}
        return RunConfig(script=script, **given)

    return make
