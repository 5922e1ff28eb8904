"""A model of one host's guests: libvirt's copies of them, and the duties of the agent.

A migration takes three steps: the copy arrives paused, the source's QEMU ends, and the source
resumes the copy. If the target's last reply is lost, the source's QEMU goes on instead.

The model knows each guest by a key, which is its first name. The core sees only its present name
and its UUID. A host reads the guest area in each turn and now and then, and stores changes late.
"""

from collections import Counter, defaultdict
from dataclasses import dataclass, field, replace

from mdcluster.core.model.failover import Duty, GuestState, GuestStatus, GuestSubstate
from mdcluster.core.model.places import GuestFacts, Share

COPYING, ARRIVED, GONE, SHUTTING_DOWN = "copying", "arrived", "gone", "shutting down"
GUEST_MIB = 1024
READING_STEPS = 12


def uuid_of(guest):
    return f"uuid-{guest}"


def key_of(uuid):
    return uuid.removeprefix("uuid-")


class GuestStorage:
    """The guest areas and the volumes, which all hosts share."""

    def __init__(self):
        self.areas = {}  # by group: the name of each guest
        self.memory_mib = defaultdict(lambda: GUEST_MIB)
        self.anchored = set()


@dataclass
class Transfer:
    guest: str
    peer: str
    step: str = COPYING


@dataclass
class Pool:
    """One host's knowledge of a group's guests, and the duty that it has taken up."""

    names: dict[str, str] = field(default_factory=dict)  # of each guest, in the order of the start
    is_in_area: bool = False
    unstored: dict[str, str | None] = field(default_factory=dict)  # None is a deletion.
    turn: int | None = None
    unread_steps: int = 0
    duty: Duty = Duty.SHARE
    share: Share = field(default_factory=lambda: Share(""))  # It lists keys instead of UUIDs.
    peer: str = ""
    transfer: Transfer | None = None
    errors: dict[str, str] = field(default_factory=dict)  # of the guests that this send has left

    def may_start(self, guest):
        share = self.share
        is_unlisted = guest not in (*share.moving, *share.foreign)
        return guest in share.placed or (
            share.is_owner and is_unlisted and self.duty is not Duty.YIELD
        )


def _share_of(order):
    if share := order.share:
        lists = ("placed", "moving", "foreign")
        return replace(share, **{x: tuple(map(key_of, getattr(share, x))) for x in lists})
    return Share("", is_owner=True, may_change=True)


class GuestHost:
    def __init__(self, has_lease, storage):
        self.has_lease = has_lease  # Without it, every QEMU here is frozen.
        self.storage = storage
        self.memory_mib = 0
        self.pools = {}  # by group
        self.states = {}  # of the guests that are at home here
        self.arrivals = set()  # paused, and never resumed
        self.stale = set()  # the copies here whose guest has since executed elsewhere
        self.admitted = set()
        self.log = []  # each start and each step of a migration, with its guest
        self.refuses, self.loses_reply = set(), set()  # guests
        self.hangs = ("", "")  # a guest, and the step in which its migration stays
        self.has_ssh = True
        self.has_open_volume = False  # It belongs to no guest, so this host cannot yield.
        self.unstartable = set()
        self.crashes, self.restarting = Counter(), set()
        self.unresumed = ""  # the guest that has last left, if it could not be resumed

    # --- the reports ----------------------------------------------------------------------

    def statuses(self, group):
        names = self.pools[group].names.items()
        return tuple(self._status(*x) for x in names if x[0] in (*self.states, self.unresumed))

    def _status(self, guest, name):
        if guest not in self.states:
            return GuestStatus(name, GuestState.UNSTARTED, "", GuestSubstate.UNRESUMED)
        substate = GuestSubstate.RESTARTING if guest in self.restarting else None
        has_failed = self.states[guest] is GuestState.UNSTARTED and not substate
        detail = "QEMU has exited" if has_failed else ""
        return GuestStatus(name, self.states[guest], detail, substate, self.crashes[guest])

    def facts(self, group):
        pool, storage = self.pools[group], self.storage
        return tuple(
            GuestFacts(
                uuid_of(x),
                storage.memory_mib[x],
                x in storage.anchored and pool.may_start(x),
                self.is_live(x),
            )
            for x in pool.names
        )

    def is_live(self, guest):
        return self.states.get(guest) in (GuestState.RUNNING, GuestState.IO_ERROR)

    def executing(self):
        transfers = (pool.transfer for pool in self.pools.values())
        paused = {one.guest for one in transfers if one and one.step == ARRIVED}
        running = {guest for guest, state in self.states.items() if state is GuestState.RUNNING}
        return running - paused if self.has_lease() else set()

    # --- the user, and the guests themselves ----------------------------------------------

    def crash(self, guest):
        self.states[guest] = GuestState.UNSTARTED
        self.crashes[guest] += 1
        self.restarting.add(guest)

    def define(self, group, guest, name):
        pool = self.pools[group]
        pool.names[guest] = pool.unstored[guest] = name

    def undefine(self, group, guest):
        pool = self.pools[group]
        del pool.names[guest]
        pool.unstored[guest] = None
        self._forget([guest])

    # --- the agent ------------------------------------------------------------------------

    def open(self, order):
        """Start the group's part, or change it to the order's services."""
        pool = self.pools.setdefault(order.group, Pool())
        if order.group in self.storage.areas:
            self._read_area(order)
        else:
            self._forget(pool.names.keys() - {*order.services.guests})
            pool.names = {name: name for name in order.services.guests}

    def begin_stop(self, group):
        pool = self.pools[group]
        self.admitted -= pool.names.keys()
        pool.duty = Duty.SHARE

    def stop(self, group):
        self._forget(self.pools.pop(group).names)

    def _forget(self, guests):
        guests = set(guests)
        self.states = {guest: state for guest, state in self.states.items() if guest not in guests}
        self.arrivals -= guests
        self.admitted -= guests
        self.restarting -= guests
        self.unresumed = "" if self.unresumed in guests else self.unresumed
        for guest in guests:
            del self.crashes[guest]

    def _store(self, group):
        pool = self.pools[group]
        for guest, name in pool.unstored.items():
            if name:
                self.storage.areas[group][guest] = name
            else:
                self.storage.areas[group].pop(guest, None)
        pool.unstored = {}

    def _read_area(self, order):
        self._store(order.group)
        pool, area = self.pools[order.group], self.storage.areas[order.group]
        self._forget(pool.names.keys() - area.keys())
        ranks = {name: rank for rank, name in enumerate(order.services.guests)}
        pool.names = dict(sorted(area.items(), key=lambda x: (ranks.get(x[1], len(ranks)), x[1])))
        pool.is_in_area, pool.unread_steps = True, 0

    def work(self, order, peers):
        """Take one step. Once the order's duty is taken up or done, return its error or ''."""
        pool = self.pools[order.group]
        self._take_up(pool, order)
        self._start_guests(pool, order)
        if order.duty is not Duty.SEND:
            pool.errors = {}
        if transfer := pool.transfer:
            if (error := self._advance(transfer, pool, peers[transfer.peer])) is None:
                return None
            pool.transfer = None
            if error and transfer.guest in pool.share.moving:
                pool.errors[transfer.guest] = error
            else:
                return None
        if order.duty is Duty.SEND and self._send_next(pool, order):
            return None
        if order.duty is Duty.YIELD:
            return self._why_not_yielded(pool)
        return "; ".join(pool.errors.values())

    def _take_up(self, pool, order):
        storage, is_new = self.storage, pool.turn != order.turn
        if order.group not in storage.areas:
            if order.duty is Duty.ALONE and order.services.runs_guests:
                storage.areas[order.group] = dict(pool.names)
                self._read_area(order)
        elif is_new or pool.unread_steps >= READING_STEPS:
            self._read_area(order)
        else:
            self._store(order.group)
            pool.unread_steps += 1
        pool.turn, pool.duty, pool.share = order.turn, order.duty, _share_of(order)
        pool.peer = order.peer
        admitted = {*pool.share.moving} if order.duty is Duty.RECEIVE else set()
        self.admitted = self.admitted - pool.names.keys() | admitted & pool.names.keys()
        self.kill_arrivals(pool.names.keys() - admitted)
        known = (x for x in pool.share.foreign if x in (*self.states, self.unresumed))
        self._forget(x for x in known if not self.is_live(x))

    def _start_guests(self, pool, order):
        for guest, name in pool.names.items():
            state = self.states.get(guest)
            if state not in (None, GuestState.UNSTARTED) or not pool.may_start(guest):
                continue
            if pool.transfer and pool.transfer.guest == guest:
                continue
            is_off = name in order.off or name not in order.guests
            if state is None and name not in order.guests:
                self.log.append(("unknown", guest))
            if state is None and is_off:
                self.start(guest, is_off=True)
                continue
            self.restarting.discard(guest)
            self.states[guest] = GuestState.UNSTARTED
            if self.can_start(pool, guest):
                self.start(guest)

    def can_start(self, pool, guest):
        has_volumes = pool.share.is_owner and pool.duty is not Duty.YIELD
        is_able = has_volumes or guest not in self.storage.anchored
        return is_able and pool.may_start(guest) and guest not in self.unstartable

    def _send_next(self, pool, order):
        """Begin to send a further guest, and return whether there is one."""
        for guest in pool.names:
            if guest not in pool.share.moving or guest in pool.errors or not self.is_live(guest):
                continue
            if guest in self.storage.anchored and not pool.share.is_cold:
                pool.errors[guest] = f"{guest} has a snapshot"
                continue
            pool.transfer = Transfer(guest, order.peer)
            if pool.share.is_cold:
                pool.transfer.step = SHUTTING_DOWN
            self.log.append((pool.transfer.step, guest))
            return True
        return False

    def _why_not_yielded(self, pool):
        if self.has_open_volume:
            return "a volume is open"
        kept = (x for x in pool.names if pool.may_start(x) or self.is_live(x))
        return next((f"{x} has a snapshot" for x in kept if x in self.storage.anchored), "")

    def kill_arrivals(self, guests):
        self.arrivals -= guests

    def start(self, guest, *, is_off=False):
        self.states[guest] = GuestState.OFF if is_off else GuestState.RUNNING
        if guest in self.arrivals:  # libvirt has the domain active, so the guest merely continues.
            self.arrivals.remove(guest)
        else:
            self.stale.discard(guest)
        if not is_off:
            self.log.append(("started", guest))

    def _advance(self, transfer, pool, peer):
        guest = transfer.guest
        is_moving = guest in pool.share.moving
        is_wanted = is_moving and pool.duty is Duty.SEND
        if self.hangs == (guest, transfer.step) and (is_wanted or transfer.step != COPYING):
            return None
        if transfer.step == SHUTTING_DOWN:
            self._forget([guest])
            return ""
        is_reached = self.has_ssh and peer.has_ssh
        if transfer.step == GONE:
            if not (is_reached and is_moving and guest in peer.arrivals):
                self.unresumed = guest
                return f"{guest} could not be resumed"
            peer.resume(guest)
            self.log.append(("resumed", guest))
            return ""
        if not self.is_live(guest) or not (is_wanted or guest in peer.arrivals):
            return ""
        if transfer.step == COPYING:
            is_admitted = guest in peer.admitted - peer.arrivals and peer.has_lease()
            if guest in self.refuses or not (is_reached and is_admitted):
                return f"{guest} did not arrive"
            peer.arrivals.add(guest)
            peer.stale.discard(guest)
            transfer.step = ARRIVED
        elif guest in self.loses_reply or not is_reached:
            self.log.append(("reply lost", guest))
            return self.after_lost_reply(guest, peer)
        else:
            del self.states[guest], self.crashes[guest]
            self.unresumed, transfer.step = "", GONE
        self.log.append((transfer.step, guest))
        return None

    def after_lost_reply(self, guest, _peer):
        return f"the last reply for {guest} was lost"

    def resume(self, guest):
        self.arrivals.discard(guest)
        self.states[guest] = GuestState.RUNNING


def execute(hosts):
    """Let the guests run for a moment on `hosts`, which are by name. Return any violation."""
    places = {}
    for place, host in hosts.items():
        for guest in sorted(host.executing()):
            if places.setdefault(guest, place) != place:
                return f"the guest {guest} executes on both {places[guest]} and {place}"
            if guest in host.stale:
                return f"a stale copy of the guest {guest} executes on {place}"
    for guest, place in places.items():
        for other in hosts.keys() - {place}:
            hosts[other].stale.add(guest)
    return _volume_violation({name: host for name, host in hosts.items() if host.has_lease()})


def _volume_violation(hosts):
    """Only the owner has an anchored guest, and it changes LVM's metadata alone and in no move."""
    for place, host in hosts.items():
        for group, pool in host.pools.items():
            anchored = sorted(host.storage.anchored & pool.names.keys())
            if not pool.share.is_owner and (live := [*filter(host.is_live, anchored)]):
                return f"the anchored guest {live[0]} runs on {place}, which is not the owner"
            if pool.share.may_change and (why := _rival(group, host, hosts)):
                return f"{place} may change the volumes of {group}, {why}"
    return ""


def _rival(group, owner, hosts):
    """A move counts while both of its hosts are in it, since no guest can arrive otherwise."""
    pools = {name: host.pools[group] for name, host in hosts.items() if group in host.pools}
    for name, pool in pools.items():
        if pool.share.may_change and hosts[name] is not owner:
            return f"and so may {name}"
        is_sending = pool.duty is Duty.SEND or pool.transfer
        if is_sending and pool.peer in pools and pools[pool.peer].duty is Duty.RECEIVE:
            return f"while {name} sends guests to {pool.peer}"
    return ""
