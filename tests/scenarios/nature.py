"""What a script may do to the world: links, disks, state directories, md, fencing."""

from dataclasses import replace

from mdcluster.core import model as m
from mdcluster.core.events import (
    ArrayAdopted,
    BadSectors,
    FenceAcked,
    Fenced,
    LimitsChanged,
    MemberFailed,
    MembersOverwritten,
    PeerWaived,
    Preempted,
    TimingChanged,
)
from mdcluster.core.joint_timing import values_of
from mdcluster.core.reservations import to_preempt
from mdcluster.core.timing import Timing
from tests.scenarios.hosts import Host, life_of
from tests.scenarios.script import ScenarioError
from tests.scenarios.words import KINDS
from tests.scenarios.world import Disk, World


class Nature:
    """Commands, the method `do_...` of each; what goes wrong, and when it ends."""

    world: World
    hosts: dict[str, Host]

    def _host(self, name: str) -> Host:
        if name not in self.hosts:
            raise ScenarioError(f"there is no node {name}")
        return self.hosts[name]

    def _live(self, name: str) -> Host:
        host = self._host(name)
        if host.core is None:
            raise ScenarioError(f"{name} does not run")
        return host

    def _dead(self, name: str) -> Host:
        host = self._host(name)
        if host.core is not None:
            raise ScenarioError(f"{name} runs")
        return host

    def _known_kind(self, kind: str) -> None:
        if kind != "*" and kind not in KINDS:
            raise ScenarioError(f"there is no effect or message {kind}")

    # --- the network and the disks -----------------------------------------------------------

    def do_cut(self, a: str, b: str) -> None:
        """cut a b: nothing passes between them (silently, as a cable that was pulled)."""
        self.world.cuts |= {(a, b), (b, a)}

    def do_cut_one_way(self, a: str, b: str) -> None:
        self.world.cuts.add((a, b))

    def do_heal(self, a: str, b: str) -> None:
        self.world.cuts -= {(a, b), (b, a)}
        self.world.meet(self._host(a), self._host(b))

    def do_hold_messages(self, kind: str, sender: str, to: str) -> None:
        """hold-messages ApplyEntry a c: they are kept (`*`: any) until deliver or drop."""
        self._known_kind(kind)
        self.world.catch.append((kind, sender, to))

    def do_deliver(self) -> None:
        """deliver: messages pass again, and what was kept arrives, in order."""
        self.world.catch = []
        kept, self.world.caught = self.world.caught, []
        for parcel in kept:
            self.world.later(1, lambda parcel=parcel: self.world.deliver(parcel))  # type: ignore[misc]

    def do_drop(self) -> None:
        """drop: messages pass again, and what was kept is lost."""
        self.world.catch, self.world.caught = [], []

    def do_disks(self, *devices: str) -> None:
        for device in devices:
            self.world.disks[m.DeviceId(device)] = Disk()

    def do_plain_disks(self, *devices: str) -> None:
        """plain-disks d1 d2: members of an array of stock mdadm."""
        for device in devices:
            self.world.disks[m.DeviceId(device)] = Disk(plain=True)

    def do_disk_fails(self, device: str, where: str) -> None:
        """disk-fails d1 b: host b (`*`: any) gets errors from it."""
        self._disk(device).fails_for.add(where)

    def do_write_protect(self, device):
        """write-protect d1: it answers superblock writes with an error."""
        self._disk(device).write_protected = True

    def do_disk_works(self, device: str) -> None:
        self._disk(device).fails_for.clear()

    def do_wrong_path(self, device: str, where: str) -> None:
        """wrong-path d3 c: on host c the path leads to another device."""
        self._disk(device).wrong_at.add(where)

    def do_old_copy(self, device: str, stamp: str) -> None:
        """old-copy d1 1.2: its superblock is that of this older stamp."""
        term, _, seq = stamp.partition(".")
        self._disk(device).stamp = m.Stamp(int(term), int(seq))

    def _disk(self, device: str) -> Disk:
        return self.world.disks[m.DeviceId(device)]

    # --- what md and the shell do ------------------------------------------------------------

    def do_member_fails(self, name: str, array: str, device: str) -> None:
        """member-fails b r0 d1: a write of host b met an error on d1; it is held."""
        host, a, d = self._live(name), m.ArrayId(array), m.DeviceId(device)
        host.blocked.setdefault(a, set()).add(d)
        host.pending.add(a)
        host.unseen.discard(a)
        host.event(MemberFailed(a, d, "write error"))

    def do_member_dropped(self, name, array, device):
        """member-dropped b r0 d1: the same, and md of host b never uses d1 again."""
        self._live(name).dropped.setdefault(m.ArrayId(array), set()).add(m.DeviceId(device))
        self.do_member_fails(name, array, device)

    def do_torn_write(self, name, array):
        """torn-write b r0: a failed write of host b has left the members different."""
        self._live(name).torn.add(m.ArrayId(array))

    def do_member_rewritten(self, name: str, array: str, device: str) -> None:
        """member-rewritten b r0 d1: md of host b has mended read errors of d1 by writing to it."""
        event = MemberFailed(m.ArrayId(array), m.DeviceId(device), "read errors", m.Doubt.REWRITTEN)
        self._live(name).event(event)

    def do_member_missed(self, name: str, array: str, device: str) -> None:
        """member-missed b r0 d1: md of host b sets d1 faulty by itself; a write went past it."""
        host, a, d = self._live(name), m.ArrayId(array), m.DeviceId(device)
        host.blocked.setdefault(a, set()).add(d)
        host.pending.add(a)
        host.unseen.discard(a)
        host.event(MemberFailed(a, d, "the kernel has set it faulty", m.Doubt.MISSED))

    def do_member_refuses(self, name, array, device):
        """member-refuses b r0 d1: d1 answers on host b, but has refused one write; it is held."""
        host, a, d = self._live(name), m.ArrayId(array), m.DeviceId(device)
        host.blocked.setdefault(a, set()).add(d)
        host.pending.add(a)
        host.unseen.discard(a)
        host.event(MemberFailed(a, d, "no space", m.Doubt.REFUSED))

    def do_bad_sectors(self, name, array, mib, device=None):
        """bad-sectors b r0 5 [d1]: host b reports the first 4 KiB of MiB 5 [where md failed d1]."""
        self._live(name).event(BadSectors(m.ArrayId(array), (_page(mib),), device))

    def do_unreadable(self, array, *mibs):
        """unreadable r0 5 9: no member has the first 4 KiB of these MiB, and of no others."""
        self.world.unreadable[m.ArrayId(array)] = tuple(map(_page, mibs))

    def do_disk_size(self, name, mib):
        """disk-size b 64: host b sees room for so many MiB on each disk."""
        self._live(name).room_sectors = int(mib) * 2048

    def do_path_retry(self, ms: str) -> None:
        """path-retry 5000: the members of all hosts have error gates, which retry this long."""
        for name in self.hosts:
            self._live(name).core.commits.outages.retry_ms = int(ms)

    def do_member_unreachable(self, name: str, array: str, device: str) -> None:
        """member-unreachable b r0 d1: the error gate of d1 on host b has retried long enough."""
        a, d = m.ArrayId(array), m.DeviceId(device)
        self._live(name).event(MemberFailed(a, d, "no path", m.Doubt.UNREACHABLE))

    def do_unseen_failure(self, name: str, array: str) -> None:
        """unseen-failure b r0: a failed write is held there, not yet reported by md."""
        self._live(name).unseen.add(m.ArrayId(array))

    def do_dirty(self, name: str, array: str, *chunks: str) -> None:
        """dirty b r0 3 7: host b was writing in these chunks of 1 MiB."""
        self._live(name).own_bits(m.ArrayId(array)).update(map(int, chunks))

    def do_differ(self, array: str, *chunks: str) -> None:
        """differ r0 3 7: the members differ in these chunks of 1 MiB, and no bit says so."""
        self.world.differing.setdefault(m.ArrayId(array), set()).update(map(int, chunks))

    def do_open(self, name: str, array: str) -> None:
        self._live(name).busy_arrays.add(m.ArrayId(array))

    def do_close(self, name: str, array: str) -> None:
        self._live(name).busy_arrays.discard(m.ArrayId(array))

    def do_write_count(self, name: str, count: str) -> None:
        """write-count b 0: what md reports from now on; unknown at first."""
        self._live(name).write_count = int(count)

    def do_hold_effects(self, name: str, *kinds: str) -> None:
        """hold-effects a LimitSync: such effects begin, and end by `complete` only."""
        for kind in kinds:
            self._known_kind(kind)
            self._live(name).parking.add(kind)

    def do_complete(self, name: str, kind: str, *problem: str) -> None:
        """complete a LimitSync [what goes wrong]: the oldest one that is held."""
        host = self._live(name)
        item = next((x for x in host.parked if type(x[1]).__name__ == kind), None)
        if item is None:
            raise ScenarioError(f"no {kind} is under way at {name}")
        host.complete(item, " ".join(problem))

    def do_pass_effects(self, name: str) -> None:
        """pass-effects a: all that was held completes, and nothing is held any more."""
        host = self._live(name)
        host.parking.clear()
        for item in list(host.parked):
            if item in host.parked:
                host.complete(item, "")

    def do_next_fails(self, name: str, kind: str, *problem: str) -> None:
        """next-fails a LimitSync short: the next one goes wrong (`short`: copies too little)."""
        self._known_kind(kind)
        self._live(name).problems[kind] = " ".join(problem)

    def do_persist_stalls(self, name: str) -> None:
        """persist-stalls a: its disk does not answer; after write_deadline_ms that is a failure."""
        self._live(name).stalled = True

    def do_persist_resumes(self, name: str) -> None:
        self._live(name).stalled = False
        self._live(name)._run_lane()

    def do_persist_fails(self, name: str, *why: str) -> None:
        """persist-fails b no space left: nothing passes until persist-recovers."""
        self._live(name).stalled = True
        self._live(name).persist_failed(" ".join(why))

    def do_persist_recovers(self, name: str) -> None:
        self.do_persist_resumes(name)
        self._live(name).persist_recovered()

    def do_fence_confirms(self, name: str) -> None:
        """fence-confirms a: the dead lives of host a have ended for certain."""
        host = self._host(name)
        last = host.boots - 1 if host.runs_md else host.boots
        for boot in range(1, last + 1):
            life = life_of(host.node, boot)
            self.world.fence_works.add(life)
            for other in self.hosts.values():
                if other.core is not None and life in other.core.membership.fencing:
                    heard_ms = other.core.membership.heard_ms(life)
                    other.event(Fenced(life, "it has ended", heard_ms))

    def do_watchdogs(self, ms: str) -> None:
        """watchdogs 2000: every host has one, with this timeout; before `cluster` or `start`."""
        self.world.timing = replace(self.world.timing, watchdog_ms=int(ms))

    def do_default_timings(self) -> None:
        """The shipped timings instead of the short ones; before all other commands."""
        self.world.timing = Timing()

    def do_degraded_wait(self, name: str, wait_ms: str) -> None:
        self._live(name).core.keeper.degraded_wait_ms = int(wait_ms)

    def do_timings(self, factor: str, *names: str) -> None:
        """timings 4 a b: their files now have all timings four times as long, and are reloaded."""
        values = {k: v * int(factor) for k, v in values_of(self.world.timing) if k.endswith("_ms")}
        for name in names:
            self._live(name).event(TimingChanged(replace(self.world.timing, **values)))

    def do_leases(self) -> None:
        """The feature level and the lease that each node goes by."""
        for name, host in self.hosts.items():
            if host.core is not None:
                level, t = host.core.ledger.cluster.level, host.core.env.timing
                self._print(
                    f"{name}: level {level}, stops after {t.lease_usable_ms}, waits {t.sticky_ms}"
                )

    def do_agent(self, name: str, what: str, run_ms: str = "0") -> None:
        """agent c works (or fails): there is a fence agent that can switch host c off."""
        self.world.agent_works[name] = what == "works"
        self.world.agent_run_ms[name] = int(run_ms)

    def do_auto_re_add(self, delay_ms: str) -> None:
        """auto-re-add 1000: the running daemons have this policy, with this first delay."""
        for name in self.hosts:
            self._live(name).core.keeper.re_adder.delay_ms = int(delay_ms)

    def do_block_size(self, device, block_bytes):
        self.world.disks[device].block_bytes = int(block_bytes)

    def do_overtaking(self):
        """Writes may overtake their bitmap bits on every host, as with the kernel driver."""
        self.world.overtaking = True

    def do_no_repair(self, name):
        """no-repair a: this running daemon has repair_after_crash switched off."""
        self._live(name).event(LimitsChanged(m.SyncLimits(repair_after_crash=False)))

    def do_cpu(self, name, demand):
        """cpu a scarce|plenty: whether other programs are waiting for this host's CPUs."""
        self._live(name).event(LimitsChanged(m.SyncLimits(cpu_is_scarce=demand == "scarce")))

    def do_window_max(self, name: str, mib: str) -> None:
        """window-max a 8: window_max_kib of this running daemon, in MiB."""
        self._live(name).event(LimitsChanged(m.SyncLimits(window_max_sectors=int(mib) * 2048)))

    def do_reservations(self, *names: str) -> None:
        """reservations a b: these running daemons fence by reservations."""
        for name in names:
            self._live(name).core.registers = True

    def do_must_preempt(self, at: str, name: str, *disks: str) -> None:
        """must-preempt a c d2 then d1: for writer a to fence c by reservations, in this order."""
        stages = to_preempt(self._live(at).core, self._host(name).life).stages
        found = " then ".join(" ".join(stage) for stage in stages)
        if found != " ".join(disks):
            raise ScenarioError(f"it must be preempted on {found}")

    def do_preempted(self, name: str, disk: str) -> None:
        """preempted c d1: host c finds that a reservation locks it out."""
        self._live(name).event(Preempted(disk))

    def do_adopted_elsewhere(self, name, array, device):
        """adopted-elsewhere b r0 d2: host b finds another cluster's header on d2."""
        why = f"{device} belongs to another cluster"
        self._live(name).event(ArrayAdopted(m.ArrayId(array), why))

    def do_overwritten(self, name, array, *devices):
        """overwritten b r0 d1 d2: host b finds foreign writes on these, and on no others."""
        found = tuple((device, f"{device} was overwritten") for device in devices)
        self._live(name).event(MembersOverwritten(m.ArrayId(array), found))

    def do_continue_without(self, at, name):
        """continue-without a b: node a is forced to go on alone, whatever the members show."""
        host = self._live(at)
        host.event(PeerWaived(self._host(name).node, host.core.ledger.term))

    def do_vouch(self, at: str, name: str) -> None:
        """vouch b a: at node b an administrator vouches that a is dead."""
        self._live(at).event(FenceAcked(self._host(name).node))


def _page(mib):
    return int(mib) * 2048, int(mib) * 2048 + 8
