"""`--failover --force` passes over a host that is down. A finding needs `--accept-risk`."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from mdcluster.control.verbs import FailoverArgs
from mdcluster.core.model.reasons import Code
from mdcluster.errors import RequestError
from mdcluster.handlers.failover import guests
from mdcluster.handlers.failover.configuring import Configurator
from mdcluster.runtime.calls import FAILOVER_ADDRESS_CHECK, FAILOVER_CHECK, FAILOVER_NFS_CHECK
from tests.unit.requests import kit

DATA = replace(kit.mirror(), name="data", exclusive=True, running=())
ARGS = FailoverArgs("p", "data", units=("nfs-server",), address="192.0.2.10/24")


async def warnings_of(failing=None, up=kit.NODES[1:], **given):
    async def call(_node, method, *_):
        return ["it is wrong"] if method is failing else []

    view = replace(kit.view(DATA, up=up), cluster=replace(kit.CLUSTER, level=9))
    node = SimpleNamespace(
        view_without_waits=lambda: view,
        array=lambda _: DATA,
        runtime=SimpleNamespace(remote_calls=SimpleNamespace(call=call)),
        driver=SimpleNamespace(outlives_daemon=False),
    )
    return (await Configurator(node).check(ARGS._replace(**given), Mock())).warnings


async def refusal_of(*failing, **given):
    with pytest.raises(RequestError) as raised:
        await warnings_of(*failing, **given)
    return raised.value.refusal


async def test_force_passes_over_a_candidate_that_is_down():
    assert (await refusal_of(up=kit.NODES[1:-1])).code == Code.NEEDS_FORCE
    (warning,) = await warnings_of(up=kit.NODES[1:-1], force=True)
    assert warning.endswith("not checked: it is down")


@pytest.mark.parametrize("check", [FAILOVER_CHECK, FAILOVER_NFS_CHECK], ids=["host", "NFS"])
async def test_a_finding_needs_the_name_of_the_array(check):
    refusal = await refusal_of(check, force=True, accept_risk=("other", "192.0.2.10"))
    assert (refusal.code, refusal.hint.split()[-1]) == (Code.NEEDS_ACCEPTANCE, "--accept-risk=data")
    (warning,) = await warnings_of(check, accept_risk=("data",))
    assert warning.endswith("it is wrong")


async def test_a_guests_finding_needs_the_name_of_the_array(monkeypatch):
    monkeypatch.setattr(guests, "prepare", AsyncMock(return_value=("", ["its cache is unsafe"])))
    assert (await refusal_of(force=True)).code == Code.NEEDS_ACCEPTANCE
    assert await warnings_of(accept_risk=("data",)) == ("its cache is unsafe",)


async def test_an_address_in_use_needs_that_address():
    refusal = await refusal_of(FAILOVER_ADDRESS_CHECK, force=True, accept_risk=("data",))
    assert refusal.hint.endswith("--accept-risk=192.0.2.10")
    assert await warnings_of(FAILOVER_ADDRESS_CHECK, accept_risk=("192.0.2.10",)) == ()
