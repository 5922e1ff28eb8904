"""The released `Handler`, which is now an adapter over the parts of `mdcluster.handlers`."""

from types import SimpleNamespace

import pytest

from mdcluster.control.server import ReplySink
from mdcluster.control.verbs import (
    ArrayModeArgs,
    NoArgs,
    ReloadArgs,
    ShutdownArgs,
    Verb,
    build_request,
)
from mdcluster.core.effects import ClientReply
from mdcluster.requests.errors import RequestError
from mdcluster.requests.requests import Requests
from mdcluster.runtime.handler import Handler, Surroundings
from mdcluster.runtime.wait_exchange import WaitExchange
from tests.unit.requests import kit


async def test_the_handler_answers_queries_proposals_and_node_verbs():
    view, replies, shown = kit.view(kit.mirror()), [], []

    def submit(event, hear):
        hear(ClientReply(event.proposal, "done", ""))
        return lambda: None

    async def show():
        shown.append(True)

    async def answer(args, sink):
        sink.done("from node_verbs")

    async def ask(verb, args):
        await handler.handle(build_request(1, verb, args), ReplySink(1, replies.append))
        return replies[-1]

    exchange = WaitExchange(lambda node, message: False)
    runtime = SimpleNamespace(me=view.me, submit=submit, persist_problem="", wait_exchange=exchange)
    registry = SimpleNamespace(
        paths={}, former_paths={}, device_numbers={}, cluster_members=(), absent=()
    )
    driver = SimpleNamespace(arrays=tuple, strangers=())
    around = Surroundings(driver, registry, list, frozenset, lambda: "note", None, shown=show)
    handler = Handler(
        runtime, lambda: view, requests=Requests(registry, lambda: view), around=around
    )
    handler.node_verbs = SimpleNamespace(answer=answer)
    assert (await ask(Verb.STATUS, NoArgs())).data.node == view.name
    assert (await ask(Verb.PAUSE, ArrayModeArgs("p", "data"))).state == "done" and shown
    assert (await ask(Verb.RELOAD, ReloadArgs("q"))).text == "note"
    assert (await ask(Verb.MEMBER_IO, NoArgs())).text == "from node_verbs"
    with pytest.raises(RequestError, match="shutdown is not a change"):
        await ask(Verb.SHUTDOWN, ShutdownArgs("r"))
    assert handler.snapshot()[1][0].name == handler.mdstat().arrays[0].name == "data"
    assert handler.names().nodes[view.me.node] == view.name
    assert isinstance(handler.local_waits(), tuple)
