"""Refusals of `mdcadm --fence-drill`."""

import pytest

from mdcluster.errors import RequestError
from mdcluster.handlers.fence_drill import FenceDrill
from tests.support.remote_calls import LinkedCalls
from tests.unit.requests import kit


def drill(limit_ms):
    view = kit.view(kit.mirror())
    return FenceDrill(LinkedCalls("", {}), lambda: view, lambda _: limit_ms, pytest.fail)


async def test_a_drill_needs_a_fencing_method():
    assert "it resumes after 9 s" in drill(9000).plan(kit.NODES[1]).risks[0]
    refusal = r"needs a fence agent, reservations or a watchdog.*in a sandbox kill"
    with pytest.raises(RequestError, match=refusal):
        drill(None).plan(kit.NODES[1])
    with pytest.raises(RequestError, match=refusal):
        await drill(None).run(kit.NODES[1], pytest.fail)
