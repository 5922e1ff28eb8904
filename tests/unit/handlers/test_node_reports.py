"""What a node reports of itself and of others after restarts, transfers and replacements."""

from dataclasses import replace

import pytest

from mdcluster.control.arrays import Health
from mdcluster.control.verbs import ArrayArgs, NoArgs, NodeArgs, Verb
from mdcluster.core.model.cures import mdcadm
from mdcluster.core.model.waits import WaitCause
from mdcluster.status import views
from mdcluster.status.health import HealthAssessment
from mdcluster.tools.render.cluster import shown_nodes, why_text
from mdcluster.tools.render.detail import detail_text
from tests.unit.handlers.scenario_kit import PendingRequest

MIRROR = "cluster a b c; array r0 d1 d2 clean; advance 5000; "
POWER_CUT = f"{MIRROR}kill c; kill a; kill b; "


async def ask(cluster, node, verb, args=None):
    request = PendingRequest(cluster, node, verb, args or NoArgs())
    await request.advance(3000)
    request.task.result()  # This raises if the request has failed or is still waiting.
    return request.replies[-1].data


@pytest.mark.parametrize("started", ["a", "a b"], ids=["without a writer", "as the writer"])
async def test_a_restarted_node_does_not_advise_fencing_itself(scenario, started):
    cluster = scenario(f"{POWER_CUT}start {started}; advance 4000")
    detail = await ask(cluster, "a", Verb.DETAIL, ArrayArgs("r0"))
    why, status = await ask(cluster, "a", Verb.WHY), await ask(cluster, "a", Verb.STATUS)
    assert "a has restarted, and its earlier incarnation is not fenced" in detail_text(detail)
    for text in (detail_text(detail), why_text(why), repr(status)):
        assert "--fence-ack a" not in text and "a does not answer" not in text
    cures = {cure for wait in (*detail.problems, *status.waiting) for cure in wait.cures}
    assert mdcadm("--fence-ack", "c", risky=True) in cures
    assert mdcadm("--fence-ack", "a", risky=True) not in cures


def test_only_other_nodes_pass_on_the_writers_advice_to_fence_a_node(scenario):
    cluster = scenario(f"{POWER_CUT}start a b; advance 4000; expect writer a")
    shared = {"a": views.named_waits(cluster.hosts["a"].core.view())}
    view = cluster.hosts["b"].core.view()
    problems = HealthAssessment(view, (), shared).rate_array(*views.array_states(view)).problems
    fencing = {wait.by: wait for wait in problems if wait.cause == WaitCause.FENCING}
    assert fencing["a",].ends.endswith("on a node other than a: mdcadm --fence-ack a")
    assert not fencing["b",].cures and "--fence-ack" not in fencing["b",].ends


async def test_a_former_writer_keeps_writing_until_it_has_a_lease(scenario):
    cluster = scenario(f"{MIRROR}propose a p1 hand-over b; until done p1")
    status = await ask(cluster, "a", Verb.STATUS)
    assert (status.health, status.io_lease_ms_left) == (Health.DEGRADED, 0)
    assert [(wait.subject, wait.reason) for wait in status.problems] == [
        ("c", "the node is connected, but has not answered the writer"),
    ]
    cluster.do_advance(str(cluster.world.timing.heartbeat_ms + 10))
    assert (await ask(cluster, "a", Verb.STATUS)).health is Health.HEALTHY


@pytest.mark.parametrize("node", "abc")
async def test_a_node_is_healthy_when_its_transfer_returns(scenario, node):
    cluster = scenario(f"{MIRROR}expect writer a")
    await ask(cluster, node, Verb.TRANSFER, NodeArgs("p1", "b"))
    status = await ask(cluster, node, Verb.STATUS)
    assert (status.writer, status.health) == ("b", Health.HEALTHY)


@pytest.mark.parametrize("node", ["a", "c2"])
async def test_a_replaced_node_awaits_admission_and_is_not_called_silent(scenario, node):
    cluster = scenario("cluster a b c; kill c; lose-state c c2; start c2; advance 1000")
    status = await ask(cluster, node, Verb.STATUS)
    assert status.health is Health.DEGRADED
    assert WaitCause.VOTE in {wait.cause for wait in status.problems}
    silences = [wait.reason for wait in status.problems if wait.cause == WaitCause.ANSWER]
    assert silences == ["the node is connected, but with a new identity"] * (node == "a")
    if node == "a":
        assert (status.nodes[2].state, shown_nodes(status)[2].state) == ("stopped", "new")


@pytest.mark.parametrize(
    ("before", "after", "is_automatic"),
    [
        ("auto-re-add 1000; ", "", True),
        ("", "", False),
        ("auto-re-add 1000; ", "; propose a p1 fail r0 d2; until done p1; advance 50", False),
        ("auto-re-add 1000; ", "; propose a p1 pause r0; until done p1; advance 50", False),
    ],
)
async def test_an_automatic_re_add_is_mentioned(scenario, before, after, is_automatic):
    failure = "disk-fails d2 b; member-fails b r0 d2; until member r0 d2 faulty; advance 50"
    cluster = scenario(MIRROR + before + failure + after)
    problems = (await ask(cluster, "c", Verb.DETAIL, ArrayArgs("r0"))).problems
    (degraded,) = (wait for wait in problems if wait.cause == WaitCause.DEGRADED)
    assert ("re-added automatically" in degraded.ends) is is_automatic
    cure = mdcadm("--resume", "r0").then if "pause" in after else mdcadm
    assert degraded.cures == (cure("r0", "--re-add", "missing"), mdcadm("r0", "--add", "DEVICE"))


def test_a_dead_node_does_not_serve_while_its_removal_lacks_a_quorum(scenario):
    view = scenario(f"{MIRROR}kill b; kill c; advance 10000").hosts["a"].core.view()
    assessment = HealthAssessment(replace(view, silent=frozenset()), (), {})
    assert assessment.rate_array(*views.array_states(view)).serving == ("a",)
