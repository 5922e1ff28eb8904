"""Inaccessible and deleted NVMe disks, in a directory that stands for sysfs."""

import asyncio
import shutil
from dataclasses import replace
from types import SimpleNamespace

import pytest

from mdcluster.core.model.array import MemberState
from mdcluster.core.model.cures import cures_of
from mdcluster.handlers.nvme_monitor import NvmeMonitor
from mdcluster.host import blockdev
from mdcluster.md.kernel.linux.sysfs import MemberDir
from mdcluster.status.wait_ages import with_cures
from mdcluster.tools.render.causes import RootCause, cause_lines
from mdcluster.wire.schema import STR_MAX_BYTES
from tests.unit.members import kit

DISCONNECT = "nvme disconnect --nqn=nqn.box0 on a"
CONNECT = (
    "nvme connect --transport=tcp --traddr=10.0.0.{} --trsvcid=4420 --host-iface=eth1 "
    "--nqn=nqn.box0 --hostnqn=nqn.host --hostid=77"
)


class Host:
    """The second member of a mirror is nvme0n1, which has the controllers nvme0 and nvme1."""

    def __init__(self, root):
        self.root = root
        images = [kit.image(root, name) for name in "ab"]
        self.state = kit.state_after(None, kit.create_request(*images, clean=True))
        self.paths = {kit.device(0): images[0], kit.device(1): "nvme0n1"}
        self.registry = SimpleNamespace(paths=self.paths, former_paths={}, absent=set())
        self.monitor = NvmeMonitor(self.registry, lambda: [self.state])
        self.add_path(0)
        self.add_path(1)

    def put(self, folder, **attributes):
        (self.root / folder).mkdir(parents=True, exist_ok=True)
        for name, text in attributes.items():
            (self.root / folder / name).write_text(f"{text}\n")

    def add_path(self, number, ana="optimized", *, box=0, disk=1, state="live", wwid=""):
        controller, wwid = f"class/nvme/nvme{number}", wwid or f"uuid.{box}{disk}"
        address = f"traddr=10.0.0.{number},trsvcid=4420,host_iface=eth1,src_addr=10.0.0.99"
        self.put(controller, state=state, transport="tcp", address=address, hostid="77")
        self.put(controller, subsysnqn=f"nqn.box{box}", hostnqn="nqn.host")
        self.put(f"{controller}/nvme{box}c{number}n{disk}", wwid=wwid, ana_state=ana)
        self.put(block := f"block/nvme{box}n{disk}", wwid=wwid)
        self.put(f"{block}/device", subsysnqn=f"nqn.box{box}")
        if not (link := self.root / block / f"device/nvme{number}").exists():
            link.symlink_to(self.root / controller)

    def make_inaccessible(self, **where):
        for number in (0, 1):
            self.add_path(number, "inaccessible", **where)

    def delete(self, *globs):
        for found in (one for glob in globs for one in [*self.root.glob(glob)]):
            shutil.rmtree(found)

    def fail(self, number):
        members = [*self.state.members]
        members[number] = replace(members[number], state=MemberState.FAULTY)
        self.state = replace(self.state, members=tuple(members))

    def waits(self):
        asyncio.run(self.monitor.refresh())
        return [*self.monitor.waiting("a")]

    def cures(self):
        return [str(cure) for wait in self.waits() for cure in cures_of(wait.ends)]


@pytest.fixture
def host(tmp_path, monkeypatch):
    def sysfs_dir(name):
        return found if (found := tmp_path / "block" / name).is_dir() else None

    monkeypatch.setattr(blockdev, "SYS", tmp_path)
    monkeypatch.setattr(blockdev, "sysfs_dir", sysfs_dir)
    made = Host(tmp_path)
    assert made.waits() == []
    return made


@pytest.mark.parametrize(
    ("ana", "state", "paths"),
    [
        ("non-optimized", "live", {"nvme1": True}),
        ("inaccessible", "live", {"nvme0": False, "nvme1": False}),
        ("persistent-loss", "live", {"nvme0": False, "nvme1": False}),
        ("change", "live", {"nvme0": False, "nvme1": False}),
        ("optimized", "connecting", {"nvme0": False, "nvme1": False}),
    ],
)
def test_an_inaccessible_path_is_never_up_and_is_a_fault_only_without_another(
    host, ana, state, paths
):
    host.add_path(0, "inaccessible")
    host.make_inaccessible(disk=11)
    host.add_path(1, ana, state=state)
    host.put("member")
    (host.root / "member/block").symlink_to(host.root / "block/nvme0n1")
    is_lost = not any(paths.values())
    assert blockdev.path_states("nvme0n1") == paths
    assert MemberDir(host.root / "member").has_no_path == is_lost
    assert host.cures() == [DISCONNECT] * is_lost


def test_a_box_that_linux_is_reconnecting_is_not_reported(host):
    for number in (0, 1):
        host.add_path(number, "inaccessible", state="connecting")
    assert host.waits() == []


def test_an_inaccessible_member_is_reported_after_its_failure_and_its_removal(host):
    host.make_inaccessible()
    host.fail(1)
    host.registry.absent.add(kit.device(1))
    (wait,) = host.waits()
    assert (wait.cause, wait.by) == ("nvme", ("a", kit.device(1)))
    lines = [line.strip() for line in cause_lines(RootCause(with_cures(wait)))]
    assert "member 1 (/dev/nvme0n1) inaccessible" in lines[0]
    assert lines[-1] == "nvme disconnect --nqn=nqn.box0  # on a"
    first, second = host.state.members
    host.state = replace(host.state, members=(first,), removed=(second,))
    assert host.cures() == [DISCONNECT]
    host.delete("class/nvme/*", "block/*")
    assert host.waits() == []


def test_a_restarted_daemon_finds_an_inaccessible_member_by_its_former_path(host):
    host.make_inaccessible()
    registry = SimpleNamespace(paths={}, former_paths=host.paths, absent={kit.device(1)})
    host.monitor = NvmeMonitor(registry, lambda: [host.state])
    assert host.cures() == [DISCONNECT]


def test_the_last_copy_is_not_to_be_disconnected(host):
    host.make_inaccessible()
    host.fail(0)
    assert len(host.waits()) == 1 and host.cures() == []


def test_neither_of_two_inaccessible_mirrors_is_to_be_disconnected(host):
    host.make_inaccessible()
    host.add_path(2, "inaccessible", box=2)
    host.paths[kit.device(0)] = "nvme2n1"
    assert len(host.waits()) == 2 and host.cures() == []


def test_a_disconnect_spares_working_disks_and_names_the_others(host):
    host.make_inaccessible()
    host.add_path(0, disk=2)
    assert host.cures() == [] and "unmap" in host.waits()[0].ends
    host.make_inaccessible(disk=2)
    (wait,) = host.waits()
    assert "/dev/nvme0n2" in wait.ends and [cure.risky for cure in cures_of(wait.ends)] == [True]


def test_a_deleted_disk_is_reported_with_all_its_paths_until_it_is_back(host):
    host.delete("class/nvme/nvme0")
    assert host.waits() == []
    host.delete("class/nvme/*", "block/*")
    cure = f"{CONNECT.format(0)}, then {CONNECT.format(1)} on a"
    assert host.cures() == [cure]
    host.registry.absent.add(kit.device(1))
    host.add_path(5, box=5)
    host.put("block/nvme0n1", wwid="uuid.51")  # Another disk has taken the name.
    assert host.cures() == [cure]
    host.add_path(1, disk=2, wwid="uuid.01")
    assert host.waits() == []


def test_the_commands_for_many_paths_fit_in_a_message(host):
    for number in range(16):
        host.add_path(number)
    host.waits()
    host.delete("class/nvme/*", "block/*")
    (wait,) = host.waits()
    assert len(wait.ends) < STR_MAX_BYTES and wait.ends.endswith("its other paths")


def test_an_unmapped_disk_needs_no_new_connection(host):
    host.delete("class/nvme/*/nvme0c*", "block/*")
    assert "no longer offers" in host.waits()[0].reason and host.cures() == []


def test_a_box_that_is_connected_while_inaccessible_is_not_to_be_disconnected_again(host):
    host.make_inaccessible()
    host.delete("block/*")
    assert "inaccessible" in host.waits()[0].reason and host.cures() == []


def test_a_local_nvme_disk_is_never_reported(host):
    for attribute in host.root.glob("class/nvme/*/hostnqn"):
        attribute.unlink()
    host.monitor = NvmeMonitor(host.registry, lambda: [host.state])
    host.waits()
    host.delete("class/nvme/*", "block/*")
    assert host.waits() == []
