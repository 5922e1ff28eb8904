"""One seed: take the forecast, inflict a loss, and observe the world without asking the cores."""

from dataclasses import dataclass
from functools import partial
from random import Random
from unittest.mock import patch

from mdcluster.core.rules.failover.lifecycle import failover_of
from mdcluster.core.rules.forecast import forecast as forecasting
from mdcluster.core.rules.forecast import queues
from mdcluster.core.rules.forecast.accesses import Access
from mdcluster.core.rules.forecast.cables import VARIANTS
from mdcluster.core.rules.forecast.outcomes import Loss, LossKind, Outcome
from tests.sim.disks import EVERY_HOST
from tests.sim.faults import SECOND_US
from tests.sim.forecasts.cluster import WRITE_INTERVAL_US, Cluster
from tests.sim.forecasts.defects import KINDS, Defects
from tests.sim.forecasts.setups import Setup, random_setup
from tests.sim.layout import layout_of

ELECTIONS_US = 8 * SECOND_US
"""This is time for a lease to end, and for two elections."""
CALM_US = 2 * SECOND_US
LOSS_WEIGHTS = {
    LossKind.HOST: 5,
    LossKind.SITE: 4,
    LossKind.SITE_LINK: 3,
    LossKind.HOST_LINK: 2,
    LossKind.SITE_DISKS: 2,
    LossKind.DISK: 1,
    LossKind.WITNESS: 1,
    LossKind.HOST_CABLE: 2,
    LossKind.HOST_UPLINK: 2,
}
_CUT_OFF = (LossKind.HOST_LINK, *VARIANTS)


@dataclass(frozen=True)
class Draw:
    """The choices of a seed, and an access that no node tries."""

    defects: tuple[str, ...] = KINDS
    losses: tuple[LossKind, ...] = tuple(LOSS_WEIGHTS)
    untried: Access | None = None


ANY = Draw()


@dataclass(frozen=True)
class Favourite:
    """The node that is to win an election or a tie after the loss."""

    name: str
    is_early: bool  # whether its election timeout is the shortest possible, or the longest


@dataclass(frozen=True)
class Fate:
    """What has become of an array. It has stopped if `nodes` is empty."""

    nodes: tuple[str, ...] = ()
    time_ms: int = 0
    copies: int = 0
    has_moved: bool = False


@dataclass(frozen=True)
class Trial:
    seed: int
    setup: Setup
    defects: list[str]
    loss: Loss
    arrays: dict[str, tuple[Outcome, Fate]]
    draw: Draw
    effects: frozenset[type]  # all that the nodes have emitted since the loss
    has_repeated_election: bool  # a term since the loss had no writer, as after a split vote


def run_trial(seed, replay_log=None, favourite=None, draw=ANY):
    rng = Random(f"forecast {seed}")
    cluster = Cluster(seed, random_setup(rng), replay_log)
    world, defects = cluster.world, Defects(cluster, rng, draw.untried)
    cluster.start()
    kinds = defects.add_some(draw.defects)
    cluster.choose_writer(rng)
    if favourite:
        cluster.rig_elections(favourite)
    cluster.applications.keep_writing()
    world.run_until(world.now_us + rng.randrange(700_000, 1_400_000))
    cluster.settle()
    cluster.age_the_term()
    defects.end_idleness()

    defects.tell_cores()
    situation = defects.situation()
    possible = (*forecasting.losses(situation), *forecasting.double_losses(situation))
    loss = _random_loss(rng, cluster, [one for one in possible if one.kind in draw.losses])
    # Simulated arrays start at once. The benchmark `many-failovers` judges the time of their queue.
    with patch.object(queues, "takeovers_ms", lambda **_: 0):
        table = forecasting.forecast(situation, [loss])
    world.log(None, "suffers", loss, "with", cluster.writer.name, "as the writer")
    before, lost_us = cluster.arrays, world.now_us
    effects, term = _record_effects(world.hosts), max(world.check.gate_terms)
    _inflict(cluster, loss)
    cluster.applications.write_everywhere()
    _await_the_end(cluster, before.values())
    world.check.periodic()
    arrays = {x: (table[loss][x], _fate(cluster, before[x], lost_us)) for x in table[loss]}
    led = world.check.gate_terms
    has_repeated_election = any(one not in led for one in range(term, max(led)))
    return Trial(
        seed, cluster.setup, kinds, loss, arrays, draw, frozenset(effects), has_repeated_election
    )


def _record_effects(hosts):
    """Return a set that will get the type of each effect."""
    seen = set()

    def run_effects(plain, effects):
        seen.update(map(type, effects))
        plain(effects)

    for host in hosts:
        host.run_effects = partial(run_effects, host.run_effects)
    return seen


def _random_loss(rng, cluster, losses):
    """Draw a loss, with a bias towards the owners and their sites."""
    owners = {array.owner for array in cluster.setup.arrays}
    owners.update([spec.site for spec in cluster.setup.specs if spec.name in owners])
    kinds = [kind for kind in LOSS_WEIGHTS if any(loss.kind is kind for loss in losses)]
    (kind,) = rng.choices(kinds, [LOSS_WEIGHTS[kind] for kind in kinds])
    losses = [loss for loss in losses if loss.kind is kind]
    return rng.choices(losses, [3 if loss.name in owners else 1 for loss in losses])[0]


def _await_the_end(cluster, before):
    """Run until all arrays have recovered, until no writer can be elected, or out of patience."""
    world = cluster.world
    lost_us = led_us = troubled_us = world.now_us
    end_us = lost_us + _patience_us(cluster.setup)
    # A host with a full journal may be fenced too, but only after the lost one.
    if any(host.store_full for host in world.hosts):
        end_us += _patience_us(cluster.setup)
    limit_us = end_us + ELECTIONS_US
    while world.now_us < end_us:
        world.run_until(world.now_us + SECOND_US)
        led_us = world.now_us if cluster.writer else led_us
        if not cluster.writer:  # An election at the very end would make every array seem stopped.
            end_us = min(max(end_us, world.now_us + ELECTIONS_US), limit_us)
        if not (cluster.writer and all(_has_recovered(cluster, one, lost_us) for one in before)):
            troubled_us = world.now_us
        is_calm = world.now_us >= max(troubled_us + CALM_US, lost_us + ELECTIONS_US)
        if is_calm or world.now_us >= led_us + ELECTIONS_US:
            return


def _has_recovered(cluster, before, lost_us):
    """Whether the array takes writes, and lists no node or member that it has lost."""
    world, state = cluster.world, cluster.world.array(before.uuid)
    if any(x.dirty for x in state.slots) and any(x.store_full for x in cluster.users(state)):
        return False  # The resync cannot begin before that user is fenced.
    disks = [world.disk_of(member.device) for member in state.writable]
    return _fate(cluster, before, lost_us).nodes and all(
        world.network.can_ping(cluster.writer, host) and disk.is_writable_by(host.index)
        for host in cluster.users(state)
        for disk in disks
    )


def _patience_us(setup):
    """Return how long an array may take to recover. This must not depend on the forecast."""
    timing = setup.timing
    by_action_ms = timing.fence_delay_ms + (setup.path_retry_ms or 0) + timing.write_settle_ms
    waits_ms = (
        max((len(group.arrays) for group in setup.groups), default=0) * setup.degraded_wait_ms
    )
    return 1000 * (max(timing.watchdog_fence_ms or 0, by_action_ms) + 2 * waits_ms + 10_000)


def _inflict(cluster, loss):
    world, everyone = cluster.world, set(cluster.world.hosts)
    sites = {cluster.hosts[spec.name]: spec.site for spec in cluster.setup.specs}
    by_name = loss.kind in (LossKind.HOST, *_CUT_OFF)
    hosts = [x for x in world.hosts if loss.name == (x.name if by_name else sites[x])]
    pairs = {pair for a in hosts for b in everyone.difference(hosts) for pair in ((a, b), (b, a))}
    if loss.kind in (LossKind.HOST, LossKind.SITE):
        for host in hosts:
            host.crash(power=True)
    if loss.kind in (*_CUT_OFF, LossKind.SITE_LINK):
        world.network.cut_pairs({(a.index, b.index) for a, b in pairs})
    if loss.kind in (LossKind.SITE, LossKind.SITE_LINK):
        cluster.fencing.dead_switches |= pairs
    if loss.kind is LossKind.HOST_CABLE:
        cluster.unplug(*hosts)
    if loss.kind is LossKind.WITNESS:
        for storage in world.witnesses.storages.values():
            storage.unreachable_from.update(host.index for host in everyone)
    _cut_off_disks(cluster, loss, hosts)


def _cut_off_disks(cluster, loss, hosts):
    world, everyone = cluster.world, cluster.world.hosts
    for disk in world.disks.values():
        is_there = loss.name in (disk.device, cluster.disk_sites.get(disk.device))
        if loss.kind is LossKind.SITE_LINK:
            far = {host.index for host in everyone if (host in hosts) != is_there}
        elif loss.kind is LossKind.HOST_UPLINK:
            far = {host.index for host in hosts}
        else:
            far = {EVERY_HOST} if is_there else set()
        disk.bad_reads |= far
        disk.bad_writes |= far
        for index, device in list(world.assembler.clones):
            if device == disk.device and far & {index, EVERY_HOST}:
                del world.assembler.clones[index, device]  # A clone is in its original's box.


def _fate(cluster, before, lost_us):
    """An array survives if it takes writes on each of its nodes that still hears the writer."""
    world, writer, uuid = cluster.world, cluster.writer, before.uuid
    group, users = failover_of(cluster.state, uuid), cluster.users(before)
    if writer is None:
        return Fate()
    if group:
        hosts, arrays = cluster.agents.serving(group.key), group.arrays
    else:
        hosts, arrays = [x for x in users if world.network.can_ping(writer, x)], (uuid,)
    acks = [cluster.applications.acked_us[host, one] for host in hosts for one in arrays]
    recent_us = max(world.now_us - 2 * WRITE_INTERVAL_US, lost_us)
    if not acks or any(max(x, default=0) <= recent_us for x in acks):
        return Fate()
    started_us = cluster.agents.started_us[hosts[0], group.key] if group else 0
    has_moved = started_us > lost_us
    time_us = started_us - lost_us if has_moved else max(_pause_us(x, lost_us) for x in acks)
    state = world.array(uuid)
    disks = {member.role: world.disk_of(member.device) for member in state.in_sync}
    roles = {x for x in disks if all(disks[x].is_writable_by(host.index) for host in hosts)}
    copies = min(len(roles.intersection(group)) for group in layout_of(state).mirror_groups)
    names = tuple(sorted(host.name for host in hosts))
    return Fate(names, time_us // 1000, copies, has_moved) if copies else Fate()


def _pause_us(acked_us, lost_us):
    """Return the longest time for which a write has waited."""
    acked_us = [one for one in acked_us if one > lost_us]
    issued_us = [lost_us, *(one + WRITE_INTERVAL_US for one in acked_us)]
    return max(acked - issued for acked, issued in zip(acked_us, issued_us, strict=False))
