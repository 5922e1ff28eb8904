"""The exchange of bundles between two daemons, whose remote calls are plain calls here."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from mdcluster.config.settings import FailoverSettings, Paths, Settings
from mdcluster.core.model import failover as model
from mdcluster.core.rules.failover.guests import with_definitions
from mdcluster.errors import MdclusterError
from mdcluster.failover.guests import packing
from mdcluster.failover.guests.bundles import expanded
from mdcluster.failover.model.guests import Draft
from mdcluster.failover.model.records import DutyProgress, GuestProgress, Report
from mdcluster.handlers.failover import bundle_exchange
from mdcluster.handlers.failover.guest_checks import Inspector
from mdcluster.mesh.roster import LinkState
from mdcluster.runtime.calls import GUESTS_BUNDLE, BundleRequest
from tests.support.failover_rig import until
from tests.support.guest_hosts import GUESTS, SPEC
from tests.support.mock_libvirt import guest_xml
from tests.unit.requests import kit

SERVICES = model.Services((model.Volume("g"),), guests=GUESTS)
NODES = [one.node for one in kit.INCARNATIONS]


class Daemon:
    def __init__(self, host, number, group, peers):
        self.handlers, self.me, self.peers, self.is_deaf = {}, NODES[number], peers, False
        cluster = replace(kit.CLUSTER, failovers=(group,))
        self.array = SimpleNamespace(last_join_epoch=1)
        state = SimpleNamespace(cluster=cluster, entries={"g": None}, array=lambda _: self.array)
        self.node = node = Mock(stable_state=state)
        node.env.me.node = self.me
        mesh = Mock(links=lambda: [Mock(node=NODES[1 - number], state=LinkState.UP)])
        settings = Settings(
            paths=Paths(state_dir=host.state_dir), failover=FailoverSettings(libvirt_root=host.root)
        )
        self.exchange = bundle_exchange.Exchange(
            node, self, mesh, lambda: settings, lambda _: SPEC, Mock()
        )
        peers[self.me] = self

    def serve(self, call, handler):
        self.handlers[call] = handler

    async def call(self, node, call, argument, _deadline_s):
        if self.is_deaf:
            raise MdclusterError("its daemon did not answer")
        received = call.argument.read(call.argument.write(argument))
        result = await self.peers[node].handlers[call](self.me, received)
        return call.result.read(call.result.write(result))


@pytest.fixture
async def pair(hosts, monkeypatch):
    """Return the group, its owner and its standby, once that has the bundles."""
    monkeypatch.setattr(bundle_exchange, "PERIOD_S", 0.01)
    hosts[0].define_all()
    digest, peers = await hosts[0].pack(taken=GUESTS), {}
    ownership = model.Ownership(kit.INCARNATIONS[0], (1,), model.Stage.RUNNING)
    group = model.Failover(model.FailoverConfig(SERVICES), ownership=ownership, definitions=digest)
    owner, standby = (Daemon(host, at, group, peers) for at, host in enumerate(hosts))
    owner.exchange.on_order(model.Order("g", 1, model.Action.RUN, SERVICES, definitions=digest))
    await until(lambda: standby.exchange.problems(group) == ())
    await until(lambda: owner.exchange.definitions("g", GUESTS) == digest)
    yield group, owner, standby
    for daemon in peers.values():
        daemon.exchange.close()


@pytest.mark.parametrize("returns", [True, False])
async def test_an_edit_is_reported_once_the_standby_has_it_or_is_late(
    host, pair, monkeypatch, returns
):
    group, owner, standby = pair
    standby.is_deaf = True
    await until(lambda: standby.exchange._replica("g").error)
    host.define(guest_xml("web", "/dev/md/r1", mib=80))
    await until(lambda: owner.exchange.definitions("g", GUESTS) == "")
    edited = owner.exchange.copies("g").latest
    assert edited != group.definitions
    if returns:
        standby.is_deaf = False
    else:
        monkeypatch.setattr(bundle_exchange, "HOLDERS_WAIT_MS", 0)
    await until(lambda: owner.exchange.definitions("g", GUESTS) == edited)
    assert bool(await standby.exchange.copies("g").bundles(edited)) == returns
    assert owner.exchange.definitions("g", GUESTS[:1]) == ""


async def test_a_standby_that_cannot_fetch_calls_its_copy_old(pair, monkeypatch):
    group, _, standby = pair
    standby.is_deaf = True
    monkeypatch.setattr(bundle_exchange, "OLD_AFTER_MS", 0)
    await until(lambda: "is old: its daemon did not" in "".join(standby.exchange.problems(group)))


async def test_only_a_voter_gets_a_bundle(pair):
    group, owner, _ = pair
    with pytest.raises(MdclusterError, match="only a voter"):
        await owner.handlers[GUESTS_BUNDLE](
            "a spectator", BundleRequest("g", group.definitions, "web")
        )
    with pytest.raises(MdclusterError, match="no such failover"):
        await owner.handlers[GUESTS_BUNDLE](NODES[1], BundleRequest("..", group.definitions, "web"))


@pytest.mark.parametrize("former_owner", [kit.CLUSTER.voters[0].name, "a third host"])
async def test_a_takeover_fetches_the_bundles_that_it_has_missed(hosts, pair, former_owner):
    """The standby was down, and has come back together with a host that has newer bundles."""
    group, holder, standby = pair

    def variables_on(host):
        data = host.store.bundle(group.definitions, "web").contents.variables
        return data and expanded(data)

    standby.exchange.close()
    hosts[0].set_state("web", "missed")
    await until(lambda: variables_on(hosts[0]) == b"missed")
    ownership = model.Ownership(kit.INCARNATIONS[1], (2,), model.Stage.STARTING)
    group = replace(
        group, ownership=ownership, cause=model.Cause.HOST_LOST, former_owner=former_owner
    )
    heir = Daemon(hosts[1], 1, group, holder.peers)
    order = model.Order("g", 2, model.Action.RUN, SERVICES, definitions=group.definitions)
    heir.exchange.on_order(order)
    await until(heir.exchange.orders)
    assert variables_on(hosts[1]) == b"missed"


@pytest.mark.parametrize("new_guests", [("web",), ()])
async def test_a_dropped_guest_can_start_on_every_host_until_the_change_has_ended(
    hosts, pair, new_guests
):
    """The owner has packed the new list by the time that the change fails."""
    group, owner, standby = pair
    services = replace(SERVICES, guests=new_guests)
    inspector = Inspector(owner.node, owner, owner.exchange, None, None)
    digest = ""
    if new_guests:
        with inspector._published(Draft(services, owner.me, (), "", False)) as token:
            digest = await inspector._on_pack(owner.me, token)
    changing = replace(group, config=model.FailoverConfig(services), former_services=SERVICES)
    changing = with_definitions(changing, digest)
    for daemon in (owner, standby):
        daemon.node.stable_state.cluster = replace(kit.CLUSTER, failovers=(changing,))
    assert owner.exchange.orders()
    await until(lambda: owner.exchange._replica("g").packed == new_guests)

    (order,) = owner.exchange.orders()
    await standby.exchange.find_set(changing)
    assert all(host.store.bundle(order.definitions, "db") for host in hosts)
    for daemon in (owner, standby):
        undone = replace(group, definitions=changing.definitions)
        daemon.node.stable_state.cluster = replace(kit.CLUSTER, failovers=(undone,))
    await until(lambda: owner.exchange.definitions("g", GUESTS) == group.definitions)


async def test_the_survivor_of_a_migration_outranks_the_host_that_joined_later(
    hosts, pair, monkeypatch
):
    """The other host became the owner, packed with a clock that is ahead, and died at once."""
    group, survivor, lost = pair
    digest = group.definitions
    for daemon in (survivor, lost):
        daemon.exchange.close()
        daemon.array.last_join_epoch, daemon.is_deaf = 2, True
    shared = model.Order("g", 1, model.Action.RUN, SERVICES, duty=model.Duty.SHARE)
    survivor.exchange.on_order(shared)
    lost.exchange.on_order(replace(shared, epoch=2))
    assert await hosts[1].own(digest, epoch=2).is_up()
    hosts[1].set_state("web", "stale")
    ownership = model.Ownership(kit.INCARNATIONS[1], (2,), model.Stage.RUNNING)
    with monkeypatch.context() as patch:
        patch.setattr(packing.time, "time_ns", lambda: 1 << 70)
        await lost.exchange._pack(replace(group, ownership=ownership))

    survivor.exchange.on_order(replace(shared, duty=model.Duty.ALONE))
    hosts[0].set_state("web", "current")
    await survivor.exchange._pack(group)
    await hosts[1].fetch(hosts[0], digest)
    assert expanded(hosts[1].store.bundle(digest, "web").contents.variables) == b"current"


SHARED = model.Order("g", 1, model.Action.RUN, SERVICES, duty=model.Duty.SHARE)


async def arrive(hosts, pair, epoch=2, leaving=""):
    """Let web run on the peer and stop, before any round has packed it. No more rounds follow."""
    group, owner, peer = pair
    for daemon in (owner, peer):
        daemon.exchange.close()
        daemon.array.last_join_epoch = 2
    owner.exchange.on_order(SHARED)
    peer.exchange.on_order(replace(SHARED, epoch=2, definitions=group.definitions))
    await until(lambda: peer.exchange._replica("g").start.is_ready)
    hosts[1].define_all()
    hosts[1].set_state("web", "arrived")
    hosts[1].own(group.definitions, epoch=epoch)
    hosts[1].record(guests=(GuestProgress("web", has_run=True),), duty=DutyProgress(guest=leaving))
    peer.exchange.on_report(Report((hosts[1].progress,)))
    peer.exchange.on_report(Report())


async def variables_at_start(hosts, pair):
    """End the migration, and return the UEFI variables from which the owner would start web."""
    group, owner, _ = pair
    owner.exchange.on_order(replace(SHARED, duty=model.Duty.ALONE, definitions=group.definitions))
    await until(owner.exchange.orders)
    data = hosts[0].store.bundle(owner.exchange.orders()[0].definitions, "web").contents.variables
    return data and expanded(data)


@pytest.mark.parametrize(
    ("epoch", "leaving", "expected"), [(2, "", b"arrived"), (1, "", b""), (2, "web", b"")]
)
async def test_the_peer_offers_the_files_of_a_guest_that_has_run_there_and_stopped(
    hosts, pair, epoch, leaving, expected
):
    """A report from an earlier epoch counts for nothing, and nor does a guest that is leaving."""
    await arrive(hosts, pair, epoch, leaving)
    assert await variables_at_start(hosts, pair) == expected


async def test_a_start_gets_the_peers_files_although_its_edit_was_not_committed(hosts, pair):
    await arrive(hosts, pair)
    hosts[1].define(guest_xml("web", "/dev/md/r1", mib=80))
    assert await variables_at_start(hosts, pair) == b"arrived"


@pytest.mark.parametrize("epoch", [4, 5])
async def test_a_former_peer_never_outdates_later_files(hosts, pair, epoch):
    """In the epoch 4, a command has added the guest anew. In the epoch 5, it has run again. Then
    the former peer joins another migration, and is asked before it has its new order."""
    group, owner, peer = pair
    await arrive(hosts, pair)
    await variables_at_start(hosts, pair)
    peer.exchange.on_report(Report((hosts[1].progress,)))
    hosts[0].set_state("web", "later")
    await hosts[0].pack(group.definitions, epoch=epoch, taken=["web"])
    await peer.exchange.fetch("g", owner.me)

    preparing = replace(group, migration=model.Migration(kit.INCARNATIONS[1]))
    peer.node.stable_state.cluster = replace(kit.CLUSTER, failovers=(preparing,))
    peer.array.last_join_epoch = 3
    await owner.exchange.fetch("g", peer.me)
    assert expanded(hosts[0].store.bundle(group.definitions, "web").contents.variables) == b"later"


async def test_a_round_from_before_the_migration_does_not_end_the_peers_part(hosts, pair):
    group, owner, peer = pair
    await arrive(hosts, pair, epoch=1)
    holding = model.Ownership(kit.INCARNATIONS[1], (2,), model.Stage.RUNNING)
    migrating = replace(group, migration=model.Migration(kit.INCARNATIONS[1], holding=holding))
    peer.node.stable_state.cluster = replace(kit.CLUSTER, failovers=(migrating,))
    await peer.exchange._round(group)

    hosts[1].record(job=hosts[1].progress.job._replace(epoch=2))
    peer.exchange.on_report(Report((hosts[1].progress,)))
    await owner.exchange.fetch("g", peer.me)
    data = hosts[0].store.bundle(group.definitions, "web").contents.variables
    assert data and expanded(data) == b"arrived"
