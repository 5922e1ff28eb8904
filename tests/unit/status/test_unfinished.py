"""The advice on an unfinished check or repair names the obstacle, and can be followed now."""

from dataclasses import replace

import pytest

from mdcluster.core.model.array import MemberState
from mdcluster.core.model.syncs import Scrub, ScrubPhase
from mdcluster.status import unfinished
from mdcluster.status.wait_ages import with_cures
from mdcluster.tools.render.advice import in_order_of_action
from tests.unit.requests import kit

DUE = replace(kit.mirror(), scrub=Scrub(True, 0, 1, 2, 1))
DEGRADED = DUE.with_member(replace(DUE.members[1], state=MemberState.FAULTY, role=-1))
ABANDONED = replace(DUE.scrub, phase=ScrubPhase.TRUSTED_LEFT)


@pytest.mark.parametrize(
    ("state", "reason", "options"),
    [
        (DEGRADED, "member 1 has failed", []),
        (replace(DUE, paused_since_s=1, readonly=True), "read-only", ["--readwrite", "--resume"]),
        (replace(DUE, active=False, running=()), "no node runs", ["--assemble"]),
        (replace(DUE, scrub=ABANDONED), "trusted member 1", ["--action=check"]),
        (replace(DEGRADED, scrub=ABANDONED), "trusted member 1", []),
    ],
)
def test_the_way_on_comes_before_cancelling(state, reason, options):
    (wait,) = map(with_cures, unfinished.waits(state))
    assert reason in wait.reason
    assert [x[1] for cure in wait.cures for x in cure.commands] == [*options, "--action=idle"]
    assert not in_order_of_action([wait], has_writer=False)[0].cures
