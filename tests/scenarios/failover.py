"""Scenario commands for failover groups. Every script checks that no group is served twice."""

from dataclasses import replace

from mdcluster.core.model import failover as model
from mdcluster.core.model.changes import (
    AdvanceFailover,
    ClearFailures,
    Evacuate,
    MoveFailover,
    MoveGuests,
    SetDrained,
    SetFailover,
    SetFailoverMode,
)
from mdcluster.core.rules.failover import places
from mdcluster.core.rules.failover.guests import failed_guests, guest_notes
from mdcluster.core.rules.failover.lifecycle import failover_of
from mdcluster.core.writer.reservations import standby_members, users_of
from tests.scenarios.script import ScenarioError
from tests.support import guest_host

POLL_MS = 50


def _guest_text(note):
    crashes = f" after crash {note.crashes}" if note.crashes else ""
    return f"{note.name} {note.substate or note.state}{crashes}"


def _place_text(group, name, place):
    remarks = (
        place.is_anchored and "anchored",
        place.is_moving and "moving",
        place.home and f"home {place.home}",
        place.target and f"target {place.target}",
    )
    where = "stranded" if place.is_stranded else f"on {places.node_of(group, place)}"
    return f"{name} {where}" + "".join(f" ({x})" for x in remarks if x)


class FailoverCommands:
    def do_failover(self, *words):
        """`failover r0 [r1] [nodes=a,b] [prefer=b] [reboot]` stops the arrays, and groups them."""
        first = next(iter(self.hosts))
        arrays = [word for word in words if "=" not in word and word not in ("reboot", "libvirt")]
        before = len(self.out)
        for array in arrays:
            for verb in ("exclusive", "stop-on"):
                self.do_propose(first, f"{verb}-{array}", verb, array, first)
                self.do_until("done", f"{verb}-{array}")
        self._told = {}
        self._poll_agents(self._told)
        self.do_propose(first, f"failover-{arrays[0]}", "failover", *words)
        self.do_until("done", f"failover-{arrays[0]}")
        del self.out[before:]

    def _poll_agents(self, told):
        if told is not self._told:
            return  # A later `failover` has taken over the polling.
        self.world.later(POLL_MS, lambda: self._poll_agents(told))
        peers = {name: host.agent.guests for name, host in self.hosts.items()}
        for host in self.hosts.values():
            host.agent.work(peers)
            if why := guest_host.execute(peers):
                raise ScenarioError(why)
            if told.get(host) != (host.starts, observed := host.agent.observed):
                told[host] = host.starts, observed
                host.event(observed)
        served = [x for h in self.hosts.values() for x in h.agent.started if h.agent.has_lease]
        shared = (self._group(x) for x in served if served.count(x) > 1)
        if not all(group.migration or group.holdings for group in shared):
            raise ScenarioError("two hosts serve one group")

    def do_services(self, name, how):
        """`services b fail|hang|fsck|undo|work`: on that host they fail, never stop, start and
        change slowly, or fail to change."""
        agent = self._host(name).agent
        agent.fails, agent.cannot_stop = how == "fail", how == "hang"
        agent.step = "checking the file system" if how == "fsck" else ""
        agent.fails_changes = how == "undo"

    def do_guest(self, name, guest, state):
        """`guest b web off`: the guest on that host gets into this state by itself."""
        self._host(name).agent.guests.states[guest] = model.GuestState(state)

    def do_install(self, name, array, guest):
        """`install b r0 web`: the user adds a guest to the group's pool on that host."""
        self._host(name).agent.install(array, guest)

    def do_rename_guest(self, name, array, guest, new_name):
        """`rename-guest b r0 web www`: only the core sees the new name. Commands keep the first."""
        self._host(name).agent.rename(array, guest, new_name)

    def do_memory(self, *words):
        """`memory a=8 web=2` gives hosts and guests their memory, in GiB."""
        for name, size in (word.split("=") for word in words):
            if name in self.hosts:
                self.hosts[name].agent.guests.memory_mib = 1024 * int(size)
            else:
                self.world.guest_storage.memory_mib[name] = 1024 * int(size)

    def do_anchored(self, *guests):
        """`anchored db`: from now on, exactly these guests have a snapshot."""
        self.world.guest_storage.anchored = {*guests}

    def do_open_volume(self, name, word):
        """`open-volume b on`: a volume of no guest is open on that host."""
        self._host(name).agent.guests.has_open_volume = word == "on"

    def do_undefine(self, name, array, guest):
        self._host(name).agent.undefine(array, guest)

    def do_crash_guest(self, name, guest):
        self._host(name).agent.guests.crash(guest)

    def do_unstartable(self, name, *guests):
        """`unstartable b db`: from now on, exactly these guests cannot start on that host."""
        self._host(name).agent.guests.unstartable = {*guests}

    def do_ssh(self, name, word):
        self._host(name).agent.guests.has_ssh = word == "on"

    def do_libvirt(self, name, how, guest=""):
        """`libvirt a refuses|loses-reply|hangs-copying|hangs-arrived|hangs-gone GUEST`, or
        `libvirt a works`: how that host's migration of the guest goes."""
        guests = self._host(name).agent.guests
        guests.refuses = {guest} if how == "refuses" else set()
        guests.loses_reply = {guest} if how == "loses-reply" else set()
        guests.hangs = (guest, how.removeprefix("hangs-"))

    def do_guests(self, array):
        """`guests r0` prints the guests on each host that serves the group."""
        for name, host in self.hosts.items():
            if (agent := host.agent).serves(array):
                pool = agent.guests.pools[array]
                states = [f"{one.name} {one.state}" for one in agent.guests.statuses(array)]
                states += [f"{x} paused" for x in pool.names if x in agent.guests.arrivals]
                self._print(f"{name}: {', '.join(states) or 'no guest'}; from the array")

    def do_no_carrier(self, array, *names):
        """`no-carrier r0 a b`: only on these hosts, the link with the group's address is down."""
        for name, host in self.hosts.items():
            host.agent.without_carrier = (array,) if name in names else ()

    def do_retry_max(self, ms):
        """`retry-max 100` shortens the pauses between tries. Use it before any daemon starts."""
        self.world.timing = replace(self.world.timing, retry_max_ms=int(ms))

    def do_readiness(self, name, readiness):
        self._host(name).agent.readiness = model.Readiness(readiness)

    def do_groups(self):
        for group in self.world.newest("cluster").state.failovers:
            owned = group.ownership
            facts = (
                group.mode,
                f"{owned.stage} on {owned.owner.node}" if owned else "no owner",
                f"{group.cause} {group.former_owner}".strip(),
                " ".join(f"failed on {failure.node}" for failure in group.failures),
                group.earlier_failures and f"{group.failure_count} failures",
                group.step,
                f"fault: {group.problem}" if group.has_fault else group.problem,
                group.failed_move and f"went back: {group.failed_move}",
                group.former_services and "changing",
                (move := group.move) and f"{move.phase} from {move.source} to {move.target}",
                *(f"{x.ownership.stage} on {x.ownership.owner.node}" for x in group.holdings),
                group.failed_change and f"undone: {group.failed_change}",
                ", ".join(map(_guest_text, guest_notes(group).values())),
                group.definitions and f"definitions {group.definitions}",
                group.importer and f"imported from {group.importer}",
                group.pool is not None and f"pool {','.join(group.pool) or 'empty'}",
            )
            self._print(f"{group.key}: {'; '.join(filter(None, facts))}")

    def do_places(self, array):
        """`places r0` prints the recorded place of each guest, and its home."""
        group = self._group(array)
        texts = (_place_text(group, *one) for one in places.places_by_name(group).items())
        self._print(f"{array}: {', '.join(texts)}")

    def do_remembered(self):
        """`remembered` prints the failed starts and fences in the cluster entry."""
        cluster = self.world.newest("cluster").state
        for group in cluster.failovers:
            for one in group.failed_starts:
                subject = ", ".join(failed_guests(group, one)) or group.key
                self._print(f"{subject} did not start on {one.node}: {one.detail}")
        for one in cluster.failed_fences:
            self._print(f"{one.node} was not fenced by {one.provider}: {one.detail}")

    def is_remembered(self, name):
        cluster = self.world.newest("cluster").state
        starts = (one for group in cluster.failovers for one in group.failed_starts)
        return any(one.node == name for one in (*starts, *cluster.failed_fences))

    def do_cannot_start(self, name, array):
        """`cannot-start b r0` fails every commit that would start the array on that host."""
        host = self._live(name)
        if host.incarnation in host.core.stable_state.array(array).running:
            host.next_errors["Apply"] = "md is busy"
        else:
            host.next_errors.pop("Apply", None)
        self.world.later(1, lambda: self.do_cannot_start(name, array))

    def is_needs_key(self, name, device):
        """The node refreshes its key on the member, and the writer reserves none without it."""
        host, writer = self._live(name), next(filter(self.is_writer, self.hosts))
        refreshes = device in standby_members(host.core)
        assert refreshes == (host.node in users_of(self._live(writer).core, device))
        return refreshes

    def is_readonly(self, array):
        return self.world.newest(array).state.readonly

    def is_serves(self, array, name):
        return self._host(name).agent.serves(array)

    def _group(self, array):
        return failover_of(self.world.newest("cluster").state, array)

    def is_phase(self, array, phase):
        """`phase r0 sending`, or `phase r0 none` if there is no move."""
        move = self._group(array).move
        return phase == (move.phase if move else "none")

    def is_may_change(self, array, *names):
        """`may-change r0 b`: exactly these hosts may change the volumes, and install guests."""
        pools = ((name, host.agent.guests.pools.get(array)) for name, host in self.hosts.items())
        return {name for name, pool in pools if pool and pool.share.may_change} == {*names}

    def is_holders(self, array, *names):
        running = self.world.newest(array).state.running
        return {one.node for one in running} == {self._host(name).node for name in names}

    def is_executes(self, name, *guests):
        """`executes b web db`: exactly these guests execute on that host."""
        return self._host(name).agent.guests.executing() == {*guests}

    def is_undone(self, array):
        return bool(self._group(array).failed_change)

    def is_ownerless(self, array):
        return self._group(array).ownership is None

    def is_uses(self, name, array, *words):
        """`uses b r0 r1 192.0.2.1/24`: exactly these arrays and addresses are in use there."""
        services = self._host(name).agent.services.get(array)
        return bool(services) and (*services.arrays, *services.addresses) == (array, *words)

    def change_failover(self, *words):
        options = dict(word.split("=") for word in words if "=" in word)
        volumes = [
            model.Volume(x) for x in words if "=" not in x and x not in ("reboot", "libvirt")
        ]
        volumes[0] = replace(volumes[0], mount_point=options.get("mount", ""))
        nodes, preferred, guests = (
            tuple(options[key].split(",")) if key in options else ()
            for key in ("nodes", "prefer", "guests")
        )
        services = model.Services(tuple(volumes), options.get("address", ""), guests=guests)
        services = replace(services, libvirt="libvirt" in words)
        config = model.FailoverConfig(services, nodes, preferred, "reboot" in words)
        return SetFailover(config, importer=options.get("importer", ""))

    def change_old_candidates(self, array, nodes):
        """`old-candidates r0 a,b` stores these candidates unchecked, as an earlier release did."""
        group = self._group(array)
        config = replace(group.config, nodes=tuple(nodes.split(",")))
        return AdvanceFailover(group, replace(group, config=config))

    def change_old_sets(self, array):
        """`old-sets r0` stores the failover as one whose guests are in the state directories."""
        group = self._group(array)
        return AdvanceFailover(group, replace(group, definitions="v1", pool=None, places=None))

    def change_old_migration(self, array, name, how="split"):
        """`old-migration r0 c [preparing]` stores the holder c as the peer of a `Migration`."""
        group, peer = self._group(array), self._live(name).incarnation
        holding = group.holdings[0].ownership if group.holdings else None
        migration = model.Migration(peer, model.Phase(how), holding)
        old = replace(group, migration=migration, holdings=(), pool=None, places=None)
        return AdvanceFailover(group, replace(old, turn=group.turn + 1))

    def change_failover_mode(self, array, mode):
        return SetFailoverMode(array, model.Mode(mode))

    def change_move(self, array, name, how="live"):
        """`move r0 b [cold|owner-only]`"""
        return MoveFailover(array, name, how == "cold", how == "owner-only")

    def change_move_guests(self, array, guests, name, how="live"):
        return MoveGuests(array, tuple(guests.split(",")), name, how == "cold")

    def change_evacuate(self, name):
        return Evacuate(name)

    def change_drain(self, name, word="on"):
        return SetDrained(name, word != "off", word == "cold")

    def change_clear_failures(self, name):
        return ClearFailures(name)
