"""Rolling upgrades from earlier releases under a mounted kernel array."""

import shlex
import time

import pytest
import tomlkit

from mdcluster.control.verbs import NodeArgs, Verb
from mdcluster.core.model.features import FIRST_FEATURE_LEVEL, MAX_FEATURE_LEVEL
from tests import released
from tests.blocks import scattered_blocks
from tests.cluster.support.images import assert_identical, fill_with_noise
from tests.vm.cluster import gates
from tests.vm.cluster.harness import TIMEOUT_S, VmCluster
from tests.vm.cluster.load import Load
from tests.vm.lab import Disk, FenceMode

LAB = {"nodes": 3, "disks": tuple(Disk(f"d{number}", 24) for number in range(1, 5))}
SLOW = "[resync]\nspeed_max_kib = 32\nwindow_min_kib = 64\nwindow_max_kib = 64\n"
# The previous release's defaults are too short for emulated guests.
TIMING = {
    "heartbeat_ms": 700,
    "lease_ms": 4500,
    "election_min_ms": 4600,
    "election_max_ms": 5600,
    "suspect_ms": 3000,
    "io_lease_ms": 5500,
    "evict_ms": 120000,  # Under load, an emulated daemon can need 80 s to start.
    **{f"{name}_deadline_ms": 130000 for name in ("apply", "prepare", "probe", "hold")},
}
FILES = """
n=0; while [ ! -e /run/enough ]; do
  n=$((n + 1)); seq $n 500 | dd of=/mnt/$n conv=fsync status=none || exit 1
  echo $n >/run/files; sleep 5
done
"""
VERIFY = """
umount /mnt && e2fsck -fn /dev/md/files && mount /dev/md/files /mnt && test -s /run/files &&
for n in $(seq $(cat /run/files)); do seq $n 500 | cmp - /mnt/$n || exit 1; done
"""


@pytest.fixture
def lab(lab):
    if any(lab.image(disk.name).stat().st_blocks for disk in LAB["disks"]):
        lab.reset()  # An earlier test has written to the disks.
    return lab


def hold_level(guest, level):
    settings = tomlkit.parse(guest.read_text("/etc/mdcluster.toml"))
    settings.setdefault("policy", {}).pop("feature_level_max", None)
    if level:
        settings["policy"]["feature_level_max"] = level
    guest.write_text("/etc/mdcluster.toml", tomlkit.dumps(settings))


@pytest.mark.kernel("6.12")
@pytest.mark.parametrize("commit", ["bb6213a", "fc30869", "aeb0b32d", "a8d0b702", "4af4c283"])
def test_rolling_upgrade_under_a_mounted_array(lab, commit):  # noqa: PLR0915
    version, level = released.RELEASES[commit]
    cluster, first = VmCluster(lab, SLOW), lab["node1"]
    old = {g.name: released.install(g.machine.folder / commit, commit) for g in lab.guests}

    lab.fence.mode = FenceMode.FAILS  # A wrongly fenced guest then stays up, and keeps its log.

    def start(name, python):
        is_new = python == ["python"]
        cluster.command = ["mdclusterd"] if is_new else [*python, "-m", "mdcluster.daemon.main"]
        cluster.start(name)

    def old_mdcadm(words):
        command = f"{shlex.join(old['node1'])} -m mdcluster.tools.mdcadm {words}"
        return first.run(command, timeout_s=TIMEOUT_S, cwd="/dev/mapper").out

    def install(name, python, writer, hold=False):
        cluster.client(writer).call(Verb.TRANSFER, NodeArgs(cluster.new_proposal_id(), writer))
        assert cluster.stop(name) == 0
        hold_level(lab[name], level if hold else None)
        start(name, python)
        took_s = cluster.until(
            lambda: cluster.has_exited(name) or cluster.status(name), "it starts"
        )
        print(f"{name} started in {took_s:.0f} s")
        assert not cluster.has_exited(name), cluster.logs()
        for array in ("files", "data"):
            cluster.until_running(array, *old)
        load.progress()
        assert cluster.members() == {"d1": "in_sync", "d2": "in_sync"}, cluster.logs(200)

    for guest in lab.guests:
        cluster.configure(guest, timing=TIMING)
        start(guest.name, old[guest.name])
    assert cluster.status(cluster.writer()).version == version
    legs = [cluster.image("d1"), cluster.image("d2")]
    for leg in legs:
        fill_with_noise(leg, 1)
    old_mdcadm("-CR /dev/md/files -l1 -n2 d3 missing")
    old_mdcadm("-CR /dev/md/data -l10 -n2 --chunk=64 d1 d2")
    cluster.until_running("data", *old)
    first.run("mke2fs -qt ext4 /dev/md/files && mount /dev/md/files /mnt", timeout_s=TIMEOUT_S)
    files = first.spawn("files", ["sh", "-c", FILES])
    blocks = scattered_blocks(150, cluster.detail().array_sectors // 8, 3, seed=1)
    with Load(lab.guests, blocks, "/persist/known", "/dev/md/data", 400) as load:
        load.progress()
        install("node1", ["python"], writer="node3")
        assert bool(gates.gate_names(first)) == (level >= 5), "only level 5 can take gates over"
        install("node1", old["node1"], writer="node1")
        install("node1", ["python"], writer="node1")
        install("node2", ["python"], writer="node1")
        if level > FIRST_FEATURE_LEVEL:
            install("node3", ["python"], writer="node2", hold=True)
            assert cluster.status("node2").feature_level == level
            install("node3", old["node3"], writer="node3")
        install("node3", ["python"], writer="node3")
        cluster.until(
            lambda: cluster.status("node1").feature_level == MAX_FEATURE_LEVEL, "the level rises"
        )
        assert cluster.detail().sync is not None
        assert "degraded" in old_mdcadm("--detail /dev/md/files")
        lab.each(
            lambda guest: guest.write_text(
                "/etc/mdcluster.toml", guest.read_text("/etc/mdcluster.toml").replace(SLOW, "")
            )
        )
        lab.each(lambda guest: guest.run("mdcadm --reload", timeout_s=TIMEOUT_S))
        cluster.until_in_sync()
    assert load.verify(legs)
    first.run("touch /run/enough")
    assert files.wait(TIMEOUT_S) == 0
    first.run(VERIFY, timeout_s=TIMEOUT_S)
    assert [asked for asked in lab.fence.requests if asked.action == "off"] == [], cluster.logs(200)


@pytest.mark.kernel("6.12")
def test_running_arrays_get_error_gates_without_a_resync(lab):
    """Upgrade from the last release without error gates, with a mounted raid1 and a busy raid10."""
    arrays = {"files": ("d3", "d4"), "data": ("d1", "d2")}
    cluster, first = VmCluster(lab, ""), lab["node1"]
    lab.fence.mode = FenceMode.FAILS
    for guest in lab.guests:
        old = released.install(guest.machine.folder / "ungated", "227e223")
        cluster.command = [*old, "-m", "mdcluster.daemon.main"]
        cluster.configure(guest, timing=TIMING)
        cluster.start(guest.name)
    cluster.create("files", *arrays["files"], options="--assume-clean")
    cluster.create("data", *arrays["data"], level=10, options="--assume-clean --chunk=64")
    assert not any(lab.each(gates.gate_names))
    first.run("mke2fs -qt ext4 /dev/md/files && mount /dev/md/files /mnt", timeout_s=TIMEOUT_S)
    files = first.spawn("files", ["sh", "-c", FILES])
    blocks = scattered_blocks(150, cluster.detail().array_sectors // 8, 3, seed=1)

    def all_gated():
        return all(gates.is_gated(g, arrays[array], array) for g in lab.guests for array in arrays)

    cluster.command = ["mdclusterd"]
    with Load(lab.guests, blocks, "/persist/known", "/dev/md/data", 400) as load:
        load.progress()
        for guest in lab.guests:
            assert cluster.stop(guest.name) == 0
            cluster.start(guest.name)
            cluster.writer()
            for array in arrays:
                cluster.until_running(array, *cluster.daemons)
            # A restarted node withholds its vote for this long (see `UPGRADE.md`).
            time.sleep(TIMING["election_min_ms"] / 1000)
            load.progress()
        cluster.until(all_gated, "every member has a gate on every node")
        load.progress()
    first.run("touch /run/enough")
    assert files.wait(TIMEOUT_S) == 0
    first.run(VERIFY, timeout_s=TIMEOUT_S)
    first.run("umount /mnt")

    assert load.verify([cluster.image(disk) for disk in arrays["data"]])
    assert_identical(cluster.image(disk) for disk in arrays["files"])
    for array, disks in arrays.items():
        assert cluster.members(array) == dict.fromkeys(disks, "in_sync")
        assert cluster.detail(array).sync is None
    for event in ("sync_started", "member_failed"):
        assert not any(cluster.events(name, event) for name in cluster.daemons), cluster.logs(200)
    assert [asked for asked in lab.fence.requests if asked.action == "off"] == [], cluster.logs(200)
