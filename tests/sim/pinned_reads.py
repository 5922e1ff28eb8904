"""The check of invariant 7 for pinned reads: a write that was read does not vanish.

The order of the members is derived here from the committed trust and votes. md's model gets its
order from the product, so an order that changes without such a reason is a violation.
"""

from typing import NamedTuple

from mdcluster.core.model.array import ArrayState, MemberState
from mdcluster.core.model.ids import ZERO_VERSION, DeviceId
from tests.sim.excuses import Excuse


class Read(NamedTuple):
    value: int
    source: DeviceId
    state: ArrayState  # the one that the reader had applied


def standings(state):
    """Return how far a trust or a vote sets back each member in sync, or {} if none counts."""
    scrub, trust = state.scrub, state.lasting_trust
    if trust:
        number = trust.number
    else:
        number = scrub.trusted_number if scrub and scrub.trusts(scrub.trusted_number) else None
    named = state.sync and state.sync.trusted
    trusted = {m.role for m in state.members if m.number == number or m.device == named}
    votes = [one.groups for one in state.mismatches]
    outvoted = {n for groups in votes for one in groups if len(one) < len(groups[0]) for n in one}
    if not trusted and not (outvoted and (state.level == 1 or () in votes)):
        return {}
    return {m.device: (m.role not in trusted, m.number in outvoted) for m in state.in_sync}


def _has_overtaken(read, earlier):
    """Whether a trust or a vote has put the source of `read` ahead of that of `earlier`."""

    def lead(state):
        found = standings(state)
        new, old = found.get(read.source), found.get(earlier.source)
        return 0 if None in (new, old) else (new < old) - (new > old)

    return lead(read.state) > lead(earlier.state)


class PinnedReads:
    def __init__(self, world):
        self._world = world
        self.latest = {}  # by array and block: the last `Read` of a host that did not lag
        self.lagging = {}  # by array and block: the value and the `MdMember` of any other's

    def committed(self, state):
        """Forget reads from members that are now recovering, since a recovery overwrites them."""
        if isinstance(state, ArrayState):
            back = {m.device for m in state.members if m.state is MemberState.RECOVERING}
            for where, read in list(self.latest.items()) if back else ():
                if where[0] == state.uuid and read.source in back:
                    del self.latest[where]

    def check(self, array, block, value, leg):
        if not array.pinned or leg is not array.in_sync_with_copy(block)[0]:
            return
        if self._failed_here_alone(array, leg, block):
            return
        check, where = self._world.check, (array.uuid, block)
        read = Read(value, leg.device, array.state)
        earlier = self.latest.get(where, read)
        lags = self._failed_elsewhere(array, leg) or self._has_missed_new_order(array)
        if 0 < value < earlier.value:
            what = f"(7) {array.host.name} reads {value} after {earlier.value} from block {block}"
            if not (excuse := self._excuse(array, block, read, earlier, lags=lags)):
                check.fail(what)
            check.excuses.grant(excuse, (where, earlier.value), what)
        if not lags:
            self.latest[where] = read
            return
        seen, same = self.lagging.get(where, (0, leg))
        if 0 < value < seen and same is leg:
            check.fail(f"(7) {array.host.name} rereads {value} after {seen} in block {block}")
        self.lagging[where] = (value, leg)

    def _excuse(self, array, block, read, earlier, *, lags):
        if read.source == earlier.source:
            return None
        if lags:
            return Excuse.LAGGING_READER
        if earlier.source not in array.readable():
            return Excuse.FIRST_MEMBER_FAILED
        if _has_overtaken(read, earlier):
            return Excuse.NEW_READ_ORDER
        if self._world.check.lost_bits.may_change(array.uuid, block):
            return Excuse.RECOVERED_MEMBER
        return None

    def _failed_here_alone(self, array, leg, block):
        """Whether this host reads `leg` only because of a failure that is not yet committed.

        If the host dies now, no other host will have seen its unfinished writes on `leg`.
        """
        roles = array.layout.roles[block]
        earlier = roles[: roles.index(leg.role)]
        failed = {x.device for x in array.members if x.faulty and x.role in earlier}
        entry = self._world.check.committed_newest.get(array.uuid)
        return bool(failed and entry) and any(m.device in failed for m in entry.state.in_sync)

    def _missed_state(self, reader):
        """Return the newest state that another host has applied, unless `reader` has it too."""
        check = self._world.check
        entry = check.applied_newest.get(reader.uuid)
        own = check.applied_by_incarnation.get((reader.host.incarnation, reader.uuid), ZERO_VERSION)
        return entry.state if entry is not None and own < entry.version else None

    def _has_missed_new_order(self, reader):
        missed = self._missed_state(reader)
        return missed is not None and standings(missed) != standings(reader.state)

    def _failed_elsewhere(self, reader, leg):
        """Whether another host has already stopped using this member, which `reader` still uses."""
        # A host that applied the failure may have died since, or started without the member.
        missed = self._missed_state(reader)
        if missed is not None and all(m.device != leg.device for m in missed.writable):
            return True
        arrays = (x for host in self._world.hosts if host.md_up for x in host.md.arrays.values())
        return any(one.faulty and one.disk is leg.disk for x in arrays for one in x.members)
