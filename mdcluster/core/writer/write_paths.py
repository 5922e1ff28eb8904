"""Transfer of the writer role to a node that can record a member's failure on disk.

Until a surviving member's superblock shows the failure, the failed member looks current, and would
be used if the cluster were rebuilt from the disks. So nodes get the commit only after that write,
and the role moves to a node that can reach a survivor. If no node can, the commit waits only until
the next request arrives, which may need to fail the blocked writes or stop the array. A node that
reaches a survivor but cannot be elected would acknowledge writes, so no request ends that wait.
"""

from collections.abc import Callable, Collection

from mdcluster.core.env import Env
from mdcluster.core.events import SuperblocksWritten
from mdcluster.core.model.array import ArrayState, MemberState
from mdcluster.core.model.ids import ArrayId, CommitVersion, DeviceId, Incarnation, NodeId
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.rules.copies import verdicts
from mdcluster.core.writer.commit.pipeline import Pipeline
from mdcluster.core.writer.commit.rounds import Round, Rounds


def has_unrecorded_failure(
    state: ArrayState, written: Collection[DeviceId], on_members: CommitVersion
) -> bool:
    failed = (m for m in (*state.members, *state.removed) if m.state is MemberState.FAULTY)
    recorded = any(member.device in written for member in state.in_sync)
    return not recorded and any(member.version_at_failure >= on_members for member in failed)


def must_await_member_path(pipeline: Pipeline, state: ArrayState, ev: SuperblocksWritten) -> bool:
    """Return whether a commit that fails a member must wait until another member is reachable."""
    away = {device for device, verdict in ev.failed if isinstance(verdict, verdicts.Unreachable)}
    may_return = any(member.device in away for member in state.in_sync)
    is_new = ev.version in pipeline.failure_versions.values()
    return (
        is_new and may_return and bool(state.running) and not any(x.origin for x in pipeline.queue)
    )


class WritePathFinder:
    def __init__(self, env: Env, rounds: Rounds, transfer_writer: Callable[[NodeId], None]) -> None:
        self._env = env
        self._rounds = rounds
        self._transfer_writer = transfer_writer
        self._arrays_being_probed: set[ArrayId] = set()
        self._failed_searches: dict[ArrayId, CommitVersion] = {}

    def find_better_writer(
        self,
        state: ArrayState,
        version: CommitVersion,
        others: set[Incarnation],
        retry: Callable[[], None],
        is_electable: Callable[[NodeId], bool] = lambda _: True,
    ) -> bool:
        """Seek a node that can write superblocks. Return whether the commit has to wait."""
        array, me = state.uuid, self._env.me
        if not others or self._failed_searches.pop(array, None) == version:
            return False

        def probed(round_: Round, _why: Refusal | None) -> None:
            self._arrays_being_probed.discard(array)
            able = sorted(x for x, reply in round_.replies.items() if not reply.problem)
            if able and me not in able:
                # Without a successor, the commit's timer repeats the write and this search.
                if successor := next((x.node for x in able if is_electable(x.node)), None):
                    self._transfer_writer(successor)
            else:
                self._failed_searches[array] = version
                retry()

        if array not in self._arrays_being_probed:
            self._arrays_being_probed.add(array)
            self._rounds.probe(array, state.in_sync[0].device, others | {me}, probed)
        return True
