"""The forecast against the real loss of an owner, as fixed steps of the copy walk."""

import pytest

from tests.walk import hidden_defects
from tests.walk.copies.rules import failover
from tests.walk.failover import Episode

pytestmark = [pytest.mark.cluster, pytest.mark.soak]


@pytest.mark.parametrize("mirror", [True], indirect=True)
@pytest.mark.parametrize(
    ("defect", "count", "verdict"),
    [
        (hidden_defects.lost_paths, 1, "move"),
        (hidden_defects.lost_paths, 2, "stop"),
        (hidden_defects.no_start_program, 1, "move"),
        (hidden_defects.no_start_program, 2, "stop"),
        (hidden_defects.mapped_snapshot, 1, "stop"),
    ],
)
def test_the_owners_loss_ends_as_forecast(mirror, monkeypatch, defect, count, verdict):
    def obstacles(_episode, standbys):
        return [], dict.fromkeys(standbys[:count], defect)

    monkeypatch.setattr("tests.walk.failover.FORECAST_SHARE", 1)
    monkeypatch.setattr("tests.walk.failover.STEPS", ())
    monkeypatch.setattr(Episode, "_draw_obstacles", obstacles)
    assert failover.fail_over(mirror)
    assert mirror.rig.report.counts[f"forecasts of a {verdict}, right"] == 1
