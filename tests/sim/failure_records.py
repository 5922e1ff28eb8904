"""Checks that a failed member no longer looks current on the disks when a node goes on without it.

The writer cannot record a failure while no node reaches a remaining member, and then commits it
without the record (`core/writer/write_paths.py`). A node that runs the array may apply such a
failure only if it has not reached those members, or has not answered the writer in time.
"""

from collections import defaultdict

from mdcluster.core.events import Received, SuperblocksWritten
from mdcluster.core.messages import ApplyEntry, Probe, ProbeReply
from mdcluster.core.model.array import ArrayState, MemberState
from tests.sim.excuses import Excuse


class FailureRecords:
    def __init__(self, world):
        self.world = world
        self._unable = defaultdict(set)  # by array: the nodes and members without a good probe
        self._excused = defaultdict(set)  # by array: the nodes that may go on without the record

    def sending(self, host, effect):
        message = effect.message
        if type(message) is Probe:
            nodes = (effect.to, *_silent_nodes(host))
            self._unable[message.array].update((node, message.device) for node in nodes)
        elif type(message) is ApplyEntry and isinstance(state := message.entry.state, ArrayState):
            probes, in_sync = self._unable.pop(state.uuid, ()), {m.device for m in state.in_sync}
            unable = {node for node, device in probes if device in in_sync}
            if self._unrecorded(state):
                self._excused[state.uuid] |= unable | _silent_nodes(host)
            else:
                self._excused.pop(state.uuid, None)

    def on_event(self, host, event):
        if type(event) is SuperblocksWritten and event.failed and not event.written:
            self._excused[event.array].add(host.node)
        elif type(event) is Received and type(reply := event.message) is ProbeReply:
            round_ = host.core.term and host.core.term.rounds.rounds.get(reply.op)
            if round_ and not reply.problem:
                self._unable[round_.array].discard((event.sender.node, round_.message.device))

    def applied(self, host, state):
        if not isinstance(state, ArrayState) or host.incarnation not in state.running:
            return
        for disk in self._unrecorded(state):
            what = f"(5) {host.name} goes on without {disk.device}, but no disk shows its failure"
            if host.node not in self._excused[state.uuid]:
                self.world.check.fail(what)
            self.world.check.excuses.grant(Excuse.UNRECORDED_FAILURE, (host, disk.device), what)

    def _unrecorded(self, state):
        """Return the disks of the failed members that no newer record shows as out of sync."""
        failed = (m for m in (*state.members, *state.removed) if m.state is MemberState.FAULTY)
        disks = filter(None, (self.world.disk_of(member.device) for member in failed))
        return [disk for disk in disks if self._looks_current(disk, state.uuid)]

    def _looks_current(self, disk, uuid):
        own = disk.superblock
        if own is None or own.key != uuid:
            return False
        # A former writer's late write can set a superblock back, but not another node's ring.
        records = (
            x for one in self.world.disks.values() for x in (one.superblock, *one.rings.values())
        )
        newer = (x for x in records if x and x.key == uuid and x.version >= own.version)
        return all(any(m.device == disk.device for m in x.state.in_sync) for x in newer)


def _silent_nodes(host):
    if not (host.core and host.core.term):
        return set()
    detector = host.core.term.detector
    return {
        x.node
        for x in detector.running_incarnations() - {host.incarnation}
        if detector.is_silent(x)
    }
