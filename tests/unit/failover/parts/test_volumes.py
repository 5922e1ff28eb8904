"""The guests' volumes on one of several hosts. `tests/vm/test_shared_volumes.py` has real LVM."""

import asyncio
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest

from mdcluster.core.model.failover import Action, Duty
from mdcluster.core.model.places import Share
from mdcluster.failover.host.commands import CommandOutcome
from mdcluster.failover.model.records import Assignment, Job, Plan, Progress, Spec, VolumeSpec
from mdcluster.failover.parts import volumes as module
from mdcluster.failover.parts.part import PartError
from mdcluster.failover.parts.volumes import Volumes, VolumeUse
from tests.support.mapper_host import LVM, SETUP, MapperHost
from tests.unit.limits import until

SPEC = Spec((VolumeSpec("data"),), layers=(LVM,), libvirt=True)
PLAIN = "-wi", 8, "linear"


class LvmHost(MapperHost):
    """`metadata` has each volume's attributes, size and type."""

    def __init__(self, root):
        super().__init__(root)
        self.metadata, self.stale_listings = dict.fromkeys(("web", "db", "spare"), PLAIN), []
        self.stubs, self.polls, self.is_held = {}, 0, False
        self.volumes = Volumes(
            self.host, SimpleNamespace(progress=Progress(Job("g", 1, Action.RUN, SPEC), SETUP))
        )

    async def run(self, program, *words):
        if words[0] in ("lvmconfig", "tags"):
            return await super().run(program, *words)
        verb = words[0] if program in ("lvm", "dmsetup") else program
        self.steps.append(verb if verb != "lvchange" else " ".join(words[2:]))
        if verb in self.failing:
            return CommandOutcome(5, "  it is broken")
        return CommandOutcome(0, await getattr(self, f"_{verb}")(*words) or "")

    async def _dd(self, _, target, *__):
        self.polls += 1
        while self.is_held:  # noqa: ASYNC110
            await asyncio.sleep(0.001)
        self.write(Path(target.removeprefix("of=")), str(self.metadata))

    async def _vgs(self, *_):
        return "/dev/md_data|1\nmy-vg|0|0|0|"

    async def _lvs(self, *_):
        metadata = self.stale_listings.pop() if self.stale_listings else self.metadata
        return "\n".join(f"{x}|{x}|{a}|{size}|{kind}|x" for x, (a, size, kind) in metadata.items())

    async def _vgchange(self, *_):
        await self._lvchange(*(f"my-vg/{name}" for name in self.metadata))

    async def _lvchange(self, *words):
        for name in (one.removeprefix("my-vg/") for one in words if one.startswith("my-vg/")):
            if "--activate=n" in words:
                await self._remove("--", f"my--vg-{name}")
                continue
            if f"my--vg-{name}" not in self.dirs:
                self.map(f"my--vg-{name}", f"LVM-{'g' * 32}{name}", "md_data")
            self.write(self.dirs[f"my--vg-{name}"] / "size", str(self.metadata[name][1]))

    async def _info(self, *_):
        uuids = {x: (self.dirs[x] / "dm/uuid").read_text() for x in self.dirs if "-" in x}
        rows = (uuids | self.stubs).items()
        return "\n".join(f"{name}|{uuid}|{int(name in self.busy)}|L--w" for name, uuid in rows)

    async def _create(self, *words):
        for name, uuid, _, _, table in (x.split(",") for x in words[-1].split(";")[:-1]):
            if table:
                self.map(name, uuid, table.split()[3].removeprefix("/dev/mapper/"))
            else:
                self.stubs[name] = uuid

    async def _remove(self, *words):
        for name in {*words} - self.busy:
            self.stubs.pop(name, None)
            if own := self.dirs.pop(name, None):
                for link in [*self.root.glob(f"sys/block/*/holders/{own.name}")]:
                    link.unlink()
                shutil.rmtree(own)

    async def _wipe_table(self, *_):
        pass

    @property
    def mapped(self):
        return {x.removeprefix("my--vg-") for x in self.dirs if x.startswith("my--vg-")}

    def size(self, name):
        return int((self.dirs[f"my--vg-{name}"] / "size").read_text())

    def want(self, *, is_owner=False, duty=Duty.SHARE, placed="db", foreign="web"):
        may_change = is_owner and duty is not Duty.YIELD
        lists = (placed,), (), (foreign,) if foreign else ()
        assignment = Assignment(1, duty, share=Share("a", *lists, is_owner, may_change))
        names = (frozenset(("my-vg", name) for name in one) for one in lists)
        self.volumes.want(VolumeUse(assignment, *names))

    async def settle(self, **use):
        self.want(**use)
        await until(lambda: self.volumes.is_settled)
        return self.volumes.error

    async def poll(self, times):
        goal = self.polls + times
        await until(lambda: self.polls >= goal)

    @property
    def is_locked(self):
        return self.host.lvm_locks.holds("my-vg")


@pytest.fixture
async def host(tmp_path, monkeypatch):
    monkeypatch.setattr(module, "POLL_S", 0.001)
    monkeypatch.setattr(module, "RETRY_S", 0.001)
    made = LvmHost(tmp_path)
    watch = asyncio.create_task(made.volumes.watch(lambda: None))
    yield made
    assert watch.cancel()
    made.host.lvm_locks.follow(())
    for keeper in made.host.lvm_locks._dismissed:
        keeper.wait()


async def test_a_holder_maps_only_its_guests_volumes_and_then_reads_only_the_header(host):
    assert await host.settle() == ""
    assert host.mapped == {"db"} and host.is_locked
    await host.settle(placed="web", foreign="db")
    assert host.mapped == {"web"}
    await host.poll(6)
    host.steps.clear()
    await host.poll(3)
    assert {*host.steps} == {"dd"}


async def test_a_grown_volume_is_refreshed_even_if_the_first_listing_was_old(host):
    await host.settle()
    await host.poll(6)
    host.stale_listings = [{**host.metadata}]
    host.metadata["db"] = "-wi", 16, "linear"
    await until(lambda: host.size("db") == 16)
    assert [x for x in host.steps if "refresh" in x] == ["--nolocking --refresh my-vg/db"]


async def test_a_start_gets_the_present_size_without_a_poll(host, monkeypatch):
    monkeypatch.setattr(module, "POLL_S", 1000)
    await host.settle()
    host.metadata["db"] = "-wi", 16, "linear"
    await host.volumes.prepare([("my-vg", "db")])
    assert host.size("db") == 16
    with pytest.raises(PartError, match="my-vg/gone does not exist"):
        await host.volumes.prepare([("my-vg", "gone")])


@pytest.mark.parametrize(
    ("now", "is_cut_off"),
    [(None, True), (("rwi", 8, "raid1"), True), (("owi", 8, "linear"), False)],
)
async def test_a_map_that_no_longer_leads_to_the_volumes_data_is_ended(host, now, is_cut_off):
    await host.settle()
    host.busy.add("my--vg-db")
    host.metadata = {"db": now} if now else {"web": PLAIN}
    await host.poll(8)
    assert ("wipe_table" in host.steps) is is_cut_off


async def test_a_new_owner_keeps_the_lock_until_it_has_guarded_the_other_volumes(host):
    await host.settle()
    host.failing.add("create")
    assert "dmsetup create has failed" in await host.settle(is_owner=True)
    assert host.is_locked
    host.failing.clear()
    await until(lambda: not host.is_locked)
    assert host.mapped == {"db", "web", "web-elsewhere-web", "spare"}
    assert {"my--vg-web-real", "my--vg-pvmove0"} <= host.stubs.keys()

    await host.settle(is_owner=True, foreign="")
    assert host.mapped == {"db", "web", "spare"} and not host.stubs


async def test_a_lock_for_a_new_turn_is_not_released_by_the_last_turns_poll(host):
    await host.settle(is_owner=True)
    moving = Assignment(2, Duty.SHARE, share=Share("a", is_owner=True))
    host.mailbox.write(Plan(SETUP, jobs=(Job("g", 1, Action.RUN, SPEC, assignment=moving),)))
    while not await host.volumes.lock():  # noqa: ASYNC110
        await asyncio.sleep(0)
    await host.poll(6)
    assert host.is_locked


async def test_a_new_owner_can_repair_a_volume_that_does_not_activate(host):
    await host.settle()
    host.failing.add("vgchange")
    assert "it is broken" in await host.settle(is_owner=True)
    assert not host.is_locked


@pytest.mark.parametrize(
    ("volume", "cause"),
    [
        (("owi", 8, "linear"), "has a snapshot"),
        (("swi", 8, "linear"), "is a snapshot"),
        (("Vwi", 8, "thin"), "is of the type thin"),
        (("-wI", 8, "linear"), "is being moved by pvmove"),
    ],
)
async def test_a_volume_that_is_not_plain_anchors_only_its_own_guest(host, volume, cause):
    host.metadata["db"] = volume
    error = await host.settle(is_owner=True, duty=Duty.YIELD)
    assert error == f"the volume my-vg/db {cause}, so its guest must stay on the owner"
    assert host.volumes.anchor([("my-vg", "web")]) is None
    await host.settle()
    with pytest.raises(PartError, match="only the failover's owner"):
        await host.volumes.prepare([("my-vg", "db")])
    assert not host.mapped


async def test_the_owner_cannot_yield_while_a_volume_of_no_guest_is_open(host):
    await host.settle()
    await host.settle(is_owner=True)
    host.busy.add("my--vg-spare")
    assert "my--vg-spare is still active" in await host.settle(is_owner=True, duty=Duty.YIELD)
    host.busy.clear()
    await until(lambda: not host.volumes.error)
    assert host.mapped == {"db"} and not host.stubs and host.is_locked


async def test_held_io_keeps_a_turn_unconfirmed_and_a_stop_does_not_wait_for_it(host):
    host.is_held = True
    host.want()
    await host.poll(1)
    assert host.is_locked and not host.volumes.is_settled
    host.volumes.rest()
    await until(lambda: not host.volumes._mutex.locked())
    assert not host.mapped
