"""Whether a guest's disk is on a failover's arrays, on the owner and on a standby."""

import os
from pathlib import Path

import pytest

from mdcluster.core.model.failover import Layer, LayerKind
from mdcluster.failover.guests.checks import checks, locations
from mdcluster.failover.guests.checks.locations import Location, Locator
from mdcluster.failover.guests.libvirt.domain import parse_domain
from mdcluster.failover.host.commands import CommandOutcome
from mdcluster.failover.model.records import Spec, VolumeSpec
from tests.support import guest_hosts
from tests.support.mock_libvirt import disk_xml, guest_xml

ON, HERE, OUTSIDE = Location.ON_ARRAYS, Location.ON_ARRAYS_HERE, Location.OUTSIDE
SPEC = Spec(
    (VolumeSpec("data"), VolumeSpec("/dev/mapper/my--vg-images", "/srv/images")),
    layers=(Layer(LayerKind.LVM, "my-vg"),),
)
MOUNTS = """\
1 0 8:1 / / rw - ext4 /dev/sda1 rw
2 1 253:1 / /srv/images rw - ext4 /dev/mapper/my--vg-images rw
3 2 8:2 / /srv/images/scratch rw - ext4 /dev/sda2 rw
4 1 253:0 / /mnt/by-hand rw - ext4 /dev/mapper/my--vg-web rw
5 1 0:50 / /mnt/nas rw - nfs4 nas:/vm rw
"""


def link(host, path, target):
    (file := host.root / path.lstrip("/")).parent.mkdir(parents=True, exist_ok=True)
    file.symlink_to(target)


@pytest.fixture
def owner(host, monkeypatch):
    """The array data has a partition with my-vg. The array data2 and the disk sda are foreign.

    Device nodes need privileges, so a file in /dev holds its number instead.
    """

    def device(name, number, **attributes):
        host.write(f"dev/{name}", number)
        for key, value in {"dev": number, "size": "8", **attributes}.items():
            host.write(f"sys/class/block/{name}/{key.replace('_', '/')}", value)

    def device_number(root, path):
        file = root / path.lstrip("/")
        return file.read_text() if path.startswith("/dev/") and file.is_file() else ""

    monkeypatch.setattr(locations, "device_number", device_number)
    device("md_data", "9:512")
    device("md_data1", "259:0")
    device("md_data2", "9:513")
    device("sda", "8:0")
    host.write("sys/class/block/md_data/md_data1/partition", "1")
    for number, volume in enumerate(("web", "images")):
        device(f"dm-{number}", f"253:{number}", dm_name=f"my--vg-{volume}", dm_uuid="LVM-x")
        holder = f"sys/class/block/md_data/md_data1/holders/dm-{number}"
        host.write(f"{holder}/dev")
        link(host, f"/dev/my-vg/{volume}", f"../dm-{number}")
    for name in ("data", "data1", "data2"):
        link(host, f"/dev/md/{name}", f"../md_{name}")
    link(host, "/dev/disk/by-id/dm-uuid-LVM-x", "../../dm-0")
    link(host, "/dev/disk/by-diskseq/7", "../../dm-0")
    link(host, "/dev/disk/by-label/local", "../../sda")
    link(host, "/var/lib/libvirt/images", "/srv/images")
    link(host, "/srv/images/away.qcow2", "/var/tmp/away.qcow2")
    host.write("proc/1/mountinfo", MOUNTS)
    return host


@pytest.mark.parametrize(
    ("path", "location"),
    [
        ("/dev/md/data", ON),
        ("/dev/md/data1", ON),
        ("/dev/md/data2", OUTSIDE),
        ("/dev/md/data3", OUTSIDE),  # It may be an array that is not active here.
        ("/dev/my-vg/web", ON),
        ("/dev/my-vg/inactive", ON),
        ("/dev/disk/by-id/dm-uuid-LVM-x", ON),
        ("/dev/disk/by-label/local", OUTSIDE),
        ("/dev/disk/by-label/absent", OUTSIDE),
        ("/dev/disk/by-diskseq/7", HERE),
        ("/dev/dm-0", HERE),
        ("/dev/sda", OUTSIDE),
        ("/srv/images/web.qcow2", ON),
        ("/var/lib/libvirt/images/web.qcow2", ON),
        ("/srv/images/scratch/web.qcow2", OUTSIDE),
        ("/srv/images/../web.qcow2", OUTSIDE),
        ("/mnt/by-hand/web.qcow2", HERE),
        ("/mnt/nas/web.qcow2", OUTSIDE),
    ],
)
def test_the_owner_goes_by_device_numbers(owner, path, location):
    assert Locator(owner.root, SPEC).locate(path) is location


def test_an_array_that_only_runs_for_a_sync_is_still_the_failovers(owner):
    owner.write("sys/class/block/md_data/size", "0")
    assert {*map(Locator(owner.root, SPEC).locate, ("/dev/md_data", "/dev/md/data3"))} == {ON}


def test_only_a_block_device_has_a_number():
    assert locations.device_number(Path("/"), "/dev/null") == ""


def test_a_standby_goes_by_names(host):
    inside = "md/data md_data1 my-vg/web mapper/my--vg-web disk/by-id/dm-name-my--vg-web"
    outside = "md/data2 md/data2p1 md/dat my/vg mapper/my--vg--2-web dm-0 sda my-vg/../sda"
    locate = Locator(host.root, SPEC, ["data", "data2"]).locate
    assert {locate(f"/dev/{name}") for name in inside.split()} == {ON}
    assert {locate(f"/dev/{name}") for name in outside.split()} == {OUTSIDE}
    assert (locate("/srv/images/a"), locate("/srv/images2/a")) == (ON, OUTSIDE)
    assert locate("/dev/disk/by-uuid/1234") is ON  # The owner and the start examine it.


def test_a_loop_of_links_leads_nowhere(host):
    link(host, "/a", "/a")
    assert Locator(host.root, SPEC).locate("/a/b") is OUTSIDE


def test_only_a_start_looks_into_the_failovers_file_systems(owner, monkeypatch):
    """A lookup there waits while the array holds its I/O."""
    domain, looked_up = parse_domain(guest_xml("web", "/var/lib/libvirt/images/away.qcow2")), []

    def spy(call):
        return lambda path, **more: looked_up.append(str(path)) or call(path, **more)

    for name in ("readlink", "stat"):
        monkeypatch.setattr(os, name, spy(getattr(os, name)))
    assert checks.uses_arrays(owner.files, domain, SPEC)
    assert [*checks.file_problems(owner.files, domain, SPEC)] == []
    assert looked_up
    assert not any("images/" in one for one in looked_up)
    refusal = checks.start_refusal(owner.files, domain, SPEC, is_author=False)
    assert "is outside" in refusal and refusal.endswith("the host where the guest last ran")


def over(source, base):
    chain = f"<backingStore type='block'><source dev='{base}'/><backingStore/></backingStore>"
    return disk_xml(source, "vdb", extra=chain)


@pytest.mark.parametrize(
    ("devices", "joins"),
    [
        ("", False),
        (disk_xml("/dev/my-vg/web", "vdb"), True),
        (disk_xml("/dev/dm-0", "vdb"), True),
        (disk_xml("/dev/md/data2", "vdb"), False),
        (disk_xml("/srv/images/install.iso", "sda", extra="<readonly/>"), False),
        (over("/var/tmp/overlay", "/dev/my-vg/web"), True),
        ("<disk type='volume'><source pool='lvm' volume='web'/></disk>", True),
        ("<disk type='volume'><source pool='unknown' volume='web'/></disk>", False),
    ],
)
def test_a_guest_joins_by_any_image_of_a_writable_disk(owner, devices, joins):
    owner.write(
        "etc/libvirt/storage/lvm.xml", "<pool><target><path>/dev/my-vg</path></target></pool>"
    )
    domain = parse_domain(guest_xml("web", "/dev/sda", devices=devices))
    assert checks.uses_arrays(owner.files, domain, SPEC) is joins


def test_a_guests_logical_volumes_are_found_under_any_name(host):
    devices = over("/dev/mapper/my--vg-web--2", "/dev/my-vg/base") + disk_xml("/dev/other/x")
    domain = parse_domain(guest_xml("web", "/dev/my-vg/web", devices=devices))
    found = checks.logical_volumes(host.files, domain, SPEC)
    assert [*found] == [("my-vg", "web"), ("my-vg", "web-2"), ("my-vg", "base")]


@pytest.mark.parametrize(
    ("path", "is_safe"), [("/mnt/nas/x", True), ("/srv/images/x", True), ("/srv/x", False)]
)
def test_a_shared_directory_must_reach_the_next_host(owner, path, is_safe):
    owner.write(f"{path[1:]}/file")
    share = f"<filesystem type='mount'><source dir='{path}'/><target dir='x'/></filesystem>"
    domain = parse_domain(guest_xml("web", "/dev/my-vg/web", devices=share))
    assert (checks.start_refusal(owner.files, domain, SPEC, is_author=False) is None) is is_safe
    assert checks.start_refusal(owner.files, domain, SPEC, is_author=True) is None


async def test_a_guest_on_an_array_with_a_similar_name_does_not_join(host):
    host.define_all()
    part = host.own()
    host.mailbox.write(host.mailbox.plan()._replace(array_names=("r", "r3")))
    assert await part.is_up()
    host.define(guest_xml("other", "/dev/md/r3"))
    host.define(guest_xml("ours", "/dev/md/r4"))
    assert await part.is_up()
    assert host.progress.pool == ("web", "db", "ours")


async def test_the_guests_thin_snapshots_are_active_before_a_start(host, monkeypatch):
    """The second guest is off, and could be started by hand. The third has lost its volume."""

    async def run(*argv):
        if argv[0] != "lvm":
            return await run_others(*argv)
        assert "--ignoreactivationskip" in argv
        if argv[-1] == "my-vg/lost":
            return CommandOutcome(5, "Failed to find logical volume")
        host.share_disk(f"/dev/{argv[-1]}", host.root / argv[-1].replace("/", "-"))
        return CommandOutcome(0, "")

    run_others, guests = host.commands.run, ("web", "db", "lost")
    monkeypatch.setattr(host.commands, "run", run)
    monkeypatch.setattr(guest_hosts, "SPEC", SPEC._replace(guests=guests))
    for guest in guests:
        host.define(guest_xml(guest, f"/dev/my-vg/{guest}"))
    assert await host.own(guests, off=("db",)).is_up()
    assert host.running() == ["web"]
    assert sorted(one.name for one in host.root.glob("dev/my-vg/*")) == ["db", "web"]
    assert "lvchange has failed for my-vg/lost" in host.note("lost").detail
