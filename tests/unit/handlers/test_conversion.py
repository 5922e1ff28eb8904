"""The way of release 0.9's sets into the guest area, between hosts with a fake area."""

import asyncio
import random
import shutil
import zlib
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from mdcluster.core.model.cluster import ClusterState, Voter
from mdcluster.core.model.failover import (
    Failover,
    FailoverConfig,
    Layer,
    LayerKind,
    Services,
    Volume,
)
from mdcluster.core.model.ids import CLUSTER_KEY
from mdcluster.errors import MdclusterError
from mdcluster.failover.guests.pool.bundles import Bundle, decode, expanded
from mdcluster.failover.guests.pool.sets import failovers_with_sets
from mdcluster.handlers.failover import conversion
from mdcluster.mesh.roster import LinkState
from mdcluster.runtime.calls import GUESTS_FROM_SETS
from mdcluster.runtime.remote import RemoteCalls
from tests.support.failover_rig import until
from tests.support.mock_libvirt import MockLibvirt, guest_uuid, guest_xml
from tests.support.stored_sets import store_set

XML, UUID = guest_xml("web", "/dev/md/r1"), guest_uuid("web")
SERVICES = Services((Volume("group"),), guests=("web",))


class Hosts:
    """The voters a, b and c. The last owner was a, and the next one is b."""

    def __init__(self, base):
        self.base, self.area, self.sealed, self.calls = base, {}, None, {}
        self.state = SimpleNamespace(version=lambda _: 1)
        self.applied = {CLUSTER_KEY: 1}
        self.failover = Failover(FailoverConfig(SERVICES), former_owner="a")

    def store(self, name, text, stamp, *, local=None, xml=XML):
        """The first set is the committed one. `local` is what the host's libvirt has."""
        bundle = Bundle("", xml, "", zlib.compress(text.encode()))
        digest = store_set(self.base / name, "group", bundle, stamp=stamp, is_applied=bool(local))
        self.commit(definitions=self.failover.definitions or digest)
        if local:
            libvirt = MockLibvirt(self.base / name, name, self.base, self.base / "logs")
            libvirt.write("etc/libvirt/qemu/web.xml", XML)
            libvirt.write(libvirt.variables("web"), local)

    def commit(self, **changes):
        self.failover = replace(self.failover, **changes)
        voters = tuple(Voter(x, x) for x in "abc")
        self.state.cluster = ClusterState("u", "c", voters, failovers=(self.failover,))

    def start(self, names="abc"):
        """Start these daemons, and return b's conversion."""
        return {name: self._daemon(name, names) for name in names}["b"]

    def _daemon(self, name, names):
        def send(node, message):
            self.calls[node].receive(name, message)
            return True

        self.calls[name] = RemoteCalls(name, send)
        me, replica = SimpleNamespace(node=name, name=name), SimpleNamespace(applied=self.applied)
        node = SimpleNamespace(stable_state=self.state, me=me, config=me, replica=replica)
        links = [SimpleNamespace(node=x, state=LinkState.UP) for x in names if x != name]
        mesh = SimpleNamespace(links=lambda: links, roster=SimpleNamespace(key=b"key"))
        own = SimpleNamespace(state_dir=self.base / name, libvirt_root=self.base / name)
        settings = SimpleNamespace(paths=own, failover=own)
        runtime = SimpleNamespace(remote_calls=self.calls[name], guest_area=self)
        return conversion.Conversion(node, runtime, mesh, lambda: settings, self.seal)

    async def index(self, _array):
        return SimpleNamespace(digests=self.area)

    async def write(self, _array, changes):
        self.area = {uuid: blob for uuid, blob in (self.area | changes).items() if blob}

    async def seal(self, *_):
        return self.sealed

    async def converted(self, names="abc"):
        """Return the UEFI variables that b puts into the area."""
        assert not await self.start(names).advance(self.failover, 1)
        return expanded(decode(self.area[UUID], UUID).variables).decode()


@pytest.fixture
def hosts(tmp_path):
    return Hosts(tmp_path)


async def test_the_recorded_set_of_release_0_9_replaces_what_the_area_had(hosts):
    shutil.copytree(Path(__file__).parents[2] / "fixtures/guest-bundles-1", hosts.base / "c")
    hosts.commit(definitions="cd40af24d069e18b")
    hosts.area = {"another": b"from an interrupted attempt"}
    await hosts.start().advance(hosts.failover, 1)
    ((uuid, blob),) = hosts.area.items()
    bundle = decode(blob, uuid)
    assert (bundle.domain.name, expanded(bundle.variables)) == ("web", b"variables")
    assert expanded(bundle.tpm["tpm2/tpm2-00.permall"]) == b"tpm"


async def test_the_newest_bundle_of_any_connected_host_counts(hosts):
    hosts.store("b", "old", (3, 1), local="from an earlier run")
    hosts.store("c", "newer", (5, 1))
    hosts.store("a", "newest", (5, 2), xml=guest_xml("web", "/dev/md/r1", mib=99))
    assert await hosts.converted() == "newest"
    assert await hosts.converted("bc") == "newer"


async def test_a_bundle_of_nearly_the_largest_size_is_passed_on(hosts):
    hosts.store("a", text := random.Random(1).randbytes(440_000).hex(), (1, 1))
    assert await hosts.converted() == text


async def test_the_last_owners_files_outrank_the_bundle_that_they_came_from(hosts):
    hosts.store("a", "stored", (5, 1), local="written since")
    hosts.store("b", "stored", (5, 1), local="touched")
    hosts.store("c", "stored", (5, 1), local="stored")
    assert await hosts.converted() == "written since"
    hosts.commit(former_owner="c")  # An attempt on c has failed.
    assert await hosts.converted() != "stored"


async def test_nothing_is_written_while_a_newer_bundle_may_be_out_of_reach(hosts):
    hosts.store("a", "committed", (5, 1), xml=guest_xml("web", "/dev/md/r2"))
    hosts.store("b", "old", (3, 1))
    with pytest.raises(MdclusterError, match="no connected host has that of web"):
        await hosts.converted("bc")
    owner = hosts.start()
    hosts.calls["c"].stop_serving(GUESTS_FROM_SETS)  # as in the previous release
    with pytest.raises(MdclusterError, match=r"c may have the newest of web: .*upgrade it"):
        await owner.advance(hosts.failover, 1)
    assert not hosts.area


async def test_with_luks_only_a_sealed_bundle_is_written(hosts):
    hosts.store("b", "secret", (1, 1))
    services = replace(SERVICES, layers=(Layer(LayerKind.LUKS, "secret"),))
    hosts.commit(config=FailoverConfig(services))
    owner = hosts.start()
    await owner.advance(hosts.failover, 1)
    assert not hosts.area and not owner.has_written("group", 1)
    hosts.sealed = b"sealed"
    await owner.advance(hosts.failover, 1)
    assert hosts.area == {UUID: b"sealed"} and owner.has_written("group", 1)


async def test_guests_start_and_sets_go_only_once_the_commit_is_applied(hosts, monkeypatch):
    monkeypatch.setattr(conversion, "DELETE_PERIOD_S", 0.001)
    hosts.store("b", "stored", (1, 1))
    (owner := hosts.start()).start()
    assert not await owner.advance(hosts.failover, 1)
    assert owner.has_written("group", 1) and not owner.has_written("group", 2)

    hosts.applied.clear()
    hosts.commit(definitions="", pool=("web",))
    await asyncio.sleep(0.02)
    assert not await owner.advance(hosts.failover, 1) and failovers_with_sets(hosts.base / "b")
    hosts.applied[CLUSTER_KEY] = 1
    assert await owner.advance(hosts.failover, 1)
    await until(lambda: not failovers_with_sets(hosts.base / "b"))
    owner.close()


async def test_the_sets_of_a_removed_failover_go_once_that_is_applied(hosts, monkeypatch):
    monkeypatch.setattr(conversion, "DELETE_PERIOD_S", 0.001)
    hosts.store("b", "secret", (1, 1))
    (owner := hosts.start()).start()
    await asyncio.sleep(0.02)
    hosts.applied.clear()
    hosts.state.cluster = replace(hosts.state.cluster, failovers=())
    await asyncio.sleep(0.02)
    assert failovers_with_sets(hosts.base / "b")
    hosts.applied[CLUSTER_KEY] = 1
    await until(lambda: not failovers_with_sets(hosts.base / "b"))
    owner.close()
