"""A failover's LVM and LUKS, and the check of its NFS server, on a fake host."""

import pytest

from mdcluster.core.model.failover import Action, FileSystem
from mdcluster.failover.host import nfs
from mdcluster.failover.model.records import Job, Progress
from mdcluster.failover.model.stacks import StorageStack
from mdcluster.failover.parts.layers import VolumeGroup, devices_of
from mdcluster.failover.parts.part import PartError
from mdcluster.failover.parts.users import OtherUsers
from mdcluster.handlers.failover.stacks import layer_name
from tests.support.mapper_host import LUKS, LVM, SETUP, SPEC, UNIT, MapperHost


@pytest.fixture
def host(tmp_path):
    return MapperHost(tmp_path)


def test_luks_is_found_on_lvm_with_the_options_that_were_chosen(host):
    host.map("my--vg-a", "LVM-1", "md_data")
    host.map("my--vg-b", "LVM-2", "md_data")
    host.map("secret", "CRYPT-LUKS1-1", "my--vg-a")
    host.mount("my--vg-b", "/srv/a/b", "rw,attr2,inode64,prjquota")
    host.mount("secret", "/srv/a")
    mapped = FileSystem("secret", "/srv/a"), FileSystem("my--vg-b", "/srv/a/b", "prjquota")
    assert host.found("data") == StorageStack((LVM, LUKS), mapped)


def test_a_group_on_two_arrays_needs_both_and_comes_after_the_luks_device_of_either(host):
    host.map("my--vg-a", "LVM-1", "md_data")
    host.map("secret", "CRYPT-LUKS2-1", "md_logs")
    host.map("my--vg-b", "LVM-2", "md_data", "secret")
    assert host.found("data", "logs") == StorageStack((LUKS, LVM))
    assert "my--vg-b also uses /dev/mapper/secret" in host.found("data").problems[0]


def test_a_stack_that_no_other_host_could_rebuild_has_problems(host):
    host.map("plain", "CRYPT-PLAIN-1", "md_data")
    host.mount("plain", "/srv/a")
    host.mount("plain", "/srv/b")
    found = host.found("data", "more")
    assert [text.partition(";")[0] for text in (*found.inactive, *found.problems)] == [
        "more is not active there",
        "/dev/mapper/plain is neither a logical volume nor a LUKS device",
    ]


def test_a_closed_layer_is_known_by_its_first_sectors():
    heads = b"LUKS\xba\xbe", bytes(512) + b"LABELONE", b"XFSB LABELONE", b""
    assert [*map(layer_name, heads)] == ["LUKS", "LVM", None, None]


async def test_the_start_ends_autoactivation_and_can_be_repeated(host):
    await host.layers.start()
    host.report = "0|0|0|"
    await host.layers.start()
    vgchange = "vgchange --devices=/dev/md_data,/dev/mapper/secret"
    assert [step for step in host.steps if step.startswith(("start", "vgchange"))] == [
        f"start -- {UNIT}",
        f"{vgchange} --setautoactivation=n my-vg",
        *[f"{vgchange} --activate=y my-vg"] * 2,
    ]


async def test_a_guests_thin_snapshot_is_activated_by_its_name(host):
    await host.layers.start()
    host.map("my--vg-web--1", "LVM-2", "secret")
    group = VolumeGroup(host, devices_of(host.host, SETUP, SPEC), "my-vg")
    await group.activate_skipped("web-1", "clone")
    only = "--devices=/dev/md_data,/dev/mapper/secret"
    assert [step for step in host.steps if step.startswith("lvchange")] == [
        f"lvchange {only} --activate=y --ignoreactivationskip my-vg/clone"
    ]


async def test_a_wrong_key_fails_the_start(host):
    host.failing.add(UNIT)
    with pytest.raises(PartError, match="cannot open the LUKS device secret"):
        await host.layers.start()


async def test_the_stop_reads_no_metadata_and_closes_later_volumes_but_no_foreign_ones(host):
    await host.layers.start()
    host.map("my--vg-new", "LVM-2", "secret")
    host.map("system-root", "LVM-3", "sda")
    host.steps, host.busy = [], {"my--vg-new"}
    with pytest.raises(PartError, match="my--vg-new is still open"):
        await host.layers.stop()
    with pytest.raises(PartError, match="my--vg-a is not active"):
        await host.layers.is_up()
    host.busy.clear()
    await host.layers.stop()
    assert {step.split()[0] for step in host.steps} == {"remove", "stop"}
    assert [*host.dirs] == ["md_data", "md_logs", "sda", "system-root"]


@pytest.mark.parametrize(
    ("path", "text", "problem"),
    [
        ("etc/crypttab", "#secret x", "lacks the LUKS device secret"),
        ("etc/crypttab", "secret x /etc/key", "add the option noauto"),
        ("etc/crypttab", "secret x /etc/other noauto", "/etc/other of secret is missing"),
        ("etc/crypttab", "secret x none noauto", "would ask for a passphrase"),
        ("etc/crypttab", "secret x none noauto,keyscript=a", "ignores the keyscript"),
        ("etc/crypttab", "secret x none noauto,tpm2-device=auto", ""),
        ("etc/fstab", "/dev/my-vg/a /mnt xfs defaults", "/etc/fstab mounts /mnt"),
    ],
)
async def test_the_check_reads_the_hosts_tables(host, path, text, problem):
    host.write(path, text)
    assert [problem in one for one in await host.problems()] == [True] * bool(problem)


@pytest.mark.parametrize(
    ("report", "problem"), [("1|0|0|", "outside"), ("0|1|0|", "lvmlockd"), ("0|0|0|a", "systemid")]
)
async def test_the_check_refuses_a_group_that_another_host_cannot_activate(host, report, problem):
    await host.layers.start()
    host.report = report
    assert [problem in one for one in await host.problems()] == [True]


async def test_the_check_refuses_a_host_with_a_group_of_the_same_name(host):
    host.map("my--vg-root", "LVM-3", "sda")
    assert ["my-vg on another disk" in one for one in await host.problems()] == [True]


@pytest.mark.parametrize("name", ["secret", "my--vg-a"])
async def test_the_check_refuses_a_host_with_any_other_device_of_the_same_name(host, name):
    host.map(name, "mpath-1", "sda")
    assert [f"/dev/mapper/{name} on another" in one for one in await host.problems()] == [True]


@pytest.mark.parametrize(
    ("disk", "steps"), [("md_data", ["terminate 10", "umount /home"]), ("sda", [])]
)
async def test_a_stop_ends_the_users_of_a_volume_only_if_it_is_on_the_array(host, disk, steps):
    host.map("my--vg-a", "LVM-1", disk)
    host.write("proc/self/mountinfo", "30 1 253:0 / /home rw - xfs x rw")
    host.add_process(10, "bash", "/home")
    devices = "/dev/md_data", "/dev/mapper/my--vg-a"
    progress = Progress(Job("g", 1, Action.STOP, SPEC), SETUP, devices=devices)
    await OtherUsers(host.host, host, progress).stop()
    assert host.steps == steps


def test_an_nfs_server_is_warned_of_until_every_part_of_the_recipe_is_there(host):
    units = {"nfsdcld.service": "", "nfs-server.service": "argv[]=/usr/sbin/rpc.nfsd"}

    def warning():
        return "".join(nfs.lock_warnings(host.root, lambda unit, _: units[unit], ["/srv/a"]))

    host.write("etc/nfs.conf", "[nfsdcld]\nstoragedir=/srv/ab\n[nfsd]\n# scope=a\nvers3=n")
    assert "because /srv/ab is not on the array" in warning()
    host.write("etc/nfs.conf.d/a.conf", "[nfsdcld]\n storagedir = /srv/a/nfs # shared")
    assert "because nfsdcld does not stop" in warning()
    units["nfsdcld.service"] = "nfs-server.service"
    assert "because each host has its own server scope" in warning()
    units["nfs-server.service"] = "argv[]=unshare --uts sh"
    assert not warning()
    host.write("etc/nfs.conf.d/a.conf", "[nfsdcld]\nstoragedir=/state/nfsdcld")
    (host.root / "state").symlink_to("/srv/a/state")
    assert not warning()
