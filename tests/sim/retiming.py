"""Online changes of a simulated cluster's timings."""

from dataclasses import replace

from mdcluster.core.events import TimingChanged
from mdcluster.core.joint_timing import committed_values


def with_longer_leases(timing):
    """Return timings whose leases outlast a whole election under `timing`."""
    names = ("lease", "election_min", "election_max", "io_lease", "evict")
    names += tuple(f"{name}_deadline" for name in ("apply", "prepare", "probe", "hold"))
    return replace(timing, **{f"{x}_ms": getattr(timing, f"{x}_ms") + 500 for x in names})


def configure(hosts, timing):
    for host in hosts:
        host.configured_timing = timing
        if host.up:
            host.deliver(TimingChanged(timing))


def change_settings(run):
    """Change the timings in the hosts' settings, but occasionally skip a host."""
    world = run.world
    timing = run.rng.choice(
        (world.timing, with_longer_leases(world.timing), with_longer_leases(world.timing))
    )
    world.event_counts["timing_edits"] += 1
    configure([host for host in world.hosts if run.rng.random() < 0.95], timing)


def unsettled_reasons(world):
    clusters = {host.name: host.core.stable_state.cluster for host in world.hosts if host.up}
    settled = (committed_values(world.timing), ())
    return [
        f"the timings of {name} have not settled"
        for name, cluster in clusters.items()
        if (cluster.timing, cluster.next_timing) != settled
    ]


def writer_cut_off_in_change(run):
    """The writer is cut off just as it starts a change to longer leases, which only it stores."""
    world = run.world
    writer = next(host for host in world.hosts if host.is_write_gate_open())
    others = [host for host in world.hosts if host is not writer]
    configure(others, with_longer_leases(world.timing))

    def cut_off():
        for host in others:
            for pair in ((writer.index, host.index), (host.index, writer.index)):
                world.network.clogged_until_us[pair] = world.now_us + 3_000_000
        configure([writer], with_longer_leases(world.timing))

    world.after_us(300_000, cut_off)
    world.after_us(4_000_000, configure, world.hosts, world.timing)
