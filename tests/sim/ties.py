"""Simulated runs in which two nodes with a witness and a failover lose each other.

They check that the right node serves afterwards, and that it has not been reset. The shipped
timings apply, since the outcome depends on `fence_delay_ms`.
"""

from dataclasses import replace
from functools import partial
from typing import NamedTuple

from mdcluster.core.events import CarrierChanged
from mdcluster.core.model.changes import SetDrained, TransferWriter
from mdcluster.core.model.feature_table import Feature
from mdcluster.core.timing import Timing
from tests.sim.faults import SECOND_US
from tests.sim.network import NetworkQuality
from tests.sim.reservations import Abort, Reservations
from tests.sim.swarm import RunConfig
from tests.sim.witness_worlds import with_witness
from tests.sim.world import Quirks


class Fault(NamedTuple):
    """The role that must serve after the cut, and the roles with each further trouble."""

    winner: str
    unplugged: tuple[str, ...] = ()
    dead: tuple[str, ...] = ()
    without_storage: tuple[str, ...] = ()
    drained: tuple[str, ...] = ()


FAULTS = {
    "cut": Fault("owner"),
    "standby unplugged": Fault("owner", unplugged=("standby",)),
    "owner unplugged": Fault("standby", unplugged=("owner",)),
    "direct cable pulled": Fault("owner", unplugged=("owner", "standby")),
    "owner dies on a direct cable": Fault("standby", unplugged=("standby",), dead=("owner",)),
    "standby dies on a direct cable": Fault("owner", unplugged=("owner",), dead=("standby",)),
    "owner loses its uplink": Fault("standby", without_storage=("owner",)),
    "owner unplugged, standby drained": Fault("owner", unplugged=("owner",), drained=("standby",)),
}
FENCING = ("agent", "reservations", "watchdog")
WATCHDOG_TIMING = Timing(watchdog_ms=5000, write_deadline_ms=1400, device_timeout_ms=1500)
SET_UP_S = 16


def _takeover_s(timing):
    return 8 + (timing.watchdog_fence_ms or timing.fence_delay_ms) // 1000


def _script(failovers, fault, writer):
    """Yield the seconds to wait between the steps."""
    world = failovers.world
    yield SET_UP_S - 2
    key = world.workload.arrays[0]
    if not (servers := failovers.servers(key)):
        world.check.fail("(13) nobody serves before the cut")
    roles = {"owner": servers[0], "standby": world.hosts[1 - servers[0].index]}
    world.workload.submit_command(TransferWriter(roles[writer].node))
    winning_role, unplugged, dead, without_storage, drained = FAULTS[fault]
    if writer in without_storage and not world.supports(Feature.FITNESS_IN_TIES):
        winning_role = writer  # At this level, a writer does not probe its own storage.
    for role in drained:
        world.workload.submit_command(SetDrained(roles[role].name, on=True))
    yield 1 + world.rng.random()

    winner, boots = roles[winning_role], roles[winning_role].boots
    world.event_counts["ties"] += 1
    world.log(None, "tie:", fault)
    world.network.cut_pairs({(0, 1), (1, 0)})
    for role in dead:
        roles[role].crash(power=True)
    lost = [(disk, roles[role].index) for role in without_storage for disk in world.disks.values()]
    for disk, index in lost:
        disk.bad_reads.add(index)
        disk.bad_writes.add(index)
    for role in unplugged:
        world.after_us(world.rng.randrange(SECOND_US), roles[role].deliver, CarrierChanged(False))
    for _ in range(10 * _takeover_s(world.timing)):
        yield 0.1
        if winning_role == "owner" and failovers.servers(key) != [winner]:
            break
    if failovers.servers(key) != [winner] or winner.boots != boots:
        world.check.fail(f"(13) the {winning_role} does not win: {fault}, and the {writer} writes")
    for disk, index in lost:
        disk.bad_reads.discard(index)
        disk.bad_writes.discard(index)
    for host in world.hosts:
        host.deliver(CarrierChanged(True))
        if any(host.incarnation in disk.preempted for disk in world.disks.values()):
            host.crash(power=True)


def _play(world, steps):
    if (pause_s := next(steps, None)) is not None:
        world.after_us(int(pause_s * SECOND_US), _play, world, steps)


def _setup(fencing, witness, run):
    with_witness(run, kind=witness)
    if fencing != "reservations":
        return
    world, make_core = run.world, run.world.make_core
    world.reservations = Reservations(world, Abort.WORKS)

    def core(host):
        node = make_core(host)
        node.reconfigure(uses_reservations=True)
        return node

    world.make_core = core


def config_with(make_failovers, fault, writer, fencing="agent", witness="disk"):
    timing = WATCHDOG_TIMING if fencing == "watchdog" else Timing()
    return RunConfig(
        hosts=2,
        assume_clean=True,
        drift=True,
        timing=timing,
        quirks=Quirks(kernel_md=True, arrays_outlive_daemon=True, fence_agent=fencing == "agent"),
        setup=partial(_setup, fencing, witness),
        script=lambda run: _play(run.world, _script(make_failovers(run), fault, writer)),
        fault_phase_us=(SET_UP_S + _takeover_s(timing) + 1) * SECOND_US,
        settle_limit_us=90 * SECOND_US,
    )


def tie_config(make_failovers, rng):
    options = (list(FAULTS), ("owner", "standby"), FENCING, ("disk", "etcd"))
    config = config_with(make_failovers, *map(rng.choice, options))
    return replace(config, network_quality=NetworkQuality(delay_max_us=rng.choice((1000, 20_000))))
