"""The guest area follows libvirt, and the next owner follows the area. libvirt is a mock."""

import asyncio
import re
import shutil
from contextlib import nullcontext
from unittest.mock import patch

import pytest

from mdcluster.failover.guests.libvirt.domain import GuestError
from mdcluster.failover.guests.pool import packing, pool
from mdcluster.failover.guests.pool.bundles import decode, encode, expanded
from mdcluster.failover.guests.pool.imports import new_guests
from mdcluster.failover.guests.pool.receipts import Receipts
from mdcluster.failover.parts.part import PartError
from tests.support.failover_rig import until
from tests.support.guest_hosts import SPEC
from tests.support.mock_libvirt import guest_uuid, guest_xml

pytestmark = pytest.mark.extended


@pytest.fixture
async def part(host):
    host.define_all()
    host.set_state("web", "first")
    made = host.own()
    assert await made.is_up()
    return made


async def take_over(old, new):
    """The old owner loses its power."""
    await old.pool.follow()
    off = tuple(one.name for one in old.progress.guests if one.state == "off")
    for guest in old.running():
        old.crash(guest)
    await until(lambda: not old.running())
    made = new.own(old.progress.pool, off, old.progress.job.epoch + 1)
    assert await made.is_up()
    return made


async def shut_down(host, part, guest):
    host.virsh("destroy", guest)
    assert await part.is_up()


async def test_a_guest_joins_if_it_has_a_disk_on_the_arrays(hosts, part):
    a, b = hosts
    a.share_disk("/dev/sdz", a.root / "local")
    for name, disk in {"mail": "/dev/md/r3", "101": "/dev/md/r4", "own": "/dev/sdz"}.items():
        a.define(guest_xml(name, disk))
    a.virsh("start", "mail")
    assert await part.is_up()
    assert a.progress.pool == ("web", "db", "101", "mail")
    await take_over(a, b)
    assert b.running() == ["db", "mail", "web"] and b.definition("101") and not b.definition("own")


async def test_a_change_is_stored_without_waiting_for_a_poll(host, part, monkeypatch):
    monkeypatch.setattr(pool, "POLL_S", 600)
    changes = []
    watch = asyncio.create_task(host.pool.watch(lambda: changes.append(1)))
    for text in ("second", "third"):
        host.write(host.tpm("web"), text)
        await until(lambda: [*map(expanded, host.stored("web").tpm.values())] == [text.encode()])  # noqa: B023
    assert not changes
    host.virsh("attach-disk", "web", "/dev/md/r3", "vdb", "--live")
    await until(lambda: "/dev/md/r3" in host.stored("web").running_xml and changes)
    watch.cancel()


async def test_the_running_disks_come_back_until_the_guest_is_shut_down(hosts, part):
    a, b = hosts
    a.virsh("attach-disk", "web", "/dev/md/r3", "vdb", "--live")
    a.virsh("blockcopy", "web", "vda", "/dev/md/r4", "--blockdev", "--transient-job", "--pivot")
    a.define(edited := guest_xml("web", "/dev/md/r1", mib=80))
    part = await take_over(a, b)
    assert b.live_disks("web") == {"vda": "/dev/md/r4", "vdb": "/dev/md/r3"}
    assert "81920" in b.live_definition("web") and b.files.definition("web") == edited

    b.crash("web")
    await until(lambda: not b.pid("web"))
    b.define(guest_xml("web", "/dev/md/r1", mib=96))
    assert await part.is_up()
    assert b.live_disks("web") == {"vda": "/dev/md/r4", "vdb": "/dev/md/r3"}
    await shut_down(b, part, "web")
    await b.pool.follow()
    assert not b.stored("web").running_xml


async def test_a_deleted_guest_goes_from_every_host_and_a_renamed_one_keeps_its_files(hosts, part):
    a, b = hosts
    part = await take_over(a, b)
    b.virsh("destroy", "db")
    b.virsh("undefine", "db", "--nvram")
    await shut_down(b, part, "web")
    b.virsh("domrename", "web", "db")
    b.virsh("start", "db")
    assert await part.is_up()
    assert (b.progress.pool, [*b.area]) == (("db",), [guest_uuid("web")])
    await take_over(b, a)
    assert (a.running(), a.definition("web"), a.state("web")) == (["db"], "", ("first", "first"))
    assert a.live_disks("db") == {"vda": "/dev/md/r1"}


async def test_a_transient_guest_is_protected_while_it_runs(hosts, part):
    a, b = hosts
    a.virsh("undefine", "web", "--keep-nvram")
    part = await take_over(a, b)
    b.crash("web")
    await until(lambda: not b.pid("web"))
    assert await part.is_up()
    assert b.pid("web") and not b.definition("web") and b.state("web") == ("first", "first")
    await shut_down(b, part, "web")
    await b.pool.follow()
    assert (b.progress.pool, [*b.area]) == (("db",), [guest_uuid("db")])


async def test_no_file_of_an_earlier_run_defines_a_guest(hosts, part):
    a, b = hosts
    await take_over(a, b)
    b.set_state("web", "second")
    b.define(edited := guest_xml("web", "/dev/md/r1", mib=80))
    a.define(guest_xml("web", "/dev/md/r3"))
    a.define(guest_xml("former", "/dev/md/r4"))
    a.write(volatile := a.tpm("web").with_name("tpm2-00.volatilestate"))
    await take_over(b, a)
    assert (a.state("web"), a.files.definition("web")) == (("second", "second"), edited)
    assert not volatile.exists() and a.progress.pool == ("web", "db") and a.definition("former")


async def test_a_disk_outside_the_arrays_is_used_only_on_the_host_that_wrote_it(hosts, part):
    a, b = hosts
    for host in hosts:
        host.share_disk("/var/overlay", host.root / "local")
        host.install_hook()
    a.virsh("snapshot-create-as", "web", "--disk-only", "--diskspec=vda,file=/var/overlay")
    for _ in range(2):  # A host that has only restored the guest does not become its author.
        await take_over(a, b)
        assert b.running() == ["db"] and "/var/overlay" in b.note("web").detail
        assert b.virsh("start", "web", check=False).returncode
        await take_over(b, a)
        assert a.live_disks("web") == {"vda": "/var/overlay"}


async def test_a_former_self_that_runs_on_the_new_owner_is_left_alone(hosts, part):
    a, b = hosts
    b.share_disk("/dev/sdz", b.root / "local")
    b.define(guest_xml("web", "/dev/sdz"))
    b.virsh("start", "web")
    part, former = await take_over(a, b), b.pid("web")
    assert "runs on this host, with other disks" in b.note("web").detail
    assert "/dev/md/r1" in b.stored("web").xml and b.pid("web") == former
    await shut_down(b, part, "web")
    assert (b.live_disks("web"), b.state("web")) == ({"vda": "/dev/md/r1"}, ("first", "first"))


async def test_a_guest_without_a_whole_bundle_starts_only_on_its_author(hosts, part):
    a, b = hosts
    b.define_all()
    await part.stop()
    a.area[guest_uuid("web")] = encode(a.stored("web").stub())
    a.area[guest_uuid("db")] = b"damaged"
    with pytest.raises(PartError, match=r"web does not run: .* move it to a, where it last ran"):
        await b.own(epoch=2).is_up()
    assert "its definition on the array is damaged" in b.note("db").detail
    assert await a.own(epoch=3).is_up()
    assert a.running() == ["web"] and not a.stored("web").is_stub


async def test_a_guest_beyond_the_limit_is_reported(host, part, monkeypatch):
    monkeypatch.setattr(pool, "GUESTS_MAX", 2)
    host.define(guest_xml("mail", "/dev/md/r3"))
    assert await part.is_up()
    assert "mail is not protected" in host.progress.pool_problems[0] and len(host.area) == 2


async def test_deleted_files_come_back_instead_of_blank_ones(hosts, part):
    a, b = hosts
    a.variables("web").unlink()
    shutil.rmtree(a.tpm("web").parent)
    await take_over(a, b)
    assert b.state("web") == ("first", "first")


async def test_a_state_that_changes_during_a_reading_is_read_again(host, part, monkeypatch):
    host.set_state("web", "torn")
    monkeypatch.setattr(packing.time, "sleep", lambda _: host.set_state("web", "whole"))
    await host.pool.follow()
    assert expanded(host.stored("web").variables) == b"whole"


async def test_a_link_in_place_of_the_variables_is_not_followed(hosts, part):
    a, b = hosts
    for host in hosts:
        host.write(host.variables("web")).unlink()
        host.variables("web").symlink_to(host.write("etc/other", "kept"))
    a.virsh("attach-disk", "web", "/dev/md/r3", "vdb", "--live")
    await take_over(a, b)
    assert "symbolic links" in a.progress.pool_problems[0] and "vdb" in b.live_disks("web")
    assert (b.state("web")[0], (b.root / "etc/other").read_text()) == ("first", "kept")


@pytest.mark.parametrize(
    ("importer", "is_edited", "wanted"),
    [(0, False, "second"), (1, False, "second"), (1, True, "by hand"), (0, True, None)],
)
async def test_a_new_failover_on_an_old_area_takes_the_newer_files(
    hosts, part, importer, is_edited, wanted
):
    (a, b), host = hosts, hosts[importer]
    part = await take_over(a, b)
    b.set_state("web", "second")
    await part.stop()
    if is_edited:
        host.set_state("web", "by hand")
    digests = {x.name: (x.uuid, x.digest) for x in b.progress.guests}
    arguments = host.files, Receipts(host.state_dir, "g"), SPEC, (), digests
    if wanted is None:
        with pytest.raises(GuestError, match="from an earlier failover, and this host another"):
            new_guests(*arguments, takes_all=True)
        return
    new_guests(*arguments, takes_all=True)
    assert await host.own(epoch=3, is_import=True).is_up()
    assert host.state("web") == (wanted, wanted)


@pytest.mark.parametrize(("first", "second"), [("web", "db"), ("db", "web")])
@pytest.mark.parametrize("is_swap", [False, True])
async def test_a_guest_may_take_a_name_that_has_only_just_become_free(
    hosts, part, first, second, is_swap
):
    b, a = hosts
    part = await take_over(b, a)  # The first owner would import whatever it has.
    for guest in (first, second):
        await shut_down(a, part, guest)
    a.virsh("domrename", first, "spare") if is_swap else a.virsh("undefine", first, "--nvram")
    a.virsh("domrename", second, first)
    if is_swap:
        a.virsh("domrename", "spare", second)
    await take_over(a, b)
    wanted = {first: guest_uuid(second)} | ({second: guest_uuid(first)} if is_swap else {})
    assert await b.wrapper.uuids() == wanted and {*a.area} == {*wanted.values()}


async def test_a_new_guest_replaces_a_transient_one_of_its_name(hosts, part):
    a, b = hosts
    a.virsh("undefine", "web", "--keep-nvram")
    assert await part.is_up()
    a.virsh("destroy", "web")
    other = guest_xml("web", "/dev/md/r3").replace(guest_uuid("web"), guest_uuid("other"))
    a.virsh("create", a.write("mock/new.xml", other))
    assert await part.is_up()
    await take_over(a, b)
    assert b.live_disks("web") == {"vda": "/dev/md/r3"} and guest_uuid("web") not in a.area


@pytest.mark.parametrize("absent", ["agent", "daemon"])
async def test_a_guest_joins_that_is_defined_during_a_restart(hosts, part, absent):
    host, part = hosts[1], await take_over(*hosts)
    if absent == "agent":
        part = host.part()
    else:
        host.mailbox.write((plan := host.mailbox.plan())._replace(pools=()))
        with patch.object(host, "read_area"):
            await host.pool.follow()
        host.mailbox.write(plan)
    host.define(guest_xml("mail", "/dev/md/r3"))
    assert await part.is_up()
    assert host.stored("mail") and host.note("mail").state == "off"


@pytest.mark.parametrize("trouble", ["edited", "no receipt yet", "libvirtd is late"])
async def test_a_deleted_guest_makes_room_for_a_new_one_of_its_name(hosts, part, trouble):
    a, b = hosts
    if trouble == "no receipt yet":  # The host dies just after it has defined the guests.
        shutil.rmtree(a.state_dir)
    with patch.object(Receipts, "put") if trouble == "no receipt yet" else nullcontext():
        await part.stop()
        assert await a.own(epoch=2).is_up()
        part = await take_over(a, b)
    if trouble == "edited":
        a.define(guest_xml("web", "/dev/md/r1", mib=80))
    b.virsh("destroy", "web")
    b.virsh("undefine", "web", "--nvram")
    b.define(guest_xml("web", "/dev/md/r3").replace(guest_uuid("web"), guest_uuid("other")))
    b.virsh("start", "web")
    assert await part.is_up()
    await part.stop()

    part = a.own(epoch=9)
    if trouble == "libvirtd is late":
        a.switch("stopped")
        await a.pool.remove_leftovers(a.wrapper, await a.pool.follow())
        a.switch("stopped", False)
    assert await part.is_up()
    assert a.pid("web") and a.live_disks("web") == {"vda": "/dev/md/r3"}


async def test_a_new_guest_stays_off_although_its_name_was_that_of_a_running_one(hosts, part):
    host, part = hosts[1], await take_over(*hosts)
    host.virsh("destroy", "web")
    host.virsh("undefine", "web", "--nvram")
    host.define(guest_xml("web", "/dev/md/r3").replace(guest_uuid("web"), guest_uuid("other")))
    assert await part.is_up()
    assert guest_uuid("other") in host.area and host.running() == ["db"]


async def test_a_guest_without_uefi_takes_no_variables_of_a_renamed_guest(host, part):
    await shut_down(host, part, "web")
    host.virsh("domrename", "web", "former")
    xml = guest_xml("web", "/dev/md/r3").replace(guest_uuid("web"), guest_uuid("other"))
    host.define(re.sub("<loader.*</nvram>", "", xml, flags=re.DOTALL))
    assert await part.is_up()
    assert not decode(host.area[guest_uuid("other")], guest_uuid("other")).variables
