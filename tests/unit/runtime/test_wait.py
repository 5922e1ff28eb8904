"""`--wait` and `--detail` on a node whose state may be stale, with real cores in a scenario."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from mdcluster.control.arrays import Waited
from mdcluster.control.protocol import Reply
from mdcluster.control.server import ReplySink
from mdcluster.control.verbs import ArrayArgs, Verb, request_of
from mdcluster.core.effects import Answer, Effect
from mdcluster.core.events import Asked, Wondered
from mdcluster.requests import RequestError
from mdcluster.runtime import handler as handler_module
from mdcluster.runtime.handler import Handler, Surroundings
from mdcluster.runtime.inquiry import Inquiry
from mdcluster.runtime.loop import Runtime
from tests.scenarios.hosts import Host
from tests.scenarios.runner import Runner

STEP_MS = 10
ELECTED_MS = 5_000


class Daemon:
    """An adapter that lets a `Handler` use a scenario's host as its runtime."""

    persist_problem = ""
    inquiry = Inquiry(lambda node, message: False)

    def __init__(self, host: Host) -> None:
        self._host = host
        self._hear: dict[str, Callable[[Answer], None]] = {}
        self._take = host.take
        host.take = self._hear_answers  # type: ignore[method-assign]
        around = SimpleNamespace(
            registry=SimpleNamespace(paths={}, former_paths={}, numbers={}, owned=(), absent=()),
            evidence=None,
            driver=SimpleNamespace(arrays=tuple, strangers=()),
            links=list,
            spectators=frozenset,
            snapshots=None,
            forks=None,
        )
        self.handler = Handler(
            cast(Runtime, self),
            lambda: cast(Any, host.core).view(),
            SimpleNamespace(scope="cluster"),
            cast(Surroundings, around),
        )

    def ask(self, event: Asked | Wondered, hear: Callable[[Answer], None]) -> Callable[[], None]:
        self._hear[event.proposal] = hear
        self._host.event(event)
        return lambda: None

    def _hear_answers(self, effects: list[Effect]) -> None:
        self._take(effects)
        for effect in effects:
            if isinstance(effect, Answer) and effect.proposal in self._hear:
                self._hear[effect.proposal](effect)


class Asking:
    """A request to one node, which runs while the test advances the scenario's clock."""

    def __init__(self, cluster: Runner, name: str, verb: Verb, args: ArrayArgs) -> None:
        self._world = cluster.world
        self.replies: list[Reply] = []
        handler = Daemon(cluster.hosts[name]).handler
        sink = ReplySink(1, self.replies.append)
        self.task = asyncio.create_task(handler.handle(request_of(1, verb, args), sink))

    async def go_on(self, ms: int) -> None:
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
    monkeypatch.setattr(handler_module, "PROGRESS_S", 0)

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
    wait = Asking(cluster, "a", Verb.WAIT, ArrayArgs("r0"))
    await wait.go_on(ELECTED_MS)
    cluster.do_fence_confirms("a")
    await wait.go_on(ELECTED_MS)
    assert not wait.task.done()
    assert "pending" in {reply.data.state for reply in wait.replies}
    cluster.do_pass_effects("a")
    await wait.go_on(ELECTED_MS)
    assert wait.replies[-1].data == Waited(True)


async def test_nothing_to_wait_for_is_not_said_from_memory(scenario: Scenario) -> None:
    """While node c was down, a member was replaced, and the new member is still recovering."""
    cluster = scenario(
        "cluster a b c; array r0 d1 d2 clean; advance 500; kill c; agent c works; advance 200; "
        "propose a p1 fail r0 d2; fence-confirms c; until done p1; propose a p2 remove r0 d2; "
        "until done p2; hold-effects a LimitSync; disks d3; propose a p3 add r0 d3; until done p3; "
        "advance 500; start c"
    )
    wait = Asking(cluster, "c", Verb.WAIT, ArrayArgs("r0"))
    await wait.go_on(ELECTED_MS)
    assert not wait.task.done()
    cluster.do_pass_effects("a")
    await wait.go_on(ELECTED_MS)
    assert wait.replies[-1].data == Waited(True)


async def test_without_a_writer_nobody_knows_that_nothing_is_due(scenario: Scenario) -> None:
    cluster = scenario("cluster a b c; array r0 d1 d2 clean; advance 500; kill a; kill b")
    cluster.do_advance(str(ELECTED_MS))
    wait = Asking(cluster, "c", Verb.WAIT, ArrayArgs("r0"))
    await wait.go_on(2 * ELECTED_MS)
    assert not wait.task.done()
    assert {reply.text.split(":")[0] for reply in wait.replies} == {"waiting for a writer"}
    cluster.do_start("b")
    cluster.do_fence_confirms("a")
    cluster.do_fence_confirms("b")
    await wait.go_on(4 * ELECTED_MS)
    assert wait.replies[-1].state == "done"


async def test_the_newest_detail_is_that_of_the_writer_or_none(scenario: Scenario) -> None:
    cluster = scenario(
        "cluster a b c; array r0 d1 d2 clean; advance 500; kill c; agent c works; "
        "propose a p1 fail r0 d2; fence-confirms c; until done p1; start c"
    )
    args = ArrayArgs("r0", newest=True)
    detail = Asking(cluster, "c", Verb.DETAIL, args)
    await detail.go_on(ELECTED_MS)
    assert [member.state for member in detail.replies[-1].data.members] == ["in_sync", "faulty"]
    cluster.do_kill("a")
    cluster.do_kill("b")
    cluster.do_advance(str(ELECTED_MS))
    detail = Asking(cluster, "c", Verb.DETAIL, args)
    await detail.go_on(ELECTED_MS)
    with pytest.raises(RequestError, match=r"^no writer: no quorum.*; unreachable: a, b$"):
        await detail.task
