"""A model of one host's guests: libvirt's copies of them, and the duties of the agent.

A migration takes three steps: the copy arrives paused, the source's QEMU ends, and the source
resumes the copy. If the target's last reply is lost, the source's QEMU goes on instead.
"""

from collections import Counter
from dataclasses import dataclass

from mdcluster.core.model.failover import Duty, GuestState, GuestStatus, GuestSubstate

COPYING, ARRIVED, GONE = "copying", "arrived", "gone"


@dataclass
class Transfer:
    guest: str
    peer: str
    step: str = COPYING


class GuestHost:
    def __init__(self, has_lease):
        self.has_lease = has_lease  # Without it, every QEMU here is frozen.
        self.states = {}  # of the guests that run here, or have ended here
        self.arrivals = set()  # paused, and never resumed
        self.stale = set()  # the copies here whose guest has since executed elsewhere
        self.admitted = set()
        self.transfers = {}  # by group
        self.log = []  # each start and each step of a migration, with its guest
        self.refuses, self.loses_reply = set(), set()  # guests
        self.hangs = ("", "")  # a guest, and the step in which its migration stays
        self.has_ssh = True
        self.unstartable = set()
        self.crashes, self.restarting = Counter(), set()
        self.unresumed = ""  # the guest that has last left, if it could not be resumed

    def statuses(self, names):
        return tuple(self._status(x) for x in names if x in self.states or x == self.unresumed)

    def _status(self, name):
        if name not in self.states:
            return GuestStatus(name, GuestState.UNSTARTED, "", GuestSubstate.UNRESUMED)
        substate = GuestSubstate.RESTARTING if name in self.restarting else None
        has_failed = self.states[name] is GuestState.UNSTARTED and not substate
        detail = "QEMU has exited" if has_failed else ""
        return GuestStatus(name, self.states[name], detail, substate, self.crashes[name])

    def crash(self, name):
        self.states[name] = GuestState.UNSTARTED
        self.crashes[name] += 1
        self.restarting.add(name)

    def executing(self):
        paused = {one.guest for one in self.transfers.values() if one.step == ARRIVED}
        running = {name for name, state in self.states.items() if state is GuestState.RUNNING}
        return running - paused if self.has_lease() else set()

    def stop(self, names):
        names = set(names)
        self.states = {name: state for name, state in self.states.items() if name not in names}
        self.transfers = {key: x for key, x in self.transfers.items() if x.guest not in names}
        self.arrivals -= names
        self.admitted -= names
        self.restarting -= names
        self.unresumed = "" if self.unresumed in names else self.unresumed
        for name in names:
            del self.crashes[name]

    def work(self, order, peers, *, is_new):
        """Take one step. Once the order's duty is taken up or done, return its error or ''."""
        names = order.services.guests
        if transfer := self.transfers.get(order.group):
            if (error := self._advance(transfer, order.duty, peers[transfer.peer])) is None:
                return None
            del self.transfers[order.group]
            if error:
                return error if order.duty is not Duty.ALONE else None
        if order.duty is Duty.RECEIVE:
            self.admitted |= {*names}
            return ""
        self.admitted -= {*names}
        self.kill_arrivals(names)
        running = [name for name in names if self.states.get(name) is GuestState.RUNNING]
        if order.duty is Duty.SEND and is_new and running:
            self.transfers[order.group] = Transfer(running[0], order.peer)
            self.log.append((COPYING, running[0]))
            return None
        for name in names if order.duty is Duty.ALONE else ():
            if name not in self.states and name in order.off:
                self.start(name, is_off=True)
            elif self.states.get(name, GuestState.UNSTARTED) is GuestState.UNSTARTED:
                self.restarting.discard(name)
                self.states[name] = GuestState.UNSTARTED
                if name not in self.unstartable:
                    self.start(name)
        return ""

    def kill_arrivals(self, names):
        self.arrivals -= {*names}

    def start(self, name, *, is_off=False):
        self.states[name] = GuestState.OFF if is_off else GuestState.RUNNING
        if name in self.arrivals:  # libvirt has the domain active, so the guest merely continues.
            self.arrivals.remove(name)
        else:
            self.stale.discard(name)
        if not is_off:
            self.log.append(("started", name))

    def _advance(self, transfer, duty, peer):
        name, is_wanted = transfer.guest, duty is Duty.SEND
        if self.hangs == (name, transfer.step) and (is_wanted or transfer.step != COPYING):
            return None
        is_reached = self.has_ssh and peer.has_ssh
        if transfer.step == GONE:
            if not (is_reached and duty is not Duty.ALONE and name in peer.arrivals):
                self.unresumed = name
                return f"{name} could not be resumed"
            peer.resume(name)
            self.log.append(("resumed", name))
            return ""
        if self.states[name] is not GuestState.RUNNING or not (is_wanted or name in peer.arrivals):
            return ""
        if transfer.step == COPYING:
            is_admitted = name in peer.admitted - peer.arrivals and peer.has_lease()
            if name in self.refuses or not (is_reached and is_admitted):
                return f"{name} did not arrive"
            peer.arrivals.add(name)
            peer.stale.discard(name)
            transfer.step = ARRIVED
        elif name in self.loses_reply or not is_reached:
            self.log.append(("reply lost", name))
            return self.after_lost_reply(name, peer)
        else:
            del self.states[name], self.crashes[name]
            self.unresumed, transfer.step = "", GONE
        self.log.append((transfer.step, name))
        return None

    def after_lost_reply(self, name, _peer):
        return f"the last reply for {name} was lost"

    def resume(self, name):
        self.arrivals.discard(name)
        self.states[name] = GuestState.RUNNING


def execute(hosts):
    """Let the guests run for a moment on `hosts`, which are by name. Return any violation."""
    places = {}
    for place, host in hosts.items():
        for name in sorted(host.executing()):
            if places.setdefault(name, place) != place:
                return f"the guest {name} executes on both {places[name]} and {place}"
            if name in host.stale:
                return f"a stale copy of the guest {name} executes on {place}"
    for name, place in places.items():
        for other in hosts.keys() - {place}:
            hosts[other].stale.add(name)
    return ""
