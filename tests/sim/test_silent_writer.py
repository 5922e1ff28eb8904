"""A dead writer's connection that times out after the election must not look like a daemon exit."""

from mdcluster.core.events import PeerDown
from mdcluster.core.timing import Timing
from tests.sim.cores import node_core
from tests.sim.faults import SECOND_US
from tests.sim.swarm import Run, RunConfig


def test_a_late_connection_timeout_does_not_count_as_a_daemon_exit():
    world = Run(1, node_core, RunConfig(timing=Timing())).world

    def next_writer(hosts):
        assert world.run_until(20 * SECOND_US, lambda: any(h.is_write_gate_open() for h in hosts))
        return next(host for host in hosts if host.is_write_gate_open())

    for host in world.hosts:
        host.boot()
    old = next_writer(world.hosts)
    old.freeze()
    new = next_writer([host for host in world.hosts if host is not old])
    assert old.node in new.core.connections.up
    new.deliver(PeerDown(old.node))
    new.core.term.detector.evict(old.incarnation)
    assert new.core.env.take_effects()[-1].daemon_exited is False
