"""A hung disk stalls no transfer, commit, re-add or recovery of another array."""

import pytest

from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.writer import term
from tests.sim.hung_disks import HungDisk

HANGS = (HungDisk.check_hangs, HungDisk.recovery_hangs, HungDisk.commit_hangs)


def play(hang, seed, *, exclusive):
    with HungDisk(seed) as cluster:
        cluster.choose_victim(exclusive=exclusive)
        hang(cluster)
        cluster.check_bystanders()


@pytest.mark.parametrize("exclusive", [False, True])
@pytest.mark.parametrize("hang", HANGS)
def test_bystanders_go_on(hang, exclusive):
    play(hang, 1 + HANGS.index(hang), exclusive=exclusive)


BUGS = {
    "transfer_awaits_hung_write": (term, "TRANSFER_DRAIN_MS", 10_000_000),
    "unfinished_array_holds_up_all": (
        FailureDetector,
        "has_reported_on",
        lambda self, x, _: (
            x == self._env.me or (x in self.reports and not self.reports[x].unfinished)
        ),
    ),
}


@pytest.mark.parametrize("name", BUGS)
def test_planted_bug_is_caught(monkeypatch, name):
    monkeypatch.setattr(*BUGS[name])
    with pytest.raises(AssertionError, match=r"a hung disk of .* stalls"):
        play(HungDisk.check_hangs, 1, exclusive=True)
