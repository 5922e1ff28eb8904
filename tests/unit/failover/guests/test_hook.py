"""libvirt's hook, for guests that no failover has adopted yet, or that only share a name."""

import io
import json
import runpy
import shutil
import subprocess
import sys
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from mdcluster.failover.guests.permits import Permits
from mdcluster.failover.model.records import ListedGuest
from tests.support.mock_libvirt import HOOK, guest_uuid

ON_POOL = "/dev/md/pool", "/dev/md/pool1", "/dev/guests/new", "/srv/my images/büro.qcow2"
LOCAL = "/dev/sda", "/srv/my images/local/new.qcow2", "/var/new.qcow2", "/dev/gone"
STARTS = "prepare", "start", "started"
MOUNTS = r"""1 0 8:0 / / rw - ext4 /dev/sda rw
2 1 0:50 / /srv/my\040images rw shared:1 - btrfs /dev/dm-1 rw
3 2 0:51 / /srv/my\040images/local rw - tmpfs tmpfs rw
"""


class HookHost:
    """The array pool has a partition, with LUKS on it, and a logical volume in that."""

    def __init__(self, root, monkeypatch):
        self._root, self._monkeypatch = root, monkeypatch
        self.failover, self.calls = {"name": "pool", "libvirt": True, "owner": "a"}, []
        self.cluster = {"writer": "a", "node": "a", "feature_level": 10}
        block = root / "sys/class/block"
        self._write("sys/class/block/md_pool/md/metadata_version", "external:mdcluster\n")
        self._write("sys/class/block/md_pool/md_pool1/partition")
        self._write("proc/self/mountinfo", MOUNTS)
        for name in ("md_pool", "md_pool1", "dm-0", "dm-1", "sda"):
            self._write(f"dev/{name}")
        for link, target in {
            block / "md_pool1": block / "md_pool/md_pool1",
            block / "dm-0/slaves/md_pool1": block / "md_pool1",
            block / "dm-1/slaves/dm-0": block / "dm-0",
            root / "dev/md/pool": "../md_pool",
            root / "dev/md/pool1": "../md_pool1",
            root / "dev/guests/new": "../dm-1",
        }.items():
            link.parent.mkdir(parents=True, exist_ok=True)
            link.symlink_to(target)
        self.mark("other.listed")
        monkeypatch.setenv("MDCLUSTER_HOOK_ROOT", str(root))
        monkeypatch.setenv("MDCLUSTER_HOOK_RUN_DIR", str(root / "run"))
        monkeypatch.setattr(shutil, "which", lambda name: name)
        monkeypatch.setattr(subprocess, "check_output", self._mdcadm)
        self._main = runpy.run_path(HOOK)["main"]

    def _write(self, path, text=""):
        (file := self._root / path).parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)

    def _mdcadm(self, argv, timeout):
        self.calls.append(argv[2:])
        arrays = [{"name": "pool", "exclusive": True, "failover": self.failover}]
        arrays.append({"name": "pool2", "exclusive": True})
        return json.dumps({"arrays": arrays, **self.cluster})

    def mark(self, name, text=""):
        self._write(f"run/failover-1/guests/{name}", text)

    def deactivate(self):
        shutil.rmtree(self._root / "dev")

    def refusal(self, operation, disk, name="new", uuid=None):
        devices = f"<devices><disk><source file='{disk}'/></disk></devices>"
        xml = f"<domain><uuid>{uuid or guest_uuid(name)}</uuid>{devices}</domain>"
        self._monkeypatch.setattr(sys, "stdin", SimpleNamespace(buffer=io.BytesIO(xml.encode())))
        try:
            self._main(name, operation)
        except ValueError as error:
            return str(error)
        return None


@pytest.fixture
def host(tmp_path, monkeypatch):
    return HookHost(tmp_path.resolve(), monkeypatch)


@pytest.mark.parametrize("disk", ON_POOL)
def test_a_new_guest_starts_on_the_owner_even_without_the_daemon(host, disk):
    host.mark("pool.takes-guests")
    assert not any(host.refusal(step, disk) for step in (*STARTS, "release"))
    assert "--failover-move" in host.refusal("migrate", disk)
    assert "--force-boot" in host.refusal("restore", disk)
    assert not host.calls


@pytest.mark.parametrize("disk", ON_POOL)
def test_no_new_guest_starts_during_a_migration(host, disk):
    for mark in ("pool.takes-guests", "pool.shared"):  # The agent withdraws the first only then.
        host.mark(mark)
    host.failover["migration"] = "sending"
    assert all("no new guest during a move" in host.refusal(step, disk) for step in STARTS)
    assert not any(host.refusal(step, disk) for step in ("release", "reconnect"))


@pytest.mark.parametrize("disk", ON_POOL)
def test_no_new_guest_starts_while_the_failover_stops(host, disk):
    assert all("on this host now" in host.refusal(step, disk) for step in STARTS)


def test_a_standby_names_the_owner_as_the_place(host):
    host.deactivate()
    host.cluster["node"] = "b 2"
    cure = "its owner a; install it there, or run mdcadm --failover-move pool 'b 2' --owner-only"
    assert host.refusal("prepare", "/dev/md/pool1").endswith(cure)
    assert "--failover-move" in host.refusal("migrate", "/dev/md/pool1")


def test_another_holder_names_the_owner_and_refuses_even_without_the_daemon(host, monkeypatch):
    host.mark("pool.shared")
    host.cluster["node"] = "b"
    assert host.refusal("prepare", "/dev/guests/new").endswith("pool b --owner-only")
    monkeypatch.setattr(subprocess, "check_output", Mock(side_effect=FileNotFoundError))
    assert "takes no new guest on this host now" in host.refusal("prepare", "/dev/guests/new")


def test_the_owner_starts_no_guest_of_another_host_under_any_name(host, tmp_path):
    host.mark("pool.takes-guests")
    Permits(tmp_path / "run/failover-1").list_only([ListedGuest("db", guest_uuid("db"), "on b")])
    for name in ("db", "former"):
        refusals = {host.refusal(x, "/dev/guests/new", name, guest_uuid("db")) for x in STARTS}
        assert refusals == {"on b"}
    assert "of this name" in host.refusal("prepare", "/dev/guests/new", "db", guest_uuid("new"))


def test_a_failover_without_guests_is_advised_to_run_them(host):
    host.failover = {"name": "pool"}
    assert host.refusal("prepare", "/dev/md/pool").endswith("mdcadm --failover pool --libvirt")
    assert host.refusal("prepare", ON_POOL[-1]) is None  # One of its units may start that guest.


@pytest.mark.parametrize("disk", LOCAL)
def test_a_local_guest_is_left_alone(host, disk):
    host.mark("pool.shared")
    assert not any(host.refusal(step, disk) for step in (*STARTS, "migrate", "restore"))
    assert not host.calls


def test_an_array_whose_name_looks_like_a_partition_is_still_activated(host):
    host.mark("pool.takes-guests")
    assert host.refusal("prepare", "/dev/md/pool2") is None
    assert host.calls[-1] == ["--activate", "--run-after-wait", "/dev/md/pool2"]


def test_a_permit_concerns_only_the_guest_with_its_uuid(host, tmp_path):
    permits = Permits(tmp_path / "run/failover-1")
    local, first, second = map(guest_uuid, ("local", "first", "second"))
    permits.list_only([ListedGuest("web", first), ListedGuest("web", second)])
    host.mark("web.may-start", first)
    refusals = [host.refusal("prepare", "/dev/sda", "web", x) for x in (local, first, second)]
    assert [bool(one) for one in refusals] == [False, False, True]
    permits.list_only([ListedGuest("web", first), ListedGuest("web")])
    assert host.refusal("prepare", "/dev/sda", "web", local)


def test_a_start_goes_on_if_the_guest_is_adopted_meanwhile(host):
    host.mark("pool.takes-guests")
    assert host.refusal("prepare", "/dev/guests/new") is None
    host.mark("new.listed")
    assert not any(host.refusal(step, "/dev/guests/new") for step in STARTS[1:])
    assert host.refusal("prepare", "/dev/guests/new")  # Its files may not be restored yet.


def test_a_name_that_is_too_long_for_a_mark_is_not_refused(host):
    assert host.refusal("prepare", "/dev/sda", "x" * 250) is None
