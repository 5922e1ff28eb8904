"""Simulated runs with two sites. Each has hosts and a storage box, and both can reach a witness.

A site loses its power, all its links to the other site, or only the storage link, and later
returns. The administrator only reboots preempted hosts, adds a disk again if its superblock is
torn, and re-adds members whose failure was unrelated. These runs check three more invariants:

* Writes resume within a bounded time, at the writer's site if both sites are alive.
* Every member returns to the array.
* A lost host's unfinished write is not reverted once a surviving host has read it.
"""

from dataclasses import replace
from functools import partial
from random import Random

from mdcluster.core.model.array import MemberState
from mdcluster.core.model.changes import AddMember, ReAddMember, RemoveMember
from tests.sim.faults import SECOND_US
from tests.sim.gate_worlds import install_gates
from tests.sim.network import NetworkQuality
from tests.sim.reservations import Abort, Reservations
from tests.sim.swarm import RunConfig
from tests.sim.witness_worlds import with_witness
from tests.sim.world import SIM_TIMING, WATCHDOG_TIMING, Quirks

SEED_MODULUS = 23
"""Seeds divisible by this number have two sites, unless another kind of run takes them first."""
SITES = ("east", "west")
POLL_US = 100_000
RECOVERY_LIMIT_US = 40 * SECOND_US
MINIMUM_COUNTS = {
    "sites, power": 0.2,
    "sites, cut": 0.2,
    "sites, storage_cut": 0.2,
    "sites, flaps": 0.1,
    "fences deferred": 0.4,
    "members back by bitmap": 0.5,
    "members back unverified": 0.2,
    "waits after a preemption": 0.5,
    **{f"aborts, {x.name.lower()}": 0.02 for x in Abort if x is not Abort.ENDS_EARLY},
}


class SiteFaults:
    """Injects site faults. Each fault's method starts it, and returns the site that must go on."""

    def __init__(self, kinds, run):
        self.run, self.world, self.rng = run, run.world, run.rng
        self.kinds = kinds
        self.uuid = self.world.workload.arrays[0]
        self._state = None
        self._read = {}  # by block: the newest value that a surviving host has read
        self._settle_deadline_us = self.world.now_us + RECOVERY_LIMIT_US
        self._site_to_flap = None
        self._fault_count = 0
        self.world.check.on_read = self._check_read
        run.extra_unsettled_reasons = self._unsettled_reasons
        self._poll()

    def hosts(self, site):
        return [host for host in self.world.hosts if host.index % 2 == site]

    def disks_at(self, site):
        return [disk for path, disk in self.world.disks.items() if int(path[-1]) % 2 == site]

    def _writer_site(self):
        return next(h.index % 2 for h in self.world.hosts if h.up and h.is_write_gate_open())

    # --- the kinds of site fault ----------------------------------------------------------

    def power(self):
        site = self.rng.randrange(2)
        for host in self.hosts(site):
            host.crash(power=True)
        self._cut_storage(1 - site, site)
        return 1 - site

    def cut(self):
        sides = [[host.index for host in self.hosts(site)] for site in (0, 1)]
        pairs = {(a, b) for a in sides[0] for b in sides[1]}
        self.world.network.cut_pairs(pairs | {(b, a) for a, b in pairs})
        return self.storage_cut()

    def storage_cut(self):
        self._cut_storage(0, 1)
        self._cut_storage(1, 0)
        return self._writer_site()

    def hung_daemon(self):
        """A host keeps writing without its daemon, while the other site loses that host's disks."""
        site = 1 - self._writer_site()
        self.hosts(site)[0].crash()
        self._cut_storage(1 - site, site)

    def _cut_storage(self, hosts_at, box_at):
        for disk in self.disks_at(box_at):
            disk.bad_reads.update(host.index for host in self.hosts(hosts_at))
            disk.bad_writes.update(disk.bad_reads)

    def _flap(self, site):
        self.world.event_counts["sites, flaps"] += 1
        self.world.log(None, "the box of", SITES[site], "flaps")
        for hosts_at in (0, 1):
            self._cut_storage(hosts_at, site)
        self.world.after_us(self.rng.randrange(SECOND_US // 2, 3 * SECOND_US), self._heal_storage)

    def _heal_storage(self):
        for disk in self.world.disks.values():
            disk.clear_faults()

    def _heal(self):
        """Bring back the network, the storage and the hosts, in random order."""
        world = self.world
        world.log(None, "the site returns")
        world.after_us(self.rng.randrange(SECOND_US), self._heal_storage)
        world.after_us(self.rng.randrange(SECOND_US), world.network.heal)
        for host in world.hosts:
            world.after_us(self.rng.randrange(3 * SECOND_US), self.run.boot, host)
        world.after_us(self.rng.randrange(SECOND_US, 6 * SECOND_US), self._reboot_locked_out)

    def _reboot_locked_out(self):
        for host in self.world.hosts:
            if host.md_up and any(
                host.incarnation in d.preempted for d in self.world.disks.values()
            ):
                host.crash(power=True)
                self.world.after_us(SECOND_US // 2, self.run.boot, host)
        if self._unsettled_reasons():
            self.world.after_us(2 * SECOND_US, self._reboot_locked_out)

    # --- scheduling faults and checking the recovery --------------------------------------

    def _poll(self):
        world = self.world
        world.after_us(POLL_US // 10 if self._site_to_flap is not None else POLL_US, self._poll)
        self._note_state(world.array(self.uuid))
        if not world.in_fault_phase or world.now_us < self._settle_deadline_us - RECOVERY_LIMIT_US:
            return
        requests = list(world.workload.commands.values())
        if self._state is None and all(request.answer == "refused" for request in requests):
            world.workload.submit_command(
                requests[0].change
            )  # retry a --create refused during witness setup
        if not self.run.unsettled_reasons():
            self._inject_fault()
        elif world.now_us > self._settle_deadline_us:
            world.check.fail(
                f"(9) the site does not return: {'; '.join(self.run.unsettled_reasons())}"
            )

    def _inject_fault(self):
        world, kind = self.world, self.rng.choice(self.kinds)
        world.event_counts[f"sites, {kind}"] += 1
        self._fault_count += 1
        world.log(None, "two sites:", kind)
        winner, bound_us = getattr(self, kind)(), self._bound_us(kind)
        for_us = bound_us + SECOND_US
        if winner is None or self.rng.random() < 0.3:  # the site returns during the takeover
            for_us = self.rng.randrange(SECOND_US // 2, bound_us)
        else:
            world.after_us(bound_us - SECOND_US, self._expect_writes, winner, world.workload)
            self._site_to_flap = 1 - winner if self.rng.random() < 0.4 else None
        world.after_us(for_us, self._heal)
        if self.rng.random() < 0.2:
            world.after_us(
                self.rng.randrange(for_us, 2 * for_us), self._restart_a_daemon, self._fault_count
            )
        self._settle_deadline_us = world.now_us + for_us + 6 * SECOND_US + RECOVERY_LIMIT_US

    def _bound_us(self, kind):
        """Return how soon writes must resume. This does not allow for `device_timeout_ms`."""
        timing = self.world.timing
        by_time = timing.watchdog_ms and kind != "storage_cut"
        reset_us = timing.watchdog_reset_ms * 1000 if by_time else 0
        return 6 * SECOND_US + reset_us + self._hang_us()

    def _hang_us(self):
        reservations = self.world.reservations
        return reservations.delay_max_us(len(self.hosts(0))) if reservations else 0

    def _expect_writes(self, site, workload):
        def check(first):
            hosts = len(self.world.hosts)
            acked = self.world.check.acked_writes.items()
            if not any(block % hosts % 2 == site and value > first for (_, block), value in acked):
                self.world.check.fail(f"(9) writes do not go on at {SITES[site]}")

        if self.run.in_fault_phase:
            workload.all_write_until_us = self.world.now_us + SECOND_US
            self.world.after_us(SECOND_US, check, workload.last_value)

    def _restart_a_daemon(self, struck):
        """Restart a daemon, unless the next fault has begun: the writer could then change sites."""
        if self.world.in_fault_phase and struck == self._fault_count:
            host = self.rng.choice(self.world.hosts)
            host.crash()
            self.world.after_us(self.rng.randrange(1000, SECOND_US // 4), self.run.boot, host)

    def _note_state(self, state):
        before, self._state = self._state, state
        if before is None or state is before:
            return
        load = self.world.event_counts
        load["fences deferred"] += len(state.deferred_fences) > len(before.deferred_fences)
        for member in state.members:
            if (was := before.member(member.device)) is None:
                continue
            if member.state is MemberState.RECOVERING and was.state is MemberState.FAULTY:
                load["members back by bitmap"] += member.bitmap_covered
                load["members back in full"] += not member.bitmap_covered
                load["members back unverified"] += member.unverified
                load["recoveries resumed"] += member.resume_sectors > 0
            if member.state is MemberState.FAULTY and was.state is MemberState.IN_SYNC:
                self._read = {}  # an unfinished write may vanish with the member that served it
        recovers = state.sync and any(m.state is MemberState.RECOVERING for m in state.members)
        if recovers and self._site_to_flap is not None and self.world.in_fault_phase:
            self.world.after_us(self.rng.randrange(400_000), self._flap, self._site_to_flap)
            self._settle_deadline_us, self._site_to_flap = (
                self.world.now_us + 4 * SECOND_US + RECOVERY_LIMIT_US,
                None,
            )

    def _check_read(self, array, block, value):
        state = array.state
        settled = not any(slot.dirty for slot in state.slots) and array.clean
        if self._state != state or not settled or any(map(self.world.is_dead, state.running)):
            self._read.pop(block, None)
        elif value > self.world.check.acked_writes.get((self.uuid, block), 0) and any(
            key == (self.uuid, block) for key in self.world.workload.outstanding
        ):
            return  # a write to this block is in flight, so either value is valid
        elif value < self._read.get(block, 0):
            self.world.check.fail(f"(7) block {block} changes back to {value} after a site's loss")
        else:
            self._read[block] = value

    def _unsettled_reasons(self):
        """List the members and hosts that are still out, and re-add those that need a command."""
        if (state := self.world.array(self.uuid)) is None:
            return ["the array is not created"]
        out = [m for m in state.members if m.state is not MemberState.IN_SYNC]
        away = [m for m in out if m.site or m.site_loss or m.state is MemberState.RECOVERING]
        out += state.removed if state.degraded else ()
        if all(request.is_finished for request in self.world.workload.commands.values()):
            for member in out:
                if self._has_torn_superblock(member):
                    self._add_as_new(state, member)
                elif member not in away and member in state.members:
                    self.world.workload.submit_command(ReAddMember(self.uuid, member.device, ""))
        locked = [
            host.name
            for host in self.world.hosts
            if host.md_up
            and any(host.incarnation in d.preempted for d in self.world.disks.values())
        ]
        return [f"{x} is out" for x in (*(m.device for m in out), *locked, *state.deferred_fences)]

    def _has_torn_superblock(self, member):
        disk = self.world.disk_of(member.device)
        return member.state is MemberState.FAULTY and disk is not None and disk.torn

    def _add_as_new(self, state, member):
        """Remove the member, then add its disk as new. A torn superblock rules out a re-add."""
        load = self.world.workload
        if member in state.members:
            load.submit_command(RemoveMember(self.uuid, member.device))
        else:
            new = load.new_member(self.world.disk_of(member.device).path)
            load.submit_command(AddMember(self.uuid, replace(new, site=member.site)), force=True)


def _setup(named, reservations, aborts, run):
    world = run.world
    install_gates(run)
    with_witness(run)
    world.event_counts["site worlds"] = 1
    world.reservations = Reservations(world, *aborts) if reservations else None
    make_core = world.make_core

    def core(host):
        if named:
            host.node_specs = tuple(
                replace(x, site=SITES[int(x.name[1:]) % 2]) for x in host.node_specs
            )
        node = make_core(host)
        node.reconfigure(uses_reservations=reservations, re_add_only_after_site_loss=True)
        if named:
            node.reconfigure(member_sites={f"dev-{n + 1}": SITES[n % 2] for n in range(4)})
        return node

    world.make_core = core


def config_with(
    *kinds,
    reservations=True,
    aborts=(Abort.WORKS,),
    sites_configured=True,
    crash_loses_bits=True,
    stalls=False,
    **options,
):
    return RunConfig(
        setup=partial(_setup, sites_configured, reservations, aborts),
        script=partial(SiteFaults, kinds),
        assume_clean=True,
        crash_loses_bits=crash_loses_bits,
        timing=SIM_TIMING if reservations else replace(WATCHDOG_TIMING, device_timeout_ms=8000),
        quirks=Quirks(
            kernel_md=True,
            arrays_outlive_daemon=True,
            sync_stop_blocks_md=stalls,
            re_add_delay_ms=200,
            window_max_blocks=4,
        ),
        settle_limit_us=RECOVERY_LIMIT_US + 20 * SECOND_US,
        **{"hosts": 2, "fault_phase_us": 22 * SECOND_US, **options},
    )


def site_config(seed):
    rng = Random(f"sites {seed}")
    return config_with(
        *("power", "power", "cut", "cut", "storage_cut", "storage_cut", "hung_daemon"),
        reservations=rng.random() < 0.6,
        sites_configured=rng.random() < 0.6,
        crash_loses_bits=rng.random() < 0.8,
        stalls=rng.random() < 0.3,
        hosts=rng.choice((2, 2, 4)),
        disks=rng.choice((2, 2, 2, 4)),
        raid10=rng.choice((None, None, None, (4, 2, 1))),
        drift=True,
        network_quality=NetworkQuality(
            delay_max_us=rng.choice((1_000, 10_000)), in_order=rng.random() < 0.6
        ),
        aborts=rng.choices(((Abort.WORKS,), tuple(Abort), (Abort.ENDS_EARLY,)), (3, 4, 3))[0],
    )
