"""A host that has booted or been undrained lowers health until its checks have passed."""

from types import SimpleNamespace

from mdcluster.control.arrays import WaitInfo
from mdcluster.core.model.ids import Incarnation
from mdcluster.handlers.forecast.probation import Probation
from mdcluster.status.forecast.risks import Risks

FIRST_BOOT, SECOND_BOOT = Incarnation("b", "1"), Incarnation("b", "2")
DEFECT = WaitInfo("cluster", "b cannot read a member", 0, "forecast", ("b",))


def reasons(probation, boot, *defects, has_facts=True, drained=(), failovers=("r",)):
    cluster = SimpleNamespace(drained=drained, failovers=failovers)
    assessed = SimpleNamespace(cluster=cluster, alive={"b"}, facts={"b": None} if has_facts else {})
    serving, found = {} if drained else {"b": boot}, Risks((), False, defects, ())
    return [wait.reason for wait in probation.problems(serving, assessed, found, ())]


def test_each_boot_must_pass_once():
    probation = Probation()
    for boot in (FIRST_BOOT, SECOND_BOOT):
        assert "first checks of b" in reasons(probation, boot, has_facts=False)[0]
        assert reasons(probation, boot, DEFECT) == [DEFECT.reason]
        assert reasons(probation, boot) == []
        assert reasons(probation, boot, DEFECT) == []  # A later defect gets the usual grace.


def test_an_undrained_host_must_pass_again():
    probation = Probation()
    assert reasons(probation, FIRST_BOOT) == reasons(probation, FIRST_BOOT, drained=("b",)) == []
    assert reasons(probation, FIRST_BOOT, DEFECT) == [DEFECT.reason]


def test_a_restart_of_only_the_daemon_is_waived():
    probation = Probation()
    probation.waive("b", FIRST_BOOT)
    assert reasons(probation, FIRST_BOOT, has_facts=False) == []
    assert reasons(probation, SECOND_BOOT, has_facts=False)


def test_a_cluster_without_failovers_waits_for_no_checks():
    assert reasons(Probation(), FIRST_BOOT, has_facts=False, failovers=()) == []
