"""Upgrades under kernel arrays: from the previous release node by node, from others at once."""

import shlex
from uuid import uuid4

import pytest
import tomlkit

from mdcluster.control.verbs import NodeArgs, Verb
from mdcluster.core.model.features import MAX_FEATURE_LEVEL
from mdcluster.witness.initialize import initialize
from tests import released
from tests.blocks import scattered_blocks
from tests.cluster.support.images import assert_identical, fill_with_noise
from tests.vm.cluster import gates
from tests.vm.cluster.harness import TIMEOUT_S, VmCluster
from tests.vm.cluster.load import Load
from tests.vm.lab import Disk, FenceMode

LAB = {"nodes": 3, "disks": (*(Disk(f"d{n}", 24) for n in range(1, 5)), Disk("quorum", 256))}
WITNESS = '[quorum]\ndisk = "/dev/mapper/quorum"\n'
SLOW = "[resync]\nspeed_max_kib = 32\nwindow_min_kib = 64\nwindow_max_kib = 64\n"
# The defaults of early releases are too short for emulated guests.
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
MEMBERS = {"files": ("d3", "d4"), "data": ("d1", "d2")}
CHECK = "python -m mdcluster.upgrade_check"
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


def lift_speed_limit(guest):
    settings = guest.read_text("/etc/mdcluster.toml")
    guest.write_text("/etc/mdcluster.toml", settings.replace(SLOW, ""))
    guest.run("mdcadm --reload", timeout_s=TIMEOUT_S)


@pytest.mark.kernel("6.12")
def test_rolling_upgrade_under_a_mounted_array(lab):  # noqa: PLR0915
    commit = released.PREVIOUS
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

    cluster.use_keys()
    with cluster.hiding_self_test():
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
    blocks = scattered_blocks(150, cluster.detail().array_sectors // 8, 2, seed=1)
    # A node can go back only with its arrays stopped. node3 uses none, so they end with its daemon.
    with Load(lab.guests[:2], blocks, "/persist/known", "/dev/md/data", 400) as load:
        load.progress()
        install("node1", ["python"], writer="node1")
        install("node2", ["python"], writer="node3")
        install("node3", ["python"], writer="node2", hold=True)
        assert cluster.status("node2").feature_level == level
        install("node3", old["node3"], writer="node3")
        install("node3", ["python"], writer="node3")
        cluster.until(
            lambda: cluster.status("node1").feature_level == MAX_FEATURE_LEVEL, "the level rises"
        )
        assert cluster.detail().sync is not None
        assert "degraded" in old_mdcadm("--detail /dev/md/files")
        lab.each(lift_speed_limit)
        cluster.until_in_sync()
    assert load.verify(legs)
    first.run("touch /run/enough")
    assert files.wait(TIMEOUT_S) == 0
    first.run(VERIFY, timeout_s=TIMEOUT_S)
    assert [asked for asked in lab.fence.requests if asked.action == "off"] == [], cluster.logs(200)


@pytest.mark.kernel("6.12")
@pytest.mark.parametrize(
    ("commit", "witness"), [("bb6213a", False), ("f248598c", False), ("f248598c", True)]
)
def test_all_daemons_die_in_a_resync_and_one_node_is_upgraded_late(lab, commit, witness):
    """The new daemons take over the old ones' arrays, and fence the host that has no daemon."""
    version, level = released.RELEASES[commit]
    if witness:
        lab = lab.without("node3")
        initialize(str(lab.image("quorum")))
    cluster, (*early, late) = VmCluster(lab, SLOW + WITNESS * witness), lab.guests
    first, names = early[0], [guest.name for guest in early]
    start_old_cluster(cluster, commit)
    assert cluster.status(first.name).version == version
    first.run("mke2fs -qt ext4 /dev/md/files && mount /dev/md/files /mnt", timeout_s=TIMEOUT_S)
    files = first.spawn("files", ["sh", "-c", FILES])
    blocks = scattered_blocks(150, cluster.detail().array_sectors // 8, len(lab.guests), seed=1)

    with Load(lab.guests, blocks, "/persist/known", "/dev/md/data", 400) as load:
        load.progress()
        cluster.until_synced_to(128)
        assert "mdclusterd is running" in first.run(CHECK, check=False).err
        for end in (cluster.freeze, cluster.kill):  # No daemon may react to another's death.
            lab.each(lambda guest, end=end: end(guest.name))
        assert "this host still runs md_data, md_files" in first.run(CHECK, check=False).err

        cluster.command = ["mdclusterd"]
        cluster.forget_node(late.name)
        load.forget_node(late.name)
        cluster.start(*names)
        late.wait_dead(TIMEOUT_S)
        for array in ("files", "data"):
            cluster.until_running(array, *names)
        load.progress()
        assert cluster.detail().sync is not None
        for guest in early:
            lift_speed_limit(guest)
        cluster.until_in_sync("files")
        cluster.change(Verb.READD, "d4", "files")
        for array in ("files", "data"):
            cluster.until_in_sync(array)
        until_gated(cluster, early)  # The arrays of 0.2 had no error gates.
        assert {cluster.status(name).feature_level for name in names} == {level}

        cluster.boot_and_start(late.name)
        cluster.until(
            lambda: (
                {cluster.status(n).feature_level for n in cluster.daemons} == {MAX_FEATURE_LEVEL}
            ),
            "the level rises",
        )
        cluster.until_running("data", *cluster.daemons)
        load.start(late)
        until_gated(cluster, lab.guests)
        load.progress()
    first.run("touch /run/enough")
    assert files.wait(TIMEOUT_S) == 0
    first.run(VERIFY, timeout_s=TIMEOUT_S)
    first.run("umount /mnt")
    for array, disks in MEMBERS.items():
        assert cluster.members(array) == dict.fromkeys(disks, "in_sync")
    assert load.verify(map(cluster.image, MEMBERS["data"]))
    assert_identical(map(cluster.image, MEMBERS["files"]))
    assert {asked.target for asked in lab.fence.requests if asked.action == "off"} == {late.name}


def until_gated(cluster, guests):
    cluster.until(
        lambda: all(gates.is_gated(g, MEMBERS[array], array) for g in guests for array in MEMBERS),
        "every member has an error gate",
    )


def start_old_cluster(cluster, commit):
    """Start a release's daemons, with a degraded raid1 and a raid10 that resyncs slowly."""
    cluster.use_keys()
    with cluster.hiding_self_test():
        for guest in cluster.lab.guests:
            python = released.install(guest.machine.folder / f"{commit}-{uuid4()}", commit)
            cluster.command = [*python, "-m", "mdcluster.daemon.main"]
            # These daemons always start together, so none has to wait long for another.
            cluster.configure(guest, timing=TIMING | {"evict_ms": 30000})
            cluster.start(guest.name)
        cluster.writer()
    for disk in MEMBERS["data"]:
        fill_with_noise(cluster.image(disk), 1)
    for words in (
        "-CR /dev/md/files -l1 -n2 --assume-clean d3 d4",
        "/dev/md/files --fail d4",
        "-CR /dev/md/data -l10 -n2 --chunk=64 d1 d2",
    ):
        command = f"{shlex.join(python)} -m mdcluster.tools.mdcadm {words}"
        guest.run(command, timeout_s=TIMEOUT_S, cwd="/dev/mapper")
    for array in MEMBERS:
        cluster.until_running(array, *cluster.daemons)
