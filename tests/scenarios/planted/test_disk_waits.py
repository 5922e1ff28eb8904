"""Planted bugs in the rules that keep a disk's fault, or a late apply, from costing a host."""

from dataclasses import replace

import pytest

from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.local.disk_waits import DiskWaits
from mdcluster.core.local.replica import Replica
from mdcluster.core.model.changes import AddMember
from mdcluster.core.rules import policy
from mdcluster.core.writer.commit.apply_progress import ApplyProgress
from mdcluster.core.writer.commit.unblocking import Unblocking
from tests.scenarios.planted.check import assert_caught


def _ignores_older_nodes(self, pipeline, node, harmless, real=ApplyProgress.progress_of_others):
    applied_by = {x: at for x, at in pipeline.applied_by.items() if x.node != node}
    return real(self, replace(pipeline, applied_by=applied_by), node, harmless)


def _forgets_the_error(self, ev, real=DiskWaits.on_probed):
    real(self, ev)
    self._new_error_ms = 0


BUGS = {
    "every slow apply is probed": (
        DiskWaits,
        "_is_probe_due",
        lambda *_: True,
        "many-arrays-slow-applies",
    ),
    "an error has no other array probed": (
        DiskWaits,
        "on_probed",
        _forgets_the_error,
        "many-arrays-slow-applies",
    ),
    "a node that has applied less counts as applying": (
        ApplyProgress,
        "progress_of_others",
        _ignores_older_nodes,
        "hasten-awaits-older-node",
    ),
    "nobody proposes the failure": (
        DiskWaits,
        "_propose_failure",
        lambda *_: None,
        "apply-disk-lost",
    ),
    "a wait for the last copy is late": (
        DiskWaits,
        "_report",
        lambda *_: None,
        "apply-last-copy-waits",
    ),
    "the failure of a superseded commit is reported": (
        Replica,
        "is_superseded",
        lambda *_: False,
        "apply-superseded-fails",
    ),
    "a node without storage stays listed": (
        DiskWaits,
        "_holds_up_others",
        lambda *_: False,
        "join-without-storage",
    ),
    "the writer fences its quorum": (
        FailureDetector,
        "can_spare",
        lambda *_: True,
        "apply-late-majority",
    ),
    "a failed fence withholds the lease for ever": (
        FailureDetector,
        "_has_fence_of_live_node_failed",
        lambda *_: False,
        "apply-fence-fails",
    ),
    "a fence's own errors cancel it": (
        FailureDetector,
        "is_being_cut_off",
        lambda *_: False,
        "apply-fence-cuts-storage",
    ),
    "a new member overtakes a failure": (
        policy,
        "POLICIES",
        policy.POLICIES | {AddMember: policy.Policy.NONE},
        "add-awaits-unblock",
    ),
    "an earlier commit stays blocked": (
        Unblocking,
        "_unblock_earlier_commit",
        lambda *_: None,
        "add-awaits-unblock",
    ),
}


@pytest.mark.parametrize("name", BUGS)
def test_planted_bug_is_caught(monkeypatch, name):
    assert_caught(monkeypatch, BUGS[name])
