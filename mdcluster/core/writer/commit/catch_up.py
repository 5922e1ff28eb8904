"""Finding the nodes that lack a commit, by the hash in their heartbeats, and sending it again."""

from mdcluster.core.local.replica import digest
from mdcluster.core.model.ids import (
    ARRAYS_PER_MESSAGE_MAX,
    ZERO_VERSION,
    CommitVersion,
    NodeId,
)
from mdcluster.core.writer.commit.pipeline import CommitStage
from mdcluster.core.writer.commit.resends import REPLY_ALLOWANCE_MS, Resends
from mdcluster.core.writer.commit.shared import Part, Shared
from mdcluster.core.writer.commit.unblocking import Unblocking

_FEW_ARRAYS_MAX = 8
_BUSY_PAUSE_MS = 3000


class CatchUp(Part):
    def __init__(self, shared: Shared, resends: Resends, unblocking: Unblocking) -> None:
        super().__init__(shared)
        self._resends = resends
        self._unblocking = unblocking
        self._next_catch_up_ms: dict[NodeId, int] = {}
        self._last_digests: dict[NodeId, int] = {}
        self._unblocked_versions: dict[str, CommitVersion] = {}  # the input of the cached digest
        # This holds `_unblocked_versions` as of each node's last up-to-date heartbeat.
        self._unblocked_by_node: dict[NodeId, dict[str, CommitVersion]] = {}

    def expected_digest(self) -> int:
        """Return the hash of commit versions that an up-to-date node sends with its heartbeats."""
        if self.shared.cached_digest is None:
            applied = {k: t.committed.version for k, t in self.pipelines.items() if t.committed}
            self._unblocked_versions = {
                k: t.unblocked_version
                for k, t in self.pipelines.items()
                if t.unblocked_version.term
            }
            self.shared.cached_digest = digest(applied, self._unblocked_versions)
        return self.shared.cached_digest

    def has_caught_up(self, reported: int) -> bool:
        """Return whether a node's state hash is current and no change is about to be committed."""
        if not self.election.ready or reported != self.expected_digest():
            return False
        return all(
            t.stage in (CommitStage.IDLE, CommitStage.WRITING_SUPERBLOCKS)
            for t in self.pipelines.values()
        )

    def on_digest(self, node: NodeId, reported: int) -> None:
        if reported != self.expected_digest():
            if not self._is_keeping_up(node, reported):
                self.catch_up(node)
            return
        self._last_digests.pop(node, None)
        if len(self.pipelines) > ARRAYS_PER_MESSAGE_MAX:
            self._unblocked_by_node[node] = self._unblocked_versions

    def _is_keeping_up(self, node: NodeId, reported: int) -> bool:
        """Return whether resending can wait. While many arrays have commits, every heartbeat is
        outdated on arrival. A node whose hash stands still, however, is missing something."""
        before, self._last_digests[node] = self._last_digests.get(node), reported
        is_recent = self.env.now_ms < self._next_catch_up_ms.get(node, 0) + _BUSY_PAUSE_MS
        is_large = len(self.pipelines) > _FEW_ARRAYS_MAX
        return is_large and is_recent and before not in (None, reported)

    def catch_up(self, node: NodeId) -> None:
        """Resend the commits and `UnblockWrites` that a node may lack, at a limited rate."""
        due_ms = self._next_catch_up_ms.get(node, 0)
        if not self.election.ready or self.env.now_ms < due_ms:
            return
        pause_ms = max(2 * self.env.timing.heartbeat_ms, self._resends.reply_backlog_ms())
        pause_ms += REPLY_ALLOWANCE_MS * max(len(self.pipelines) - ARRAYS_PER_MESSAGE_MAX, 0)
        # With many arrays, a heartbeat is often outdated on arrival. So the first mismatch resends
        # only the `UnblockWrites` since the node was last up to date. A second one resends all.
        confirmed = self._unblocked_by_node.pop(node, {})
        self._next_catch_up_ms[node] = self.env.now_ms + pause_ms
        incarnation = self.detector.incarnations.get(node)
        for pipeline in self.pipelines.values():
            if pipeline.committed is None or not pipeline.is_sent_to_all:
                continue
            if (
                incarnation is None
                or pipeline.applied_by.get(incarnation, ZERO_VERSION) < pipeline.committed.version
            ):
                self._unblocking.send_apply(pipeline, node)
            if (
                pipeline.unblocked_version
                == pipeline.committed.version
                != confirmed.get(pipeline.key)
            ):
                self._unblocking.send_unblock(pipeline, node)
