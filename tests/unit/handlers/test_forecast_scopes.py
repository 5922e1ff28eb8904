"""A command has only those self-checks repeated on which its forecast depends."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from mdcluster.control.verbs import WhatIfArgs
from mdcluster.core.events import NodeSpec
from mdcluster.core.model.changes import SetDrained
from mdcluster.core.model.cluster import ClusterState, Voter, Witness
from mdcluster.core.model.failover import Unfitness
from mdcluster.core.model.ids import Incarnation
from mdcluster.core.rules.forecast.facts import (
    FenceMethod,
    Flaw,
    MemberDefect,
    NodeFacts,
    Provider,
    Situation,
)
from mdcluster.core.rules.forecast.forecast import forecast
from mdcluster.core.rules.forecast.outcomes import LossKind
from mdcluster.core.timing import Timing
from mdcluster.errors import RequestError
from mdcluster.handlers.forecast import monitor, scopes
from mdcluster.handlers.forecast.exchange import FactExchange
from mdcluster.handlers.forecast.lookout import Lookout
from mdcluster.requests.change_request import ChangeRequest
from mdcluster.runtime.calls import FORECAST_SOME_FACTS
from mdcluster.status.forecast import situations
from mdcluster.status.forecast.words import Words
from tests.support.remote_calls import LinkedCalls

NAMES = "abcde"
KEY = "a failover"
DISKS = f"0 of {KEY}", f"1 of {KEY}"
SOUND = NodeFacts(fencing=(FenceMethod(Provider.AGENT),), has_cable=True)
FAILING = replace(SOUND, failing=(Unfitness(KEY, "no libvirt"),))
ALL = dict.fromkeys(NAMES, ("all",))


def five_nodes():
    """The writer a runs a failover, and b would take it over."""
    cluster = ClusterState("uuid", "prod", tuple(Voter(x, x) for x in NAMES), level=10)
    specs, facts = tuple(NodeSpec(x, False, 100) for x in NAMES), dict.fromkeys(NAMES, SOUND)
    empty = Situation(cluster, {}, specs, Timing(), "a", frozenset(NAMES), facts, 5000, 3000, True)
    return situations.with_examples(empty)


class Checks:
    """One node's self-checks. `hidden` are the facts that any repetition finds."""

    def __init__(self, facts):
        self.known, self.hidden, self.runs = facts, facts, ()

    def facts(self):
        return self.known

    async def renew(self, _wait_s):
        await self.renew_some(_wait_s, "all")

    async def renew_some(self, _wait_s, key):
        self.known, self.runs = self.hidden, (*self.runs, key)


class Nodes:
    """Real exchanges on all nodes, and the monitor of the one that is asked."""

    def __init__(self, situation, asked="a"):
        self.checks = {name: Checks(facts) for name, facts in situation.facts.items()}
        self.calls, self._situation = {}, situation
        exchange = {name: self._exchange(name) for name in NAMES}[asked]
        self._node = SimpleNamespace(
            runtime=SimpleNamespace(remote_calls=self.calls[asked]),
            view_without_waits=lambda: situation,
            array=self._array,
        )
        settings = SimpleNamespace(name=asked), None
        self._monitor = watching = monitor.ForecastMonitor(self._node, exchange, lambda: settings)
        watching.situation = watching.situation_for_review = self._now
        watching.words = lambda x: Words(x, SimpleNamespace(cluster=x.cluster), {})

    def _exchange(self, name):
        up, me = frozenset(NAMES) - {name}, Incarnation(name, "")
        view = SimpleNamespace(cluster=self._situation.cluster, me=me, up=up, suspects=frozenset())
        runtime = SimpleNamespace(remote_calls=LinkedCalls(name, self.calls), incarnations={})
        return FactExchange(runtime, lambda: view, self.checks[name])

    def _array(self, word):
        if word not in self._situation.arrays:
            raise RequestError(word)
        return self._situation.arrays[word]

    def _now(self):
        return replace(self._situation, facts={x: one.known for x, one in self.checks.items()})

    def _runs(self):
        return {name: one.runs for name, one in self.checks.items() if one.runs}

    async def what_if(self, **args):
        sink = SimpleNamespace(caller="root", done=lambda *_: None)
        await self._monitor.what_if(WhatIfArgs(**args), sink)
        return self._runs()

    async def undrain(self, name):
        request = ChangeRequest(SetDrained(name, False))
        await Lookout(self._node, self._monitor).review([request], force=False)
        return self._runs()


async def test_only_the_owner_and_its_successor_check_the_failovers():
    assert await Nodes(five_nodes()).what_if() == ALL | dict.fromkeys("cde", (None,))


async def test_the_node_that_is_asked_checks_everything():
    assert await Nodes(five_nodes(), "c").what_if() == ALL | dict.fromkeys("de", (None,))


@pytest.mark.parametrize("args", [{"array": KEY}, {"name": KEY}])
async def test_the_forecast_of_one_failover_checks_no_other(args):
    assert await Nodes(five_nodes()).what_if(**args) == dict.fromkeys(NAMES, (KEY,))


async def test_one_arrays_forecast_leaves_out_the_disks_of_the_others(monkeypatch):
    asked = []
    monkeypatch.setattr(monitor, "forecast", lambda x, y: asked.extend(y) or forecast(x, y))
    await Nodes(five_nodes()).what_if(array=KEY)
    assert tuple(loss.name for loss in asked if loss.kind is LossKind.DISK) == DISKS


async def test_an_undrain_checks_only_its_node():
    assert await Nodes(five_nodes()).undrain("b") == {"b": ("all",)}


@pytest.mark.parametrize("is_known", [False, True])
@pytest.mark.parametrize(
    "command", [Nodes.what_if, lambda x: x.what_if(array=KEY), lambda x: x.undrain("b")]
)
async def test_a_defect_makes_all_nodes_repeat_all_checks(command, is_known):
    nodes = Nodes(five_nodes())
    nodes.checks["b"].hidden = FAILING
    nodes.checks["b"].known = FAILING if is_known else SOUND
    assert {name: runs[-1:] for name, runs in (await command(nodes)).items()} == ALL


async def test_a_node_that_refuses_a_partial_check_makes_a_whole_one():
    nodes = Nodes(five_nodes())
    nodes.calls["e"].stop_serving(FORECAST_SOME_FACTS)
    assert (await nodes.what_if())["e"] == ("all",)


def with_witness(situation):
    witness = Witness("w", "disk", 1, False)
    return replace(situation, cluster=replace(situation.cluster, witness=witness))


def with_sites(situation):
    return replace(situation, specs=tuple(NodeSpec(x, False, 100, x) for x in NAMES))


def with_fencing(*providers):
    facts = replace(SOUND, fencing=tuple(map(FenceMethod, providers)))
    return lambda situation: replace(situation, facts=dict.fromkeys(NAMES, facts))


@pytest.mark.parametrize(
    "change", [with_witness, with_sites, with_fencing(Provider.RESERVATION), with_fencing()]
)
async def test_all_nodes_check_everything_where_any_of_them_may_matter(change):
    assert await Nodes(change(five_nodes())).what_if() == ALL


@pytest.mark.parametrize("writer", "ae")
@pytest.mark.parametrize(
    "defective",
    [
        FAILING,
        *(
            replace(SOUND, members=tuple(MemberDefect(disk, flaw) for disk in disks))
            for flaw in Flaw
            for disks in (DISKS[:1], DISKS)
        ),
    ],
)
def test_the_checks_that_are_left_out_could_not_change_the_forecast(writer, defective):
    situation = replace(five_nodes(), writer=writer)
    bystanders = scopes.bystanders(situation)
    assert bystanders == set("cde") - {writer}
    facts = situation.facts | dict.fromkeys(bystanders, defective)
    assert forecast(replace(situation, facts=facts)) == forecast(situation)
