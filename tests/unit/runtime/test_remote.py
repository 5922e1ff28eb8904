"""The limit on the remote calls that a node serves at once."""

import asyncio

from mdcluster.runtime.remote import CONCURRENT_CALLS_MAX, CallRequest, RemoteCalls


async def test_one_busy_caller_does_not_crowd_out_another():
    answered = []
    calls = RemoteCalls("me", lambda node, _reply: answered.append(node))
    for token in range(CONCURRENT_CALLS_MAX + 1):
        calls.receive("busy", CallRequest(token, "any", ""))
    calls.receive("other", CallRequest(0, "any", ""))
    await asyncio.sleep(0)
    assert answered == ["busy"] * CONCURRENT_CALLS_MAX + ["other"]
