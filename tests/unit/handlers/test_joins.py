"""A host that is getting a pool's arrays beside other hosts must have LVM locked."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import MagicMock, Mock

import pytest

from mdcluster.core.model.failover import (
    Action,
    Failover,
    FailoverConfig,
    Holding,
    Layer,
    LayerKind,
    Migration,
    Ownership,
    Services,
    Stage,
    Volume,
)
from mdcluster.core.model.ids import Incarnation
from mdcluster.failover.model.records import Job, Plan, Report, Spec
from mdcluster.handlers.failover import link
from mdcluster.handlers.failover.joins import pending_joins

LAYERS = (Layer(LayerKind.LVM, "guests"),)
SPEC = Spec(layers=LAYERS)
A, B = Incarnation("a", "1"), Incarnation("b", "1")
SERVICES = Services((Volume("pool"),), layers=LAYERS, libvirt=True)
ALONE = Failover(FailoverConfig(SERVICES), ownership=Ownership(A, (1,), Stage.RUNNING))


def with_b(*join_epochs):
    return replace(ALONE, holdings=(Holding(Ownership(B, join_epochs, Stage.STARTING)),))


def joins_of_b(failover, job=None, is_kernel=True):
    node = SimpleNamespace(
        config=SimpleNamespace(arrays_outlive_daemon=is_kernel),
        env=SimpleNamespace(me=B, name_of=str),
        stable_state=SimpleNamespace(cluster=SimpleNamespace(failovers=(failover,))),
    )
    return pending_joins(node, {"pool": job} if job else {}, lambda _: SPEC)


@pytest.mark.parametrize(
    ("failover", "job"),
    [
        (with_b(), None),
        (with_b(), Job("pool", 3, Action.STOP, SPEC)),
        (with_b(7), None),
        (with_b(7), Job("pool", 3, Action.STOP, SPEC)),
        (with_b(7), Job("pool", 7, Action.STOP)),
        (replace(ALONE, migration=Migration(B)), None),
    ],
)
def test_a_join_lasts_until_the_job_of_this_run_names_the_groups(failover, job):
    (join,) = joins_of_b(failover, job)
    assert (join.group, join.spec) == ("pool", SPEC) and not join.assignment.may_change


def test_no_other_host_joins():
    assert not joins_of_b(with_b(7), Job("pool", 7, Action.RUN, SPEC))
    assert not joins_of_b(ALONE)
    assert not joins_of_b(replace(ALONE, ownership=Ownership(B, (7,), Stage.STARTING)))
    assert not joins_of_b(with_b(), is_kernel=False)
    assert not joins_of_b(replace(with_b(), config=FailoverConfig(replace(SERVICES, layers=()))))


async def test_the_agent_learns_the_end_of_a_join_on_a_host_that_is_no_candidate_any_more(
    monkeypatch,
):
    """Otherwise the lock's keeper would wait for the arrays for ever."""
    made = MagicMock(_jobs={}, _reboot_reason="", _recent_checks=0, _report=Report())
    made._written, made._is_needed = Plan(candidacies=(SPEC,)), asyncio.Event()
    made._candidacies.return_value = made._pools.orders.return_value = ()
    for joins in [joins_of_b(with_b())] * 2 + [()]:
        monkeypatch.setattr(link, "pending_joins", Mock(return_value=joins))
        link.AgentLink.publish(made)
    assert not made._written.joins
    link.AgentLink.publish(made)
    assert not made._is_needed.is_set()
