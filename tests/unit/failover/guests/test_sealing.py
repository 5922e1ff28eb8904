"""With LUKS, a guest's secrets reach the next owner, but never the guest area in clear."""

import re
import zlib
from dataclasses import replace
from pathlib import Path

import pytest

from mdcluster.core.model.failover import Duty, Layer, LayerKind
from mdcluster.core.model.places import Share
from mdcluster.failover.guests.libvirt.domain import GuestError, parse_domain
from mdcluster.failover.guests.pool import sealing, sealing_keys
from mdcluster.failover.guests.pool.bundles import Bundle, decode, encode
from mdcluster.failover.guests.pool.sealing import WITHHELD, seal, sealing_problems, unseal
from mdcluster.failover.host.commands import CommandOutcome
from mdcluster.failover.model.records import VolumeSpec
from mdcluster.failover.parts.part import PartError
from tests.support.failover_rig import until
from tests.support.guest_hosts import SPEC
from tests.support.mock_libvirt import guest_uuid, guest_xml

LUKS, LVM = Layer(LayerKind.LUKS, "secret"), Layer(LayerKind.LVM, "vg")
MOUNT = VolumeSpec("/dev/mapper/secret", "/srv")
BARE = SPEC._replace(layers=(LUKS,))
WITH_GROUP = SPEC._replace(layers=(LUKS, LVM))
WITH_MOUNT = BARE._replace(volumes=(*SPEC.volumes, MOUNT))
DEVICES = """<graphics type='vnc' passwd='hunter2'/>"""
XML = guest_xml("web", "/dev/md/r1", devices=DEVICES)
BUNDLE = Bundle("a", XML, "", zlib.compress(b"uefi"), {"tpm2/state": zlib.compress(b"tpm")})
FIXTURE = Path(__file__).parents[3] / "fixtures/sealed-bundle-2"


class Storage:
    """The LUKS device of both hosts, with a volume group and a file system that they share."""

    def __init__(self, hosts, folder):
        self.tags, self.volumes, self.is_failing = [], ["/dev/mapper/secret"], False
        self.key_file = folder / sealing_keys.KEY_FILE
        folder.mkdir()
        for host in hosts:
            self._map(host, "dm-8", "secret", "CRYPT-LUKS2-1", "md_r")
            self._map(host, "dm-9", "vg-a", "LVM-1", "dm-8")
            (host.root / "srv").symlink_to(folder)
            host.write("proc/1/mountinfo", "9 1 253:8 / /srv rw - xfs /dev/mapper/secret rw\n")
            host.commands.run = self._with_lvm(host.commands.run)

    def _map(self, host, device, name, uuid, below):
        block = host.root / "sys/class/block"
        for key, value in {"dm/name": name, "dm/uuid": uuid, "dev": f"253:{device[3:]}"}.items():
            host.write(f"sys/class/block/{device}/{key}", value)
        for link, target in (f"{device}/slaves", below), (f"{below}/holders", device):
            (block / link).mkdir(parents=True, exist_ok=True)
            (block / link / target).symlink_to(block / target)

    def _with_lvm(self, plain):
        async def run(*argv):
            if argv[0] != "lvm":
                return await plain(*argv)
            if self.is_failing:
                return CommandOutcome(5, "  read failed\n")
            self.tags += [x.removeprefix("--addtag=") for x in argv if x.startswith("--addtag=")]
            rows = (f"  vg|{','.join(self.tags)}|{volume}\n" for volume in self.volumes)
            return CommandOutcome(0, "".join(rows))

        return run


@pytest.fixture
def storage(hosts, tmp_path):
    hosts[0].define(XML)
    hosts[0].set_state("web", "first")
    return Storage(hosts, tmp_path / "volume")


def use(host, spec, *, may_seal=True):
    host.mailbox.write(host.mailbox.plan()._replace(may_seal=may_seal))
    host.record(job=host.progress.job._replace(spec=spec._replace(guests=("web",))))


async def start(host, spec, epoch=1):
    part = host.own(("web",), epoch=epoch)
    use(host, spec)
    assert await part.is_up()
    return part


async def lose(host):
    host.crash("web")
    await until(lambda: not host.running())


def has_secrets_in_clear(host):
    stored = host.stored("web")
    return bool(stored.tpm or stored.variables or "hunter2" in stored.xml + stored.running_xml)


@pytest.mark.parametrize("spec", [WITH_GROUP, WITH_MOUNT], ids=["tag", "file"])
async def test_the_next_owner_gets_the_secrets_with_the_key_inside_luks(hosts, storage, spec):
    a, b = hosts
    await start(a, spec)
    assert not has_secrets_in_clear(a) and not a.progress.pool_problems
    if spec is WITH_MOUNT:
        assert storage.key_file.stat().st_mode & 0o777 == 0o600
    await lose(a)
    await start(b, spec, epoch=2)
    assert b.running() == ["web"] and "hunter2" in b.definition("web")
    assert (b.root / b.tpm("web")).read_text() == (a.root / a.tpm("web")).read_text()
    assert not has_secrets_in_clear(b) and len(storage.tags) == (spec is WITH_GROUP)


async def test_a_running_failover_that_gains_luks_seals_what_it_has_stored(host, storage):
    await start(host, SPEC)
    assert has_secrets_in_clear(host) and not storage.tags
    use(host, WITH_GROUP)
    await host.pool.follow()
    assert not has_secrets_in_clear(host)


async def test_nothing_is_sealed_until_every_node_could_open_it(host, storage):
    part = host.own(("web",))
    use(host, WITH_GROUP, may_seal=False)
    assert await part.is_up() and has_secrets_in_clear(host) and not storage.tags
    use(host, WITH_GROUP)
    await host.pool.follow()
    assert not has_secrets_in_clear(host) and host.stored("web").is_stub


async def start_unsealed(host, spec):
    part = host.own(("web",))
    use(host, spec, may_seal=False)
    assert await part.is_up()


async def test_without_a_key_the_rise_of_the_level_takes_no_secrets_off_the_array(hosts, storage):
    a, b = hosts
    await start_unsealed(a, BARE)
    use(a, BARE)
    await a.pool.follow()
    a.set_state("web", "second")
    await a.pool.follow()
    assert "web stays unencrypted" in a.progress.pool_problems[0]
    await lose(a)
    await start(b, BARE, epoch=2)
    assert b.running() == ["web"] and b.state("web") == ("second", "second")
    assert has_secrets_in_clear(b)


async def test_the_owner_makes_the_key_for_which_another_holder_waits(hosts, storage):
    (holder, owner), web = hosts, (guest_uuid("web"),)
    await start_unsealed(holder, WITH_GROUP)
    holder.assign(1, Duty.SHARE, share=Share("b", web, ()))
    use(holder, WITH_GROUP)
    await holder.pool.follow()
    assert has_secrets_in_clear(holder) and not holder.progress.pool_problems

    owner.own(("web",))
    share = Share("b", (), (), foreign=web, is_owner=True, may_change=True)
    owner.assign(1, Duty.SHARE, share=share)
    use(owner, WITH_GROUP)
    await owner.pool.follow()
    holder.now_ms += sealing_keys.RECHECK_MS
    await holder.pool.follow()
    assert not has_secrets_in_clear(holder) and holder.stored("web").sealed != WITHHELD


async def test_a_converted_bundle_is_sealed_once_the_layers_are_open(host, storage):
    part, plain = host.own((), is_import=False), host.blobs.put(encode(BUNDLE))
    use(host, WITH_GROUP)
    uuid = guest_uuid("web")
    assert await host.pool.seal(uuid, plain) == ""
    await part.start()
    stored = decode(host.blobs.get(await host.pool.seal(uuid, plain)), uuid)
    key = bytes.fromhex(storage.tags[0].removeprefix(sealing_keys.TAG_PREFIX))
    assert not (stored.tpm or stored.variables) and unseal(stored, [key]) == BUNDLE
    use(host, BARE)
    with pytest.raises(GuestError, match="--with-array"):
        await host.pool.seal(uuid, plain)


@pytest.mark.parametrize("lack", ["place", "plain volume", "read-only", "library"])
async def test_without_a_key_nothing_secret_is_stored_and_no_other_host_starts_blank(
    hosts, storage, monkeypatch, lack
):
    (a, b), spec = hosts, BARE if lack == "place" else WITH_GROUP
    if lack == "plain volume":
        storage.volumes.append("/dev/md_other")
    elif lack == "read-only":
        a.write("sys/class/block/md_r/ro", "1")
    elif lack == "library":
        monkeypatch.setattr(sealing, "find_spec", lambda _: None)
    await start(a, spec)
    cause = {"read-only": "read-only", "library": "mdcluster[luks]"}.get(lack, "--with-array")
    assert cause in a.progress.pool_problems[0] and a.running() == ["web"]
    assert a.stored("web").sealed == WITHHELD and not has_secrets_in_clear(a) and not storage.tags
    await lose(a)
    with pytest.raises(PartError, match="no key for its TPM and passwords; move it to a"):
        await start(b, spec, epoch=2)
    assert not b.running()
    await start(a, spec, epoch=3)
    assert a.running() == ["web"]


async def test_a_key_that_cannot_be_read_is_not_replaced(hosts, storage):
    a, b = hosts
    await start(a, WITH_GROUP)
    await lose(a)
    before, storage.is_failing = {**a.area}, True
    for epoch, host in enumerate(hosts, 2):
        with pytest.raises(PartError, match="cannot read the key"):
            await start(host, WITH_GROUP, epoch)
    assert a.area == before and not a.running() and not b.running()


async def test_no_key_is_written_below_a_mount_point_that_is_not_mounted(host, storage):
    await start(host, SPEC)
    host.write("proc/1/mountinfo", "")
    use(host, WITH_MOUNT)
    await host.pool.follow()
    assert "/srv is not mounted" in host.progress.pool_problems[0]
    assert not storage.key_file.exists()


async def test_the_owner_puts_a_deleted_key_file_back(host, storage):
    await start(host, WITH_MOUNT)
    key, before = storage.key_file.read_text(), {**host.area}
    storage.key_file.unlink()
    host.now_ms += sealing_keys.RECHECK_MS
    await host.pool.follow()
    assert (storage.key_file.read_text(), host.area) == (key, before)


async def test_a_host_that_shares_the_arrays_reads_the_key_but_makes_none(hosts, storage):
    a, b = hosts
    b.own(("web",))
    use(b, WITH_GROUP)
    assert (await b.pool._keys.sealing_for(BUNDLE, is_alone=False)).key is None
    assert not storage.tags
    await start(a, WITH_GROUP)
    b.now_ms += sealing_keys.RECHECK_MS
    assert "hunter2" in (await b.pool._keys.opened(a.stored("web"))).xml


def test_a_stored_sealed_bundle_opens_only_whole_and_with_its_key():
    key = bytes(range(32))
    stored = decode(FIXTURE.read_bytes(), guest_uuid("web"))
    opened = unseal(stored, [bytes(32), key])
    assert (opened.variables, opened.tpm) == (BUNDLE.variables, BUNDLE.tpm)
    assert "hunter2" in opened.xml and "hunter2" not in stored.xml
    assert unseal(stored, [bytes(32)]) is None
    assert unseal(replace(stored, sealed=stored.sealed[:-1]), [key]) is None
    assert encode(seal(BUNDLE, key)) == encode(seal(BUNDLE, key))
    assert seal(BUNDLE, key).sealed[:12] != seal(replace(BUNDLE, author="b"), key).sealed[:12]


def test_only_passwords_and_cookies_are_blanked():
    xml = """<a><d>passwd="x</d><g passwd="1'"/><cookie name='s'>2</cookie><t> passwd="</t></a>"""
    assert sealing.without_passwords(xml) == xml.replace('"1\'"', "'-'").replace(">2<", ">-<")


def test_the_check_names_a_missing_place_or_library_only_for_guests_with_secrets(monkeypatch):
    def texts(spec, xml):
        return [one.text for one in sealing_problems(spec, [parse_domain(xml)])]

    plain = re.sub(r"<(nvram|tpm)\b.*</\1>", "", guest_xml("web", "/dev/md/r1"))
    with_password = sealing.without_passwords(plain.replace("</devices>", f"{DEVICES}</devices>"))
    assert texts(BARE, plain) == texts(SPEC, XML) == texts(WITH_GROUP, XML) == []
    assert texts(WITH_MOUNT, XML) == []
    for spec, xml in (BARE, with_password), (SPEC._replace(layers=(LVM, LUKS)), XML):
        assert texts(spec, xml) == [f"guest web: {sealing.NO_PLACE}"]
    monkeypatch.setattr(sealing, "find_spec", lambda _: None)
    assert (texts(WITH_GROUP, XML), texts(WITH_GROUP, plain)) == ([sealing.NO_LIBRARY], [])
