"""Simulated runs in which the quorum depends on a witness or on --continue-without."""

from dataclasses import replace
from functools import partial
from random import Random

from mdcluster.core.events import CarrierChanged
from tests.sim.faults import SECOND_US
from tests.sim.swarm import random_config

SEED_MODULUS = 8
"""Seeds divisible by this number use a witness or --continue-without."""
FAULTS = ("slow", "hangs", "lost", "one_side", "torn", "changes")
MINIMUM_COUNTS = {
    "elections": 2.0,
    "commits": 8.0,
    "commits that needed the witness": 1.0,
    "witness accesses lost": 1.0,
    "witness accesses torn": 0.5,
    "witness_slow": 0.2,
    "witness_one_side": 0.2,
    "witness_carrier": 0.2,
    "witness_changes": 0.2,
    "waivers": 0.03,
    "writes_acked": 100.0,
}


def with_witness(run, last_man_standing=False, kind="disk"):
    witnesses = run.world.witnesses
    witnesses.configure(witnesses.new(last_man_standing, kind))


def witness_config(seed):
    """Extend the seed's normal configuration with more host faults and with witness faults."""
    rng, config = Random(seed * 69_069 + 3), random_config(seed)
    faults = [kind for kind in config.faults if kind != "lost_state"][:4]
    faults += rng.sample(("crash", "power", "isolate", "partition", "freeze"), 2)
    config = replace(config, faults=tuple(faults), arrays=1, fault_phase_us=8 * SECOND_US)
    if rng.random() < 0.1:
        admin = tuple(kind for kind in config.admin_actions if kind not in ("reload", "roles"))
        faults = (*faults, "power", "power")
        return replace(
            config,
            hosts=2,
            late_voter=False,
            admin_actions=admin,
            faults=faults,
            script=keep_trying_continue_without,
        )
    kinds = rng.sample(FAULTS, rng.randrange(1, 5))
    if "changes" not in kinds and not {"reload", "roles"} & {*config.admin_actions}:
        kinds.append("lost_state")
    if Random(f"carrier {seed}").random() < 0.5:
        kinds.append("carrier")
        config = replace(config, timing=replace(config.timing, fence_delay_ms=2000))
    return replace(
        config,
        hosts=rng.choice((2, 2, 2, 2, 3, 4, 4)),
        setup=partial(
            with_witness, last_man_standing=rng.random() < 0.4, kind=rng.choice(("disk", "etcd"))
        ),
        script=lambda run: WitnessFaults(run, kinds).next(),
    )


def keep_trying_continue_without(run):
    if run.in_fault_phase:
        run.world.after_us(run.rng.randrange(100_000, 600_000), keep_trying_continue_without, run)
        for host in run.world.hosts:
            run.world.witnesses.continue_without(host)


class WitnessFaults:
    def __init__(self, run, kinds):
        self.run, self.kinds = run, kinds
        self.world, self.rng = run.world, run.rng

    def next(self):
        if not self.run.in_fault_phase:
            return
        self.world.after_us(self.rng.randrange(300_000, 3 * SECOND_US), self.next)
        kind = self.rng.choice(self.kinds)
        storage = self.rng.choice(list(self.world.witnesses.storages.values())[-2:])
        self.world.event_counts["witness_" + kind] += 1
        self.world.log(None, storage.id, kind)
        getattr(self, kind)(storage)
        self.world.after_us(self.rng.randrange(200_000, 3 * SECOND_US), storage.clear_faults)

    def _some_hosts(self):
        return self.rng.sample(self.world.hosts, self.rng.randrange(1, len(self.world.hosts)))

    def slow(self, storage):
        storage.slow_us = self.rng.choice((20_000, 100_000, 600_000))

    def hangs(self, storage):
        """Delay accesses until long after the lease has ended, as a path failover does."""
        until_us = self.world.now_us + self.rng.randrange(500_000, 4 * SECOND_US)
        for host in self._some_hosts():
            storage.hangs_until_us[host.index] = until_us

    def lost(self, storage):
        storage.unreachable_from = {host.index for host in self.world.hosts}

    def one_side(self, storage):
        storage.unreachable_from = {host.index for host in self._some_hosts()}

    def torn(self, storage):
        storage.torn_probability = self.rng.choice((0.05, 0.3))

    def carrier(self, _):
        """Isolate a host, and tell all hosts anything about their links: safety must not care."""
        self.run.faults.isolate()
        for host in self.world.hosts:
            host.deliver(CarrierChanged(self.rng.random() < 0.5))

    def changes(self, storage):
        """Replace, remove, reweight or restore the witness, sometimes on only a few hosts."""
        witnesses = self.world.witnesses
        new = witnesses.new(self.rng.random() < 0.5)
        wanted = self.rng.choice((new, None, replace(new, id=storage.id)))
        witnesses.configure(wanted, self._some_hosts() if self.rng.random() < 0.2 else None)

    def lost_state(self, _):
        """Erase a host's state directory, but only if the others keep a quorum without it."""
        entries = {h: h.store.entries.get("cluster") for h in self.world.hosts if h.boots}
        if not all(e and e.state.witness and e.state.witness.votes for e in entries.values()):
            return
        # A readmitted host cannot campaign until it has stored the commit that gives it a vote.
        if all(h.spectator or e.state.voter(h.node) for h, e in entries.items()):
            self.run.faults.lost_state()
