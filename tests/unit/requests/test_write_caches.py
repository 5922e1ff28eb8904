"""The refusal of a cache that stays on, its cures, and the declaration of a protected one."""

from dataclasses import replace

import pytest

from mdcluster.control.verbs import CreateArgs, ManageArgs, MemberStep, Verb
from mdcluster.core.model.changes import SetProtectedCache
from mdcluster.core.model.features import required_level
from mdcluster.core.rules.arrays import apply_change
from mdcluster.errors import RequestError
from mdcluster.requests.write_caches import new_members
from tests.unit.host.caches.kit import Controller, ScsiDisk, Storage
from tests.unit.requests import kit

NEW, OTHER = "/dev/c", "/dev/d"


class Devices:
    md_raises_block_size = True

    def __init__(self):
        self.paths, self.former_paths = {}, {}

    async def look(self, paths):
        return {path: kit.device_scan(path, inode=ord(path[-1])) for path in paths}

    async def present(self):
        return {}


@pytest.fixture
def storage(tmp_path, monkeypatch):
    return Storage(tmp_path, monkeypatch)


def create(**more):
    return Verb.CREATE, CreateArgs("p", "new", 1, 2, (NEW, OTHER), force=True, **more)


def add(**more):
    return Verb.MANAGE, ManageArgs("p", "data", (MemberStep(Verb.ATTACH, NEW),), True, **more)


async def prepare(verb, args, *, dry_run=False, devices=None):
    builder = kit.request_builder(devices or Devices(), lambda: kit.view(kit.mirror()))
    requests = await builder.build_changes(verb, args)
    return requests, await builder.switch_off_caches(verb, requests, dry_run=dry_run)


@pytest.mark.parametrize("command", [create, add])
async def test_a_new_members_cache_is_switched_off_unless_it_is_declared(storage, command):
    storage.scsi("c", model := ScsiDisk())
    _, note = await prepare(*command(), dry_run=True)
    assert note.startswith(f"this switches off the write cache of {NEW}") and model.caches

    requests, note = await prepare(*command(protected_cache=(NEW,)))
    assert [m.path for m in new_members(requests) if m.protected_cache] == [NEW]
    assert not note and model.caches and required_level(requests[0].change) == 10

    requests, note = await prepare(*command())
    assert note.startswith(f"switched off the write cache of {NEW}") and not model.caches
    assert required_level(requests[0].change) < 10


@pytest.mark.parametrize("command", [create, add])
@pytest.mark.parametrize(
    ("kind", "cure"),
    [("box", "off at the storage"), ("lio", "write_back=false"), ("nvmet", "buffered_io=0")],
)
async def test_a_cache_that_stays_on_is_refused_despite_force(storage, command, kind, cure):
    if kind == "nvmet":
        storage.nvme("c", {"nvme0": Controller()}, model="Linux")
    else:
        storage.scsi("c", ScsiDisk(is_changeable=False))
    if kind == "lio":
        storage.put("c", {"device/vendor": "LIO-ORG", "device/scsi_level": "6"})
    with pytest.raises(RequestError) as raised:
        await prepare(*command())
    hint = raised.value.refusal.hint
    assert cure in hint and hint.endswith(f"add --protected-cache={NEW}")


async def test_a_declaration_covers_only_its_disk(storage):
    for name in "cd":
        storage.scsi(name, ScsiDisk(is_changeable=False))
    with pytest.raises(RequestError, match=f"cache of {OTHER} cannot"):
        await prepare(*create(protected_cache=(NEW,)))
    with pytest.raises(RequestError, match="/dev/e, which is not a new member"):
        await prepare(*create(protected_cache=("/dev/e",)))


async def test_a_disk_that_does_not_tell_is_refused(storage):
    storage.scsi("c", ScsiDisk(is_ready=False))
    with pytest.raises(RequestError, match="does not say whether"):
        await prepare(*add())


async def test_a_member_is_declared_and_the_declaration_withdrawn():
    state, devices = kit.mirror(), Devices()
    member = state.members[1]
    devices.paths = {member.device: "/dev/b"}
    after = state
    for field, on in (("protected_cache", True), ("volatile_cache", False)):
        args = ManageArgs("p", "data", (), **{field: ("/dev/b",)})
        (request,), _ = await prepare(Verb.MANAGE, args, devices=devices)
        assert request.change == SetProtectedCache(state.uuid, member.device, on)
        after = apply_change(after, request.change, others=())
        assert after == state.with_member(replace(member, protected_cache=on))
