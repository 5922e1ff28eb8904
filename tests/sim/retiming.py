"""An administrator changes the timings of a simulated cluster."""

from dataclasses import replace

from mdcluster.core.events import TimingChanged
from mdcluster.core.joint_timing import values_of


def longer(timing):
    """Leases that outlast a whole election on `timing`."""
    names = ("lease", "election_min", "election_max", "io_lease", "evict")
    names += tuple(f"{name}_deadline" for name in ("apply", "prepare", "probe", "hold"))
    return replace(timing, **{f"{x}_ms": getattr(timing, f"{x}_ms") + 500 for x in names})


def configure(hosts, timing):
    for host in hosts:
        host.configured_timing = timing
        if host.up:
            host.deliver(TimingChanged(timing))


def edit_files(run):
    """Now and then a host is forgotten."""
    world = run.world
    timing = run.rng.choice((world.timing, longer(world.timing), longer(world.timing)))
    world.load["timing_edits"] += 1
    configure([host for host in world.hosts if run.rng.random() < 0.95], timing)


def waits(world):
    clusters = {host.name: host.core.ledger.cluster for host in world.hosts if host.up}
    settled = (values_of(world.timing), ())
    return [
        f"the timings of {name} have not settled"
        for name, cluster in clusters.items()
        if (cluster.timing, cluster.next_timing) != settled
    ]


def writer_cut_off_in_change(run):
    """The writer alone stores the first step towards longer leases."""
    world = run.world
    writer = next(host for host in world.hosts if host.gate_open())
    others = [host for host in world.hosts if host is not writer]
    configure(others, longer(world.timing))

    def cut_off():
        for host in others:
            for pair in ((writer.index, host.index), (host.index, writer.index)):
                world.network.clogged_until[pair] = world.now_us + 3_000_000
        configure([writer], longer(world.timing))

    world.after_us(300_000, cut_off)
    world.after_us(4_000_000, configure, world.hosts, world.timing)
