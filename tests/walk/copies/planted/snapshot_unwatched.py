"""No node compares a snapshot's disk with its expected metadata."""

from mdcluster.runtime.effects.snapshot_watch import SnapshotWatch

SnapshotWatch._origin_of = lambda *_: None
