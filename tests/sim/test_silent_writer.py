"""A dead writer's connection that times out after the election must not look like a daemon exit."""

from mdcluster.core.events import PeerDown
from mdcluster.core.timing import Timing
from tests.sim.cores import node_core
from tests.sim.faults import SECOND_US
from tests.sim.swarm import Mix, Run


def test_that_is_not_taken_for_a_daemon_restart_which_delays_fencing():
    world = Run(1, node_core, Mix(timing=Timing())).world

    def next_writer(hosts):
        assert world.run_until(20 * SECOND_US, lambda: any(h.gate_open() for h in hosts))
        return next(host for host in hosts if host.gate_open())

    for host in world.hosts:
        host.boot()
    old = next_writer(world.hosts)
    old.freeze()
    new = next_writer([host for host in world.hosts if host is not old])
    assert old.node in new.core.membership.up
    new.deliver(PeerDown(old.node))
    new.core.membership.evict(old.life)
    assert new.core.env.take_effects()[-1].closed is False
