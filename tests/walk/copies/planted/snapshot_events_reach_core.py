"""The core gets the errors of a snapshot, as if that were an array."""

from mdcluster.runtime.effects.snapshot_watch import SnapshotWatch

SnapshotWatch.feed = lambda self, event: self._feed_core(event)
