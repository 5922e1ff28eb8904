"""Arrays as seen from outside the voters: by a spectator, `/proc/mdstat` and stock mdadm.

The cluster has two voters and a spectator, and uses `local_fault = "leave"`.
"""

import re

import pytest

from mdcluster.control.verbs import Verb
from tests.cluster.support.images import assert_identical
from tests.vm.cluster.adoption import ignore_array
from tests.vm.cluster.harness import SLOW_RESYNC
from tests.vm.cluster.proof import Proof
from tests.vm.cluster.raw_disks import write_counts
from tests.vm.lab import Disk, Guest

LAB = {"nodes": 3, "disks": tuple(Disk(f"d{number}", 24) for number in range(1, 4))}
SPECTATOR = "node3"
CLUSTER = {"settings": SLOW_RESYNC, "spectators": (SPECTATOR,), "policy": "leave"}
VOTERS = ("node1", "node2")
CLUSTER_ONLY_LABELS = {"Intent Bitmap", "Cluster Name", "Running On"}
"""Labels that `mdcadm --detail` prints, but mdadm does not print for the released array."""
DIFFERING_LABELS = {"Consistency Policy", "Events", "Name", "Update Time", "MD_DEVNAME", "MD_NAME"}
"""Labels whose values may differ between the cluster array and the released array."""


def fields(text: str) -> dict[str, str]:
    """Parse the `Name : value` lines of mdadm and mdcadm."""
    pairs = (line.split(" : ", 1) for line in text.splitlines() if " : " in line)
    return {name.strip(): value.strip() for name, value in pairs}


def comparable_fields(text: str) -> list[tuple[str, str]]:
    """Parse a report into (label, value) pairs, omitting the parts specific to a cluster array."""
    pairs = []
    for line in text.splitlines():
        assigned = re.match(r"[A-Za-z_0-9]+=", line)
        label, mark, value = line.partition("=" if assigned else " : ")
        label, value = label.strip(), " ".join(value.split())
        if (
            label
            and not label.startswith(("/dev/", "Member "))
            and label not in CLUSTER_ONLY_LABELS
        ):
            pairs.append((label, "" if label in DIFFERING_LABELS or not mark else value))
    return pairs


def test_spectator_writes_nothing(proof: Proof) -> None:
    """The spectator reads throughout a resync, a failure and a recovery, but sends no write."""
    cluster = proof.cluster
    eye = proof.lab[SPECTATOR]
    assert eye.run("cat /sys/block/md_data/md/array_state").out.strip() == "readonly"
    proof.recreate_array()
    with proof.load(names=VOTERS) as load:
        load.progress()
        cluster.until_in_sync()
        eye.read_direct("/dev/md/data", 0, 1 << 20)
        cluster.change(Verb.FAIL, "d2")
        cluster.change(Verb.REMOVE, "d2")
        cluster.change(Verb.ADD, "d2")
        cluster.until_in_sync()
        eye.read_direct("/dev/md/data", 1 << 20, 1 << 20)
        load.progress()
    assert proof.verify(load)
    assert write_counts(eye) == dict.fromkeys(eye.disks, 0)
    assert all(sum(write_counts(proof.lab[name]).values()) for name in VOTERS)


def test_all_reports_agree(proof: Proof) -> None:
    """`/proc/mdstat`, `mdadm --detail` and `--examine` must agree with `mdcadm` on every guest."""
    cluster = proof.cluster
    proof.until_in_sync()
    ours = cluster.detail()
    for guest in proof.lab.guests:
        line = cluster.mdstat(guest.name)
        assert f"{ours.array_sectors // 2} blocks" in line
        assert "raid1" in line
        if guest.name == SPECTATOR:  # md activates no member while an array is read-only.
            continue
        assert "[2/2] [UU]" in line
        detail = fields(guest.run("mdadm --detail /dev/md/data").out)
        words = fields(guest.run("mdcadm --detail /dev/md/data", timeout_s=60).out)
        for name in ("Raid Level", "Array Size", "Raid Devices", "Total Devices", "Failed Devices"):
            assert detail[name] == words[name], name

        for member in ours.members:
            examined = fields(guest.run(f"mdadm --examine {member.path}").out)
            since = cluster.detail()  # An automatic commit may have raised the event count.
            assert examined["Events"] in {str(ours.events), str(since.events)}
            assert examined["Checksum"].endswith("correct")
            assert _uuid(examined["Array UUID"]) == _uuid(ours.uuid)
            assert _uuid(examined["Device UUID"]) == _uuid(member.uuid)
            assert examined["Device Role"] == f"Active device {member.role}"
            assert examined["Array State"].startswith("AA")


def _uuid(text: str) -> str:
    return re.sub("[^0-9a-f]", "", text)


def test_stock_mdadm_leaves_members_alone(proof: Proof) -> None:
    """The guard bit alone must make `mdadm -I` and `-A` refuse members that are not in use."""
    cluster = proof.cluster
    guest = proof.lab[SPECTATOR]
    cluster.stop(SPECTATOR)
    guest.run("test ! -e /sys/block/md_data || mdadm --stop /dev/md_data")
    for disk in ("d1", "d2"):
        assert not guest.run(f"mdadm -I /dev/mapper/{disk}", check=False).ok
    assert not guest.run("mdadm -A /dev/md/stolen /dev/mapper/d1 /dev/mapper/d2", check=False).ok
    assert " active " not in guest.read_text("/proc/mdstat")
    assert write_counts(guest) == dict.fromkeys(guest.disks, 0)
    cluster.start(SPECTATOR)


def test_release_and_adopt_again(proof: Proof) -> None:
    """Stock mdadm reports a released array as `mdcadm` did, and a new adoption needs no resync."""
    cluster = proof.cluster
    proof.until_in_sync()
    guest = proof.lab[cluster.writer()]
    with proof.load(names=VOTERS) as load:
        load.progress()
    assert proof.verify(load)
    ours = _reports(guest, "mdcadm", "data")
    refused = guest.run("mdcadm --release /dev/md/data", check=False, timeout_s=60)
    assert "ARRAY <ignore> UUID=" in refused.err
    ignore_array(cluster)
    guest.run("mdcadm --release /dev/md/data", timeout_s=60)
    guest.run("mdadm -A /dev/md/plain /dev/mapper/d1 /dev/mapper/d2")
    for option, lines in _reports(guest, "mdadm", "plain").items():
        assert ours[option] == lines, option
    assert "[2/2] [UU]" in guest.read_text("/proc/mdstat")
    assert "resync" not in guest.read_text("/proc/mdstat")
    guest.run("mdadm --stop /dev/md/plain")
    assert_identical([cluster.image("d1"), cluster.image("d2")])

    guest.run("mdcadm --adopt --shared /dev/mapper/d1 /dev/mapper/d2", timeout_s=60)
    cluster.until_running("data", *proof.names)
    assert cluster.detail().sync is None
    assert proof.verify(load)


def _reports(guest: Guest, command: str, array: str) -> dict[str, object]:
    """Return the `--detail` reports of `command`, normalised so that mdadm and mdcadm compare."""
    found: dict[str, object] = {}
    for option in ("", "--brief", "--export"):
        text = guest.run(f"{command} --detail {option} /dev/md/{array}", timeout_s=60).out
        text = text.replace(f"/dev/md/{array}", "/dev/md/ARRAY")
        for name, disk in guest.disks.items():
            place = f"/sys/dev/block/$(stat -c %Hr:%Lr {disk.path})"
            node = guest.run(f"basename $(readlink {place})").out.strip()
            text = text.replace(f"/dev/{node}", disk.path)
            text = text.replace(f"dev_{node.replace('-', '_')}", f"dev_{name}")
        lines = comparable_fields(text)
        found[option] = sorted(lines) if option == "--export" else lines
    found["--test"] = guest.run(f"{command} --detail --test /dev/md/{array}", check=False).rc
    return found


pytestmark = pytest.mark.kernel("6.1")
