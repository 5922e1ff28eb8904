"""The way of release 0.9's sets into the guest area, on one host with a fake area."""

import zlib
from dataclasses import replace
from types import SimpleNamespace

import pytest

from mdcluster.core.model.failover import (
    Action,
    Failover,
    FailoverConfig,
    GuestState,
    Layer,
    LayerKind,
    Ownership,
    Services,
    Stage,
    Volume,
)
from mdcluster.failover.guests.bundles import Bundle, decode, encode, expanded
from mdcluster.failover.guests.domain import GuestError
from mdcluster.failover.guests.sealing import WITHHELD
from mdcluster.failover.guests.sets import Stamp, Stamped, StoredSets
from mdcluster.failover.model.records import (
    DutyProgress,
    GuestProgress,
    HostSetup,
    Job,
    Progress,
    Report,
    Spec,
)
from mdcluster.handlers.failover.set_migration import SetMigration
from mdcluster.metadata.guest_area import digest_of
from mdcluster.runtime.guest_area import GuestAreaError, Index
from tests.support.mock_libvirt import MockLibvirt, guest_uuid, guest_xml
from tests.unit.requests import kit

XML, UUID = guest_xml("web", "/dev/md/r1"), guest_uuid("web")
ME = SimpleNamespace(node="n0")
AT_HOME = GuestProgress("web", GuestState.OFF, is_home=True, uuid=UUID)


class Area:
    def __init__(self):
        self.blobs, self.error = {}, None

    async def index(self, _array):
        return Index({uuid: digest_of(blob) for uuid, blob in self.blobs.items()}, True, 0)

    async def write(self, _array, changes):
        if self.error:
            raise self.error
        self.blobs = {uuid: blob for uuid, blob in (self.blobs | changes).items() if blob}


class Owner:
    """Its set has web with the variables "stored", and its libvirt with "local"."""

    def __init__(self, base):
        self.sets, self.area = StoredSets(base, "r"), Area()
        self.stored = Stamped(Stamp(3, 1), Bundle("", XML, "", zlib.compress(b"stored")))
        libvirt = MockLibvirt(base / "libvirt", "a", base, base / "logs")
        libvirt.write("etc/libvirt/qemu/web.xml", XML)
        libvirt.set_state("web", "local")
        self.run = Progress(Job("r", 2, Action.RUN), HostSetup())
        array = SimpleNamespace(running=[ME], last_join_epoch=2)
        self.state = SimpleNamespace(cluster=None, array=lambda _: array)
        self.commit(self.sets.put({"web": self.stored}))
        node = SimpleNamespace(
            stable_state=self.state, env=SimpleNamespace(me=ME), config=SimpleNamespace(name="a")
        )
        settings = SimpleNamespace(
            paths=SimpleNamespace(state_dir=base),
            failover=SimpleNamespace(libvirt_root=libvirt.root),
        )
        mailbox = SimpleNamespace(report=lambda: Report((self.run,)))
        self.migration = SetMigration(node, self.area, mailbox, lambda: settings)

    def commit(self, digest):
        config = FailoverConfig(Services((Volume("r"),), guests=("web",)))
        failover = Failover(
            config, ownership=Ownership(ME, (2,), Stage.RUNNING), definitions=digest
        )
        self.state.cluster = replace(kit.CLUSTER, level=10, failovers=(failover,))

    async def variables(self):
        digest = (await self.migration.index("r")).digests[UUID]
        return expanded(decode(await self.migration.read("r", UUID, digest), UUID).variables)

    async def is_copied(self):
        await self.migration.index("r")
        return self.migration.is_copied("r")


@pytest.fixture
async def owner(tmp_path):
    yield (made := Owner(tmp_path))
    made.migration.close()


async def test_the_files_of_an_earlier_run_do_not_count(owner):
    assert await owner.variables() == b"stored"


async def test_marked_files_count_unless_a_guest_may_be_arriving(owner):
    owner.sets.stamp("web", owner.stored, 0)
    owner.run = owner.run._replace(duty=DutyProgress(is_admitting=True))
    assert await owner.variables() == b"stored"
    owner.run = owner.run._replace(duty=DutyProgress())
    assert await owner.variables() == b"local"
    assert owner.sets.newest(["web"])["web"].stamp.epoch == 5


async def test_without_the_committed_set_only_a_guest_that_has_run_here_counts(owner):
    owner.sets.stamp("web", owner.stored, 0)
    owner.commit("0" * 16)
    with pytest.raises(GuestError, match="this host lacks them"):
        await owner.variables()
    owner.run = owner.run._replace(guests=(GuestProgress("web", GuestState.RUNNING),))
    assert await owner.variables() == b"local"


async def test_the_area_counts_only_when_it_has_just_the_guests_of_a_new_agent(owner):
    owner.area.blobs = {guest_uuid("db"): b"from an earlier attempt"}
    assert not await owner.is_copied()
    owner.run, owner.area.error = owner.run._replace(pool=("web",)), GuestAreaError("no writer")
    assert not await owner.is_copied()
    owner.area.error = None
    assert await owner.is_copied()
    assert owner.area.blobs == {UUID: encode(owner.stored.bundle)}


async def test_with_luks_the_sets_stay_whole_and_the_area_gets_only_encrypted_secrets(owner):
    job = owner.run.job._replace(spec=Spec(layers=(Layer(LayerKind.LUKS, "secret"),)))
    owner.run = owner.run._replace(job=job, pool=("web",), guests=(AT_HOME,))
    assert not await owner.is_copied()
    await owner.migration.write("r", {UUID: encode(Bundle("a", XML, sealed=WITHHELD))})
    assert (await owner.is_copied(), owner.area.blobs) == (False, {})
    await owner.migration.write("r", sealed := {UUID: encode(Bundle("a", XML, sealed=b"..."))})
    assert (await owner.is_copied(), owner.area.blobs) == (True, sealed)
    assert expanded(owner.sets.newest(["web"])["web"].bundle.variables) == b"local"
