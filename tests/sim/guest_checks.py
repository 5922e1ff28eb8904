"""The checks of invariant 13 that compare a failover's record of its guests with the hosts.

`guest_host.execute` has the checks that need no record.
"""

from mdcluster.core.model.changes import MoveFailover, MoveGuests, SetDrained, SetFailoverMode
from mdcluster.core.model.failover import Action, Cause, GuestState, Mode, Stage
from mdcluster.core.rules.failover import places
from mdcluster.core.rules.failover.guests import failed_guests, guest_names, guest_notes, guests_off
from tests.sim.faults import SECOND_US
from tests.support.guest_host import SHUTTING_DOWN, key_of

QUIET_US = SECOND_US
"""A run has settled only when no failover's record has changed for this long."""
_PLANNED = (Cause.CONFIGURED, Cause.COMMAND, Cause.DRAINED)


def keys_by_name(group):
    keys = guest_names(group) if group.places is None else (key_of(x.uuid) for x in group.places)
    return dict(zip(guest_names(group), keys, strict=True))


def off_guests(group):
    return {*map(keys_by_name(group).get, guests_off(group))}


def failed_guest_starts(group):
    keys = keys_by_name(group)
    return {(keys[x], one.node) for one in group.failed_starts for x in failed_guests(group, one)}


def _may_stop_guests(change):
    if isinstance(change, (MoveFailover, MoveGuests, SetDrained)):
        return change.cold
    return isinstance(change, SetFailoverMode) and change.mode in (Mode.STOPPED, Mode.REMOVED)


class GuestChecks:
    def __init__(self, failovers):
        self._failovers, self._world, self._storage = failovers, failovers.world, failovers.storage
        self._groups = ()
        self._changed_us = 0
        self._off = set()  # the guests that were shut down on purpose, as the cluster knows
        self._ever_off = set()
        self._switched_on = set()  # Their record may still say that they are off.
        self._deleted = set()

    def _fail(self, why):
        self._world.check.fail(f"(13) {why}")

    # --- the user's actions ---------------------------------------------------------------

    def on_shutdown(self, guest):
        self._ever_off.add(guest)
        self._switched_on.discard(guest)

    def on_switch_on(self, guest):
        self._off.discard(guest)
        self._switched_on.add(guest)

    def on_deletion(self, guest):
        self._deleted.add(guest)

    # --- safety ---------------------------------------------------------------------------

    def on_step(self, host, step, guest):
        if step == "unknown":  # The agent leaves a guest off if the record lacks its name.
            self._ever_off.add(guest)
        elif step == SHUTTING_DOWN and not self._has_asked_for_a_stop():
            self._fail(f"{host.name} shuts {guest} down for a move that is not cold")
        elif step == "started" and guest in self._off:
            self._fail(f"{host.name} starts {guest}, which is off")
        elif step == "started":
            for group in self._failovers.groups:
                is_shared = group.places is None and len(self._failovers.servers(group.key)) > 1
                if is_shared and guest in guest_names(group):
                    self._fail(f"{host.name} starts {guest} beside another holder")

    def on_order(self, host, order):
        """Guests are stopped only for their own host's trouble, or on request."""
        if order.action is Action.RUN or not (live := self.live_guests(host, order.group)):
            return
        for group in host.core.stable_state.cluster.failovers:
            view = places.as_seen_by(group, host.node)
            is_dismissed = view.ownership and view.ownership.stage is Stage.STOPPING
            is_planned = group.key == order.group and is_dismissed and view.cause in _PLANNED
            if is_planned and group.places is not None and not self._has_asked_for_a_stop():
                self._fail(f"the healthy {host.name} must stop {live}: {group}")

    def live_guests(self, host, key):
        guests = self._failovers.agents[host].guests
        return [*filter(guests.is_live, guests.pools[key].names)] if key in guests.pools else []

    def _has_asked_for_a_stop(self):
        return any(_may_stop_guests(x.change) for x in self._world.workload.commands.values())

    def on_record(self, groups):
        before, self._groups = {one.key: one for one in self._groups}, groups
        self._changed_us = self._world.now_us
        off = {guest for group in groups for guest in off_guests(group)}
        if wrong := off - self._ever_off:
            self._fail(f"{min(wrong)} is recorded as off, but was never shut down")
        listed = {key for group in groups for key in keys_by_name(group).values()}
        self._off = (self._off | off - self._switched_on) & listed
        for group in groups:
            old = before.get(group.key)
            if old and old.places is not None:
                kept = self._storage.areas[group.key].keys() - self._deleted
                if lost := kept & {*keys_by_name(old).values()} - listed:
                    self._fail(f"{min(lost)} has dropped out of the record: {group}")

    # --- progress -------------------------------------------------------------------------

    def unsettled_reasons(self):
        if self._world.now_us < self._changed_us + QUIET_US:
            return [f"(13) the record of the guests keeps changing: {self._groups}"]
        return [
            f"(13) {why}: {group}" for group in self._failovers.groups for why in self._flaws(group)
        ]

    def _flaws(self, group):
        keys, agents = keys_by_name(group), self._failovers.agents
        wanted = {*keys.values()} - off_guests(group)
        hosts = {x: host for host, agent in agents.items() for x in agent.guests.executing()}
        if wanted != hosts.keys() & {*keys.values()}:
            yield f"the guests do not run as recorded, but {sorted(hosts)} do"
        if group.move or group.next_owner:
            yield "a move does not end"
        notes = guest_notes(group).values()
        if any(x.substate or x.state is GuestState.UNSTARTED for x in notes):
            yield "a guest's trouble outlasts its start"
        if {(guest, host.name) for guest, host in hosts.items()} & failed_guest_starts(group):
            yield "a guest's failed start outlasts its success"
        yield from self._flaws_of_places(group, hosts)

    def _flaws_of_places(self, group, hosts):
        area = self._storage.areas.get(group.key)
        if group.places is None or area != {x: name for name, x in keys_by_name(group).items()}:
            yield f"the record lacks the guests of the area, {area}"
            return
        for place in group.places:
            guest, node = key_of(place.uuid), places.node_of(group, place)
            if places.has_wish(place) or place.is_moving or place.is_stranded:
                yield f"the move of {guest} does not end"
            if guest in hosts and hosts[guest].node != node:
                yield f"{guest} runs on {hosts[guest].name}, which is not its place"
            if place.is_anchored != (guest in self._storage.anchored):
                yield f"the record is wrong on whether {guest} is anchored"
        if any(not places.guests_on(group, node) for node in places.holder_nodes(group)[1:]):
            yield "a holder without guests remains"
        pools = (agent.guests.pools.get(group.key) for agent in self._failovers.agents.values())
        if not any(pool and pool.share.may_change for pool in pools):
            yield "no host may change the volumes"
