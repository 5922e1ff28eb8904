"""`--wait` and `--detail` on a node whose state may be stale, with real cores in a scenario."""

import pytest

from mdcluster.control.arrays import WaitResult
from mdcluster.control.verbs import ArrayArgs, Verb
from mdcluster.errors import RequestError
from tests.unit.handlers.scenario_kit import PendingRequest, Scenario

ELECTED_MS = 5_000
RESYNC = "cluster a; hold-effects a LimitSync; array r0 d1 d2; advance 100; "


@pytest.mark.extended
async def test_a_resync_is_waited_for_while_nobody_runs_the_array(scenario: Scenario) -> None:
    """The only daemon restarts, and its old incarnation ends before the new incarnation joins."""
    cluster = scenario(f"{RESYNC}kill a; start a; hold-effects a LimitSync")
    wait = PendingRequest(cluster, "a", Verb.WAIT, ArrayArgs("r0"))
    await wait.advance(ELECTED_MS)
    cluster.do_fence_confirms("a")
    await wait.advance(ELECTED_MS)
    assert not wait.task.done()
    assert "pending" in {reply.data.state for reply in wait.replies}
    cluster.do_pass_effects("a")
    await wait.advance(ELECTED_MS)
    assert wait.replies[-1].data == WaitResult(True)


@pytest.mark.extended
async def test_wait_does_not_return_on_stale_state(scenario: Scenario) -> None:
    """While node c was down, a member was replaced, and the new member is still recovering."""
    cluster = scenario(
        "cluster a b c; array r0 d1 d2 clean; advance 500; kill c; agent c works; advance 200; "
        "propose a p1 fail r0 d2; fence-confirms c; until done p1; propose a p2 remove r0 d2; "
        "until done p2; hold-effects a LimitSync; disks d3; propose a p3 add r0 d3; until done p3; "
        "advance 500; start c"
    )
    wait = PendingRequest(cluster, "c", Verb.WAIT, ArrayArgs("r0"))
    await wait.advance(ELECTED_MS)
    assert not wait.task.done()
    cluster.do_pass_effects("a")
    await wait.advance(ELECTED_MS)
    assert wait.replies[-1].data == WaitResult(True)


async def test_wait_does_not_return_without_a_writer(scenario: Scenario) -> None:
    cluster = scenario("cluster a b c; array r0 d1 d2 clean; advance 500; kill a; kill b")
    cluster.do_advance(str(ELECTED_MS))
    wait = PendingRequest(cluster, "c", Verb.WAIT, ArrayArgs("r0"))
    await wait.advance(2 * ELECTED_MS)
    assert not wait.task.done()
    assert {reply.text.split(":")[0] for reply in wait.replies} == {"waiting for a writer"}
    cluster.do_start("b")
    cluster.do_fence_confirms("a")
    cluster.do_fence_confirms("b")
    await wait.advance(4 * ELECTED_MS)
    assert wait.replies[-1].state == "done"


async def test_the_newest_detail_comes_from_the_writer_or_fails(scenario: Scenario) -> None:
    cluster = scenario(
        "cluster a b c; array r0 d1 d2 clean; advance 500; kill c; agent c works; "
        "propose a p1 fail r0 d2; fence-confirms c; until done p1; start c"
    )
    args = ArrayArgs("r0", newest=True)
    detail = PendingRequest(cluster, "c", Verb.DETAIL, args)
    await detail.advance(ELECTED_MS)
    assert [member.state for member in detail.replies[-1].data.members] == ["in_sync", "faulty"]
    cluster.do_kill("a")
    cluster.do_kill("b")
    cluster.do_advance(str(ELECTED_MS))
    detail = PendingRequest(cluster, "c", Verb.DETAIL, args)
    await detail.advance(ELECTED_MS)
    with pytest.raises(RequestError, match=r"^no writer: no quorum.*; unreachable: a, b$"):
        await detail.task
