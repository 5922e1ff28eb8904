"""The limit on the remote calls that a node serves at once, and unreadable messages."""

import asyncio
from dataclasses import replace
from unittest.mock import AsyncMock

import pytest

from mdcluster.control.json_formats import JsonFormat
from mdcluster.errors import MdclusterError
from mdcluster.runtime.calls import (
    CHECKUP,
    FAILOVER_CHECK,
    FAILOVER_USERS,
    FALL_SILENT,
    GUESTS_FROM_SETS,
)
from mdcluster.runtime.remote import CONCURRENT_CALLS_MAX, ArgumentFormat, CallRequest, RemoteCalls
from tests.support.remote_calls import LinkedCalls


async def test_one_busy_caller_does_not_crowd_out_another():
    answered = []
    calls = RemoteCalls("me", lambda node, _reply: answered.append(node))
    for token in range(CONCURRENT_CALLS_MAX + 1):
        calls.receive("busy", CallRequest(token, "any", ""))
    calls.receive("other", CallRequest(0, "any", ""))
    await asyncio.sleep(0)
    assert answered == ["busy"] * CONCURRENT_CALLS_MAX + ["other"]


@pytest.mark.parametrize(
    ("call", "answer"),
    [(CHECKUP, {"node": 1}), (CHECKUP, None), (FAILOVER_USERS, "sh"), (FAILOVER_USERS, [1])],
)
async def test_an_unreadable_answer_is_an_error(call, answer):
    a = LinkedCalls("a", {})
    untyped = replace(call, result=JsonFormat(None, lambda raw: raw))
    LinkedCalls("b", a.peers).serve(untyped, AsyncMock(return_value=answer))
    with pytest.raises(MdclusterError, match="its answer cannot be read"):
        await a.call("b", call, "", 60)
    assert await a.call_each("ab", call, "", 60) == []


@pytest.mark.parametrize("call", [FALL_SILENT, FAILOVER_CHECK, GUESTS_FROM_SETS])
async def test_an_unreadable_argument_is_refused(call):
    calls = LinkedCalls("a", {})
    calls.serve(call, handler := AsyncMock())
    with pytest.raises(MdclusterError, match="cannot read the request"):
        await calls.call("a", replace(call, argument=ArgumentFormat(str, str)), "x", 60)
    assert not handler.called
