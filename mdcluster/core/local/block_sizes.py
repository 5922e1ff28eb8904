"""Recording the logical block size that md gives an array on this node.

md takes the largest size among the members that it sees at the start. Once that is committed, every
node starts the array with it, whichever members are left.
"""

from mdcluster.core.local.proposer import Proposer
from mdcluster.core.model.changes import RaiseBlockSize
from mdcluster.core.model.features import required_level
from mdcluster.core.model.ids import ArrayId, Incarnation
from mdcluster.core.quorum.stable_state import StableState


class BlockSizes:
    def __init__(self, me: Incarnation, stable_state: StableState, proposer: Proposer) -> None:
        self._me, self._stable_state, self._proposer = me, stable_state, proposer
        self._changes_to_propose: dict[ArrayId, RaiseBlockSize] = {}

    def on_applied(self, key: str, block_bytes: int) -> None:
        """Propose `block_bytes` (0 for a stopped array) if it exceeds the committed block size."""
        self._changes_to_propose.pop(ArrayId(key), None)
        state = self._stable_state.array(key)
        if state is not None and self._me in state.running and block_bytes > state.block_bytes:
            self._changes_to_propose[state.uuid] = RaiseBlockSize(state.uuid, block_bytes)
        self.propose()

    def propose(self) -> None:
        for change in list(self._changes_to_propose.values()):
            if required_level(change) <= self._stable_state.cluster.usable_level:
                del self._changes_to_propose[change.array]
                # If the writer refuses, `on_applied` proposes again after the array's next commit.
                self._proposer.propose_internal(change, lambda *_: None)
