"""Transfer of the writer role to a node that can record a member's failure on disk.

Until a surviving member's superblock shows the failure, the failed member looks current, and would
be used if the cluster were rebuilt from the disks. So nodes get the commit only after that write,
and the role moves to a node that can reach a survivor. If no node can, the commit waits only until
the next request arrives, which may need to fail the blocked writes or stop the array.
"""

from collections.abc import Callable, Collection

from mdcluster.core.env import Env
from mdcluster.core.events import SuperblocksWritten
from mdcluster.core.leader.tracks import Track
from mdcluster.core.model import ArrayId, ArrayState, DeviceId, Life, MemberState, NodeId, Stamp
from mdcluster.core.reasons import Code, reason_of
from mdcluster.core.rounds import Round, Rounds


def is_unrecorded(state: ArrayState, written: Collection[DeviceId], projected: Stamp) -> bool:
    """Return whether a member's failure is missing from the superblocks of all in-sync members."""
    failed = (m for m in (*state.members, *state.removed) if m.state is MemberState.FAULTY)
    recorded = any(member.device in written for member in state.in_sync)
    return not recorded and any(member.left_at >= projected for member in failed)


def awaits_path(track: Track, state: ArrayState, ev: SuperblocksWritten) -> bool:
    """Return whether an unrecorded failure should wait for a survivor to become reachable."""
    away = {device for device, why in ev.failed if reason_of(why).code == Code.UNAVAILABLE}
    may_return = any(member.device in away for member in state.in_sync)
    is_new = ev.stamp in track.failed_at.values()
    return is_new and may_return and bool(state.running) and not any(x.origin for x in track.queue)


class WritePaths:
    def __init__(self, env: Env, rounds: Rounds, transfer: Callable[[NodeId], None]) -> None:
        self._env = env
        self._rounds = rounds
        self._transfer = transfer
        self._probing: set[ArrayId] = set()
        self._no_better: dict[ArrayId, Stamp] = {}  # commits whose probe found no better writer

    def end_term(self) -> None:
        self._probing, self._no_better = set(), {}

    def seek(
        self, state: ArrayState, stamp: Stamp, others: set[Life], retry: Callable[[], None]
    ) -> bool:
        """Probe for a better writer among `others`. Return whether the commit has to wait."""
        array, me = state.uuid, self._env.me
        if not others or self._no_better.pop(array, None) == stamp:
            return False

        def probed(round_: Round, _why: str) -> None:
            self._probing.discard(array)
            able = sorted(life for life, reply in round_.replies.items() if not reply.problem)
            if able and me not in able:
                self._transfer(able[0].node)
            else:
                self._no_better[array] = stamp
                retry()

        if array not in self._probing:
            self._probing.add(array)
            self._rounds.probe(array, state.in_sync[0].device, others | {me}, probed)
        return True
