"""The timer after which a pipeline repeats its unanswered messages."""

from mdcluster.core.backoff import doubled
from mdcluster.core.writer.commit.pipeline import Pipeline
from mdcluster.core.writer.commit.shared import Part

REPLY_ALLOWANCE_MS = 5  # each outstanding reply delays a resend by this much


class Resends(Part):
    def set_timer(self, pipeline: Pipeline, *, restart: bool) -> None:
        t = self.env.timing
        pipeline.resend_ms = (
            t.retry_min_ms * 2 if restart else doubled(pipeline.resend_ms, t.retry_max_ms)
        )
        self.env.set_timer_in(
            ("commit", pipeline.key), max(pipeline.resend_ms, self.reply_backlog_ms())
        )

    def reply_backlog_ms(self) -> int:
        """Estimate how long the outstanding replies will take. Resending sooner only adds load."""
        busy = sum(1 for t in self.pipelines.values() if t.unapplied or t.entry is not None)
        answers = max(busy, len(self.shared.recommits)) * len(self.detector.up)
        return min(answers * REPLY_ALLOWANCE_MS, self.env.timing.apply_deadline_ms // 2)
