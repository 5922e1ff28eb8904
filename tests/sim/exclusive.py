"""Exclusive arrays in the simulator: random commands, the check of invariant 4, and a script."""

from mdcluster.core.model.changes import SetExclusive, StartArray, StopArray


def random_command(world):
    state, rng = world.workload.array(), world.rng
    hosts = [host for host in world.hosts if host.up and not host.spectator]
    if state is None or not hosts:
        return
    host = rng.choice(hosts)
    if not state.exclusive or rng.random() < 0.05:
        change = SetExclusive(state.uuid, not state.exclusive, host.node)
    elif host.incarnation in state.running:
        change = StopArray(state.uuid, host.node)
        if rng.random() < 0.6:
            work = rng.choice(
                (world.workload.start_or_cancel_scrub, world.workload.add_spare_and_replace)
            )
            world.after_us(100_000, lambda: world.in_fault_phase and work())
    else:
        draw = rng.random()
        change = StartArray(
            state.uuid, node=host.node, migrate=draw < 0.4, run_after_wait=draw > 0.7
        )
    world.workload.submit_command(change, at=host)


def check_start(world, host, state):
    """Check that an exclusive array runs on only one host, on two during a migration, or on the
    holders of a failover."""
    if not state.exclusive:
        return
    world.event_counts["exclusive_starts"] += 1
    world.event_counts["starts without an owner"] += state.sync_only
    changes = [request.change for request in world.workload.commands.values()]
    starts = [c for c in changes if isinstance(c, StartArray) and c.array == state.uuid]
    users = [host, *(h for h in world.hosts if h is not host and _can_use(h, state))]
    migrates = any(c.migrate and c.node == user.node for c in starts for user in users)
    groups = world.failovers.groups if world.failovers else ()
    groups = [one for one in groups if state.uuid in one.arrays]
    others = max([migrates, *(len(one.holdings) for one in groups)])
    newest = world.check.committed_newest[state.uuid].state  # `state` may be outdated
    listed = any(all(user.incarnation in s.running for user in users) for s in (state, newest))
    if len(users) > 1 + others * listed:
        names = ", ".join(user.name for user in users)
        world.check.fail(f"(4) exclusive {state.name} runs on {names}")


def _can_use(host, state):
    """A preempted host keeps its md device. It counts until it is locked out of every member."""
    disks = [host.world.disk_of(member.device) for member in state.writable]
    has_device = host.md_up and state.uuid in host.md.arrays
    return has_device and not host.world.is_preempted(host.incarnation, disks)


def second_activation(run):
    """One node makes the array exclusive, and a second node then tries to start it."""
    world, load = run.world, run.world.workload
    first, second = world.hosts[:2]
    load.submit_command(SetExclusive(load.arrays[0], True, first.node))
    world.after_us(1_000_000, load.submit_command, StartArray(load.arrays[0], node=second.node))
