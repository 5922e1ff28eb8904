"""Scenario commands that inject faults into links, disks, state directories, md and fencing."""

from dataclasses import replace

from mdcluster.core.events import (
    AdoptedElsewhere,
    BadSectors,
    FenceAcked,
    Fenced,
    HazardsChanged,
    LimitsChanged,
    MemberFailed,
    MembersOverwritten,
    PeerDown,
    PeerWaived,
    Preempted,
    SharedDisksFound,
    TimingChanged,
    WritesCounted,
)
from mdcluster.core.joint_timing import committed_values
from mdcluster.core.model import changes
from mdcluster.core.model.array import SyncLimits
from mdcluster.core.model.foreign_writes import ForeignWriteKind
from mdcluster.core.model.hazards import FenceHazard
from mdcluster.core.model.ids import ArrayId, CommitVersion, DeviceId
from mdcluster.core.timing import Timing
from mdcluster.core.writer.reservations import preemption_targets
from tests.scenarios.formatting import KINDS
from tests.scenarios.hosts import Host, incarnation_of
from tests.scenarios.script import ScenarioError
from tests.scenarios.world import Disk, World


class FaultCommands:
    """The commands that inject and end faults. Each method `do_NAME` is one command."""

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
        """`cut a b` silently drops all messages between a and b, like a pulled cable."""
        self.world.cuts |= {(a, b), (b, a)}

    def do_links_time_out(self):
        """`links-time-out` closes the connections over all links that are cut."""
        for a, b in sorted(self.world.cuts):
            if self._host(a).core is not None:
                self._host(a).event(PeerDown(self._host(b).node))

    def do_cut_one_way(self, a: str, b: str) -> None:
        self.world.cuts.add((a, b))

    def do_heal(self, a: str, b: str) -> None:
        self.world.cuts -= {(a, b), (b, a)}
        self.world.reconnect(self._host(a), self._host(b))

    def do_hold_messages(self, kind: str, sender: str, to: str) -> None:
        """`hold-messages KIND a c` delays these messages until `deliver` or `drop`. `*` is any."""
        self._known_kind(kind)
        self.world.delay_rules.append((kind, sender, to))

    def do_deliver(self) -> None:
        """`deliver` ends `hold-messages` and delivers the delayed messages in order."""
        self.world.delay_rules = []
        kept, self.world.delayed_messages = self.world.delayed_messages, []
        for envelope in kept:
            self.world.later(1, lambda envelope=envelope: self.world.deliver(envelope))  # type: ignore[misc]

    def do_drop(self) -> None:
        """`drop` ends `hold-messages` and discards the delayed messages."""
        self.world.delay_rules, self.world.delayed_messages = [], []

    def do_disks(self, *devices: str) -> None:
        for device in devices:
            self.world.disks[DeviceId(device)] = Disk()

    def do_plain_disks(self, *devices: str) -> None:
        """`plain-disks d1 d2` adds disks that are members of a plain mdadm array."""
        for device in devices:
            self.world.disks[DeviceId(device)] = Disk(plain=True)

    def do_disk_fails(self, device: str, where: str) -> None:
        """`disk-fails d1 b` makes I/O to d1 fail on host b, or on all hosts for `*`."""
        self._disk(device).fails_for.add(where)

    def do_write_protect(self, device):
        """`write-protect d1` makes superblock writes to d1 fail."""
        self._disk(device).write_protected = True

    def do_write_times_out(self, name: str, kind: str) -> None:
        """`write-times-out a ZeroSlot` fails the held effect, whose write stays in flight."""
        host = self._live(name)
        item = next(x for x in host.parked if type(x[1]).__name__ == kind)
        host.overdue_writes.add(item[1].array)
        host.complete(item, "no answer")

    def do_writes_land(self, name: str) -> None:
        self._live(name).overdue_writes.clear()

    def do_disk_works(self, device: str) -> None:
        self._disk(device).fails_for.clear()

    def do_wrong_path(self, device: str, where: str) -> None:
        """`wrong-path d3 c` makes the path of d3 lead to another device on host c."""
        self._disk(device).wrong_path_on.add(where)

    def do_sees_clone(self, name, *devices):
        """`sees-clone b d1` maps host b to new clones of exactly these disks."""
        for device, disk in self.world.disks.items():
            disk.clones.pop(name, None)
            if device in devices:
                disk.clones[name] = replace(disk, clones={}, fails_for=set())

    def do_finds_old(self, name, array, *devices):
        """`finds-old b r0 d1` makes the header poll of host b find old copies of these members."""
        found = tuple((device, f"{device} is an old copy") for device in devices)
        kinds = tuple((device, ForeignWriteKind.OLD_COPY) for device in devices)
        self._live(name).event(MembersOverwritten(ArrayId(array), found, kinds))

    def do_old_copy(self, device: str, version: str) -> None:
        """`old-copy d1 1.2` sets the superblock of d1 back to commit version 1.2."""
        term, _, seq = version.partition(".")
        self._disk(device).version = CommitVersion(int(term), int(seq))

    def _disk(self, device: str) -> Disk:
        return self.world.disks[DeviceId(device)]

    # --- events from md and the daemon's I/O layers ------------------------------------------

    def do_member_fails(self, name: str, array: str, device: str) -> None:
        """`member-fails b r0 d1` fails a write of host b on d1. md blocks that write."""
        host, a, d = self._live(name), ArrayId(array), DeviceId(device)
        host.blocked.setdefault(a, set()).add(d)
        host.write_pending.add(a)
        host.unreported_failures.discard(a)
        host.event(MemberFailed(a, d, "write error"))

    def do_member_dropped(self, name, array, device):
        """`member-dropped b r0 d1` is `member-fails`, but md on host b never uses d1 again."""
        self._live(name).dropped.setdefault(ArrayId(array), set()).add(DeviceId(device))
        self.do_member_fails(name, array, device)

    def do_torn_write(self, name, array):
        """`torn-write b r0` means that a failed write of host b has left the members different."""
        self._live(name).unclean_arrays.add(ArrayId(array))

    def do_member_rewritten(self, name: str, array: str, device: str) -> None:
        """`member-rewritten b r0 d1` means that md on b has fixed read errors by rewriting d1."""
        event = MemberFailed(
            ArrayId(array), DeviceId(device), "read errors", changes.FailureKind.REWRITTEN
        )
        self._live(name).event(event)

    def do_member_missed(self, name: str, array: str, device: str) -> None:
        """`member-missed b r0 d1` means that md on b has failed d1 itself and d1 missed a write."""
        host, a, d = self._live(name), ArrayId(array), DeviceId(device)
        host.blocked.setdefault(a, set()).add(d)
        host.write_pending.add(a)
        host.unreported_failures.discard(a)
        host.event(
            MemberFailed(a, d, "the kernel has set it faulty", changes.FailureKind.MISSED_WRITES)
        )

    def do_member_refuses(self, name, array, device):
        """`member-refuses b r0 d1` blocks a write of host b that d1 rejected although it works."""
        host, a, d = self._live(name), ArrayId(array), DeviceId(device)
        host.blocked.setdefault(a, set()).add(d)
        host.write_pending.add(a)
        host.unreported_failures.discard(a)
        host.event(MemberFailed(a, d, "no space", changes.FailureKind.REFUSED))

    def do_bad_sectors(self, name, array, mib, device=None):
        """`bad-sectors b r0 5 [d1]` makes b report 4 KiB at MiB 5 as bad, and d1 as failed."""
        self._live(name).event(BadSectors(ArrayId(array), (_page(mib),), device))

    def do_unreadable(self, array, *mibs):
        """`unreadable r0 5 9` makes exactly the first 4 KiB of these MiB bad on all members."""
        self.world.unreadable[ArrayId(array)] = tuple(map(_page, mibs))

    def do_disk_size(self, name, mib):
        """`disk-size b 64` makes host b see 64 MiB of room on each disk."""
        self._live(name).room_sectors = int(mib) * 2048

    def do_path_retry(self, ms: str) -> None:
        """`path-retry 5000` gives all hosts error gates that retry I/O for 5000 ms."""
        for name in (x.name for x in self.hosts.values() if x.core):
            self._live(name).core.reconfigure(path_retry_ms=int(ms))

    def do_member_unreachable(self, name: str, array: str, device: str) -> None:
        """`member-unreachable b r0 d1` means that b's error gate for d1 has run out of retries."""
        a, d = ArrayId(array), DeviceId(device)
        self._live(name).event(MemberFailed(a, d, "no path", changes.FailureKind.UNREACHABLE))

    def do_unseen_failure(self, name: str, array: str) -> None:
        """`unseen-failure b r0` blocks a failed write on host b that md has not yet reported."""
        self._live(name).unreported_failures.add(ArrayId(array))

    def do_dirty(self, name: str, array: str, *chunks: str) -> None:
        """`dirty b r0 3 7` sets the bits of these 1 MiB chunks in host b's bitmap slot."""
        self._live(name).own_bits(ArrayId(array)).update(map(int, chunks))

    def do_differ(self, array: str, *chunks: str) -> None:
        """`differ r0 3 7` makes the members differ in these 1 MiB chunks without setting bits."""
        self.world.differing.setdefault(ArrayId(array), set()).update(map(int, chunks))

    def do_damage(self, array, device, first, last):
        """`damage r0 d1 3 7` damages a sector of this member in each of the chunks 3 to 7."""
        self.world.outvoted[ArrayId(array)] = device
        self.do_differ(array, *range(int(first), int(last) + 1))

    def do_open(self, name: str, array: str) -> None:
        self._live(name).busy_arrays.add(ArrayId(array))

    def do_close(self, name: str, array: str) -> None:
        self._live(name).busy_arrays.discard(ArrayId(array))

    def do_write_count(self, name: str, count: str) -> None:
        """`write-count b 0` sets the write count that md reports on b. It is unknown at first."""
        self._live(name).write_count = int(count)

    def do_count_writes(self, name, array, count):
        """`count-writes b r0 7` tells b's core how many writes md has counted on the array."""
        self._live(name).event(WritesCounted(((ArrayId(array), int(count)),)))

    def do_hold_effects(self, name: str, *kinds: str) -> None:
        """`hold-effects a LimitSync` parks such effects until `complete` or `pass-effects`."""
        for kind in kinds:
            self._known_kind(kind)
            self._live(name).parked_kinds.add(kind)

    def do_complete(self, name: str, kind: str, *problem: str) -> None:
        """`complete a LimitSync [ERROR]` completes the oldest parked effect of that kind."""
        host = self._live(name)
        item = next((x for x in host.parked if type(x[1]).__name__ == kind), None)
        if item is None:
            raise ScenarioError(f"no {kind} is under way at {name}")
        host.complete(item, " ".join(problem))

    def do_pass_effects(self, name: str) -> None:
        """`pass-effects a` completes all parked effects on host a and stops parking new ones."""
        host = self._live(name)
        host.parked_kinds.clear()
        for item in list(host.parked):
            if item in host.parked:
                host.complete(item, "")

    def do_keeps_failing(self, name, kind, *problem):
        """`keeps-failing a KIND ERROR` fails all such effects."""
        self._known_kind(kind)
        self._live(name).lasting_errors[kind] = " ".join(problem)

    def do_next_fails(self, name: str, kind: str, *problem: str) -> None:
        """`next-fails a KIND ERROR` fails the next such effect. ERROR "short" copies too little."""
        self._known_kind(kind)
        self._live(name).next_errors[kind] = " ".join(problem)

    def do_persist_stalls(self, name: str) -> None:
        """`persist-stalls a` makes a's journal writes hang. They fail after `write_deadline_ms`."""
        self._live(name).stalled = True

    def do_persist_resumes(self, name: str) -> None:
        self._live(name).stalled = False
        self._live(name)._drain_effect_queue()

    def do_persist_fails(self, name: str, *why: str) -> None:
        """`persist-fails b ERROR` makes b's journal writes fail until `persist-recovers`."""
        self._live(name).stalled = True
        self._live(name).persist_failed(" ".join(why))

    def do_persist_recovers(self, name: str) -> None:
        self.do_persist_resumes(name)
        self._live(name).persist_recovered()

    def do_fence_confirms(self, name: str) -> None:
        """`fence-confirms a` lets fencing confirm that all past incarnations of a have ended."""
        host = self._host(name)
        last = host.boots - 1 if host.runs_md else host.boots
        for boot in range(1, last + 1):
            incarnation = incarnation_of(host.node, boot)
            self.world.confirmed_dead.add(incarnation)
            for other in self.hosts.values():
                term = other.core and other.core.term
                if term and incarnation in term.detector.fencing:
                    heard_ms = term.detector.last_request_ms(incarnation)
                    other.event(Fenced(incarnation, "it has ended", heard_ms))

    def do_watchdogs(self, ms: str) -> None:
        """`watchdogs 2000` gives all hosts a 2000 ms watchdog. Use it before any daemon starts."""
        self.world.timing = replace(self.world.timing, watchdog_ms=int(ms))

    def do_hazards(self, name: str, *hazards: str) -> None:
        """`hazards c virtual` sets what c finds out about its host, from now on."""
        host = self.hosts[name]
        host.hazards = tuple(sorted(map(FenceHazard, hazards)))
        if host.core is not None:
            host.event(HazardsChanged(host.hazards))

    def do_default_timings(self) -> None:
        """`default-timings` selects the shipped timings. It must be the script's first command."""
        self.world.timing = Timing()

    def do_degraded_wait(self, name: str, wait_ms: str) -> None:
        self._live(name).core.reconfigure(degraded_wait_ms=int(wait_ms))

    def do_timings(self, factor: str, *names: str) -> None:
        """`timings 4 a b` reloads the settings of a and b with all timings four times as long."""
        values = {
            k: v * int(factor) for k, v in committed_values(self.world.timing) if k.endswith("_ms")
        }
        for name in names:
            self._live(name).event(TimingChanged(replace(self.world.timing, **values)))

    def do_level_max(self, name, level):
        """`level-max a 5` sets `feature_level_max` for the next start of a's daemon."""
        self.hosts[name].feature_level_max = int(level)

    def do_stored_level(self, level: str) -> None:
        """`stored-level 7` founds the cluster at this feature level, as an earlier release did.
        Use it before any daemon starts. The level stays only while a node is missing."""
        self.world.founding_level = int(level)

    def do_leases(self) -> None:
        """`leases` prints the feature level and the lease times in force on each node."""
        for name, host in self.hosts.items():
            if host.core is not None:
                level, t = host.core.stable_state.cluster.level, host.core.env.timing
                self._print(
                    f"{name}: level {level}, stops after {t.lease_usable_ms}, waits {t.sticky_ms}"
                )

    def do_agent(self, name: str, what: str, run_ms: str = "0") -> None:
        """`agent c works|fails [MS]` sets whether the agent can power off c, and its run time."""
        self.world.agent_works[name] = what == "works"
        self.world.agent_run_ms[name] = int(run_ms)

    def do_agent_cuts_storage(self, name: str) -> None:
        """`agent-cuts-storage c` lets the agent take c's disks away and leave the host running."""
        self.world.cut_off_by_agent.add(name)
        for disk in self.world.disks.values():
            disk.fails_for.add(name)

    def do_auto_re_add(self, delay_ms: str) -> None:
        """`auto-re-add 1000` enables automatic re-adds on all daemons, first after 1000 ms."""
        for name in self.hosts:
            self._live(name).core.reconfigure(re_add_delay_ms=int(delay_ms))

    def do_block_size(self, device, block_bytes):
        self.world.disks[device].block_bytes = int(block_bytes)

    def do_same_disk(self, *devices):
        """`same-disk d1 d3` makes these members partitions of one disk."""
        for host in self.hosts.values():
            host.event(SharedDisksFound(tuple((device, "sda") for device in devices)))

    def do_overtaking(self):
        """`overtaking` lets writes reach the disks before their bitmap bits, as in the kernel."""
        self.world.crash_may_lose_bits = True

    def do_no_repair(self, name, *arrays):
        """`no-repair a r0` sets `skip_crash_repair` in a's running daemon."""
        self._live(name).event(LimitsChanged(SyncLimits(skip_crash_repair=arrays)))

    def do_cpu(self, name, demand):
        """`cpu a scarce|plenty` sets whether other programs are waiting for host a's CPUs."""
        self._live(name).event(LimitsChanged(SyncLimits(cpu_is_scarce=demand == "scarce")))

    def do_window_max(self, name: str, mib: str) -> None:
        """`window-max a 8` sets the largest resync window of a's running daemon to 8 MiB."""
        self._live(name).event(LimitsChanged(SyncLimits(window_max_sectors=int(mib) * 2048)))

    def do_reservations(self, *names: str) -> None:
        """`reservations a b` makes these running daemons fence by persistent reservations."""
        for name in names:
            self._live(name).core.reconfigure(uses_reservations=True)

    def do_must_preempt(self, at: str, name: str, *disks: str) -> None:
        """`must-preempt a c d2 then d1` asserts that writer a would preempt c in these stages."""
        stages = preemption_targets(
            self._live(at).core, self._host(name).incarnation
        ).preemption_stages
        found = " then ".join(" ".join(stage) for stage in stages)
        if found != " ".join(disks):
            raise ScenarioError(f"it must be preempted on {found}")

    def do_preempted(self, name: str, disk: str) -> None:
        """`preempted c d1` makes host c notice that a reservation locks it out of d1."""
        self._live(name).event(Preempted(disk))

    def do_adopted_elsewhere(self, name, array, device):
        """`adopted-elsewhere b r0 d2` makes host b find another cluster's header on d2."""
        why = f"{device} belongs to another cluster"
        self._live(name).event(AdoptedElsewhere(ArrayId(array), why))

    def do_overwritten(self, name, array, *devices):
        """`overwritten b r0 d1 d2` makes host b find foreign writes on exactly these members."""
        found = tuple((device, f"{device} was overwritten") for device in devices)
        self._live(name).event(MembersOverwritten(ArrayId(array), found))

    def do_continue_without(self, at, name):
        """`continue-without a b` makes node a continue without b, without checking the members."""
        host = self._live(at)
        host.event(PeerWaived(self._host(name).node, host.core.stable_state.term))

    def do_vouch(self, at: str, name: str) -> None:
        """`vouch b a` means that an administrator on node b manually confirms that a is fenced."""
        self._live(at).event(FenceAcked(self._host(name).node))


def _page(mib):
    return int(mib) * 2048, int(mib) * 2048 + 8
