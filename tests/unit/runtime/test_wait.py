"""`--wait` and `--detail` on a node whose state may be stale, with real cores in a scenario."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any, cast

import pytest

from mdcluster.control.arrays import WaitResult
from mdcluster.control.protocol import Reply
from mdcluster.control.server import ReplySink
from mdcluster.control.verbs import ArrayArgs, Verb, build_request
from mdcluster.core.effects import ClientReply, Effect
from mdcluster.core.events import ChangeRequested, DryRunRequested
from mdcluster.handlers import node_access
from mdcluster.requests.errors import RequestError
from mdcluster.runtime.wait_exchange import WaitExchange
from tests.scenarios.hosts import Host
from tests.scenarios.runner import Runner
from tests.unit.runtime.dispatcher_kit import dispatcher_of

STEP_MS = 10
ELECTED_MS = 5_000


class HostRuntime:
    """An adapter that lets a `Dispatcher` use a scenario's host as its runtime."""

    persist_problem = ""
    wait_exchange = WaitExchange(lambda node, message: False)

    def __init__(self, host: Host) -> None:
        self._host = host
        self._callbacks: dict[str, Callable[[ClientReply], None]] = {}
        self._take = host.submit
        host.submit = self._deliver_answers  # type: ignore[method-assign]
        self.handler = dispatcher_of(self, lambda: cast(Any, host.core).view())

    def submit(
        self, event: ChangeRequested | DryRunRequested, hear: Callable[[ClientReply], None]
    ) -> Callable[[], None]:
        self._callbacks[event.proposal] = hear
        self._host.event(event)
        return lambda: None

    def _deliver_answers(self, effects: list[Effect]) -> None:
        self._take(effects)
        for effect in effects:
            if isinstance(effect, ClientReply) and effect.proposal in self._callbacks:
                self._callbacks[effect.proposal](effect)


class PendingRequest:
    """A request to one node, which runs while the test advances the scenario's clock."""

    def __init__(self, cluster: Runner, name: str, verb: Verb, args: ArrayArgs) -> None:
        self._world = cluster.world
        self.replies: list[Reply] = []
        handler = HostRuntime(cluster.hosts[name]).handler
        sink = ReplySink(1, self.replies.append)
        self.task = asyncio.create_task(handler.handle(build_request(1, verb, args), sink))

    async def advance(self, ms: int) -> None:
        """Advance the scenario by `ms`, or until the request is answered."""
        for _ in range(ms // STEP_MS):
            for _ in range(10):  # let the handler's tasks react to the last step
                await asyncio.sleep(0)
            if self.task.done():
                return
            self._world.run(self._world.now_ms + STEP_MS)


@pytest.fixture
def scenario(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[str], Runner]:
    """Return a function that runs scenario commands and returns the resulting cluster."""
    monkeypatch.setattr(node_access, "PROGRESS_INTERVAL_S", 0)

    def run(commands: str) -> Runner:
        path = tmp_path / "scenario.txt"
        path.write_text(commands.replace("; ", "\n") + "\n", encoding="utf-8")
        runner = Runner(path)
        runner.run()
        return runner

    return run


Scenario = Callable[[str], Runner]
RESYNC = "cluster a; hold-effects a LimitSync; array r0 d1 d2; advance 100; "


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
