"""Real LVM on a volume group that two hosts have at once, under the agent's locks and guards."""

import json
from itertools import count

import pytest

from tests.vm.cluster.harness import VmCluster
from tests.vm.cluster.host_files import RULES
from tests.vm.cluster.recipes import shell
from tests.vm.cluster.volume_agent import DIRECTORY, ORDER, REPORT
from tests.vm.lab import Disk
from tests.vm.lab.packages import add_packages

LAB = {"nodes": 2, "disks": tuple(Disk(f"d{n}", 256) for n in (1, 2, 3, 4)), "udev": True}
pytestmark = pytest.mark.kernel_logs("device-mapper", "Buffer I/O error")
CREATE = """
vgcreate -s 1M my-vg /dev/md/data /dev/md/more
for name in web my-db spare; do lvcreate -n $name -L8M my-vg /dev/md/data; done
"""
DB = "/dev/my-vg/my-db"
LAYOUT = "lvs -a --noheadings --separator=, -o lv_name,segtype,origin,seg_pe_ranges my-vg"
REMOVE_LEFTOVERS = "lvremove -y --select 'lv_name=~new|lvol|_rmeta|_rimage' my-vg"
HELD = "my-vg/my-db is used by another device"
NEW = "lvcreate -an -L16M my-vg -n"
# A refused cache leaves devices in LVM's name, so each attempt has another volume.
REFUSALS = {
    "lvremove -fy my-vg/my-db": HELD,
    "lvchange -an my-vg/my-db": HELD,
    "lvcreate -y -s -n new -L4M my-vg/my-db": "create ioctl on my--vg-my--db-real",
    "lvconvert -y --type raid1 -m1 my-vg/my-db": "create ioctl on my--vg-my--db_rimage_0",
    "lvconvert -y --type mirror -m1 --mirrorlog core my-vg/my-db": "on my--vg-my--db_mimage_0",
    "lvconvert -y --type thin-pool my-vg/my-db": HELD,
    f"{NEW} new1; lvconvert -y --type cache --cachevol new1 my-vg/my-db": "on my--vg-my--db_corig",
    f"{NEW} new2; lvconvert -y --type writecache --cachevol new2 my-vg/my-db": "db_wcorig",
    f"{NEW} new; lvconvert -y --type writecache --cachevol my-db my-vg/new": "must be inactive",
    f"{NEW} new; lvconvert -y --snapshot my-vg/new my-vg/my-db": HELD,
    "pvmove -n my-db /dev/md_data /dev/md_more": "create ioctl on my--vg-pvmove0",
    f"mkfs.ext4 -qF {DB}": "in use by the system",
}


class StandIn:
    def __init__(self, cluster, guest):
        self.cluster, self.guest, self.process, self._turns = cluster, guest, None, count(1)

    def order(self, **order):
        order["turn"] = next(self._turns)
        self.guest.write_text(f"{ORDER}.new", json.dumps(order))
        self.guest.run(f"mv {ORDER}.new {ORDER}")
        self.process = self.process or self.guest.spawn(
            f"volumes{order['turn']}",
            ["python", "-m", "tests.vm.cluster.volume_agent"],
            log="/run/volumes.log",
        )

        def report():
            return json.loads(self.guest.run(f"cat {REPORT}", check=False).out or "{}")

        self.cluster.until(lambda: report().get("turn") == order["turn"], "the agent's report")
        return report()

    def obey(self, **order):
        assert self.order(**order)["error"] == ""

    def kill(self):
        self.process.kill()
        self.process = None

    def mapped(self):
        lines = self.guest.run("dmsetup ls").out.splitlines()
        return {line.split()[0].removeprefix("my--vg-") for line in lines if "my--vg" in line}

    def until_size(self, size_mib):
        def has_size():
            return int(self.guest.run(f"blockdev --getsize64 {DB}").out) == size_mib << 20

        print("REFRESH", self.cluster.until(has_size, f"a size of {size_mib} MiB"))


@pytest.fixture
def hosts(lab):
    """node1 is the owner and runs web. node2 runs my-db."""
    cluster = VmCluster(lab, "")
    for guest in lab.guests:
        guest.run(f"mkdir -p {DIRECTORY}; cp {RULES.parent}/*.rules /etc/udev/rules.d")
        add_packages(guest, "lvm2")
    cluster.start_all()
    cluster.create("data", "d1", "d2", options="--assume-clean")
    cluster.create("more", "d3", "d4", options="--assume-clean")
    one, two = (StandIn(cluster, guest) for guest in lab.guests)
    try:
        shell(one.guest, CREATE)
        one.obey(owner="node1", placed="web", foreign="my-db", starts=True)
        two.obey(owner="node1", placed="my-db", foreign="web", starts=True, prepares="my-db")
        assert two.mapped() == {"my--db"}
        yield one, two
    finally:
        for guest in lab.guests:
            print(guest.run("tail -30 /run/volumes.log; dmsetup table", check=False).out)


def test_two_hosts_share_a_volume_group(hosts):
    try_to_take_the_volume_of_another_hosts_guest(*hosts)
    change_the_group_and_its_owner(*hosts)


def try_to_take_the_volume_of_another_hosts_guest(one, two):
    shell(
        two.guest, f"dd if=/dev/urandom bs=1M count=8 | tee /tmp/data | dd of={DB} bs=1M conv=fsync"
    )
    one.kill()
    before, table = shell(one.guest, LAYOUT), shell(one.guest, f"dmsetup table {DB}")
    faults = []
    for command, cause in REFUSALS.items():
        done = one.guest.run(["bash", "-c", command], check=False, timeout_s=120)
        one.guest.run(REMOVE_LEFTOVERS, check=False)
        now = one.guest.run(LAYOUT).out, one.guest.run(f"dmsetup table {DB}").out
        print(command, done.out, done.err, *now, sep="\n")
        if done.ok or cause not in done.err or now != (before, table):
            faults.append(command)
    assert not faults
    assert "Suspended" not in shell(one.guest, "dmsetup info -c --noheadings -o name,suspended")
    shell(two.guest, f"cmp /tmp/data {DB}")


def change_the_group_and_its_owner(one, two):
    one.obey(owner="node1", placed="web", foreign="my-db")
    two.guest.spawn("guest", ["sh", "-c", f"exec sleep 9999 <{DB}"])

    two.kill()
    refusal = shell(two.guest, "lvcreate -n new -L4M my-vg", 5)
    assert "only node1 may" in refusal and "--failover-move data node2 --owner-only" in refusal
    assert "spare" in shell(two.guest, "lvs my-vg")
    two.obey(owner="node1", placed="my-db", foreign="web")
    shell(two.guest, "lvremove -y my-vg/spare", 5)

    shell(one.guest, "lvcreate -n new -L4M my-vg; lvextend -L12M my-vg/my-db")
    two.until_size(12)
    shell(one.guest, "lvremove -y my-vg/new; lvreduce -fy -L10M my-vg/my-db")
    two.until_size(10)
    assert shell(one.guest, f"dmsetup table {DB} | cut -d' ' -f1-3,5") == shell(
        two.guest, f"dmsetup table {DB} | cut -d' ' -f1-3,5"
    )

    # A snapshot anchors its guest, and so keeps the owner's role here.
    shell(one.guest, "lvcreate -s -n snap -L4M my-vg/web; lvcreate -s -n old -L4M my-vg/spare")
    first = {"owner": "node1", "placed": "web", "foreign": "my-db"}
    report = one.order(**first, is_moving=True, duty="yield")
    assert report["anchors"] == {"web": "the volume my-vg/web has a snapshot"}
    assert "must stay on the owner" in report["error"]
    error = two.order(owner="node1", placed="my-db", moving="web", prepares="web")["error"]
    assert "only the failover's owner" in error and two.mapped() == {"my--db"}

    # On the owner, a command waits for the end of a move.
    waiting = one.guest.spawn("lvremove", ["lvremove", "-y", "my-vg/snap"])
    one.cluster.until(lambda: "until the move of data has ended" in waiting.output(), "a notice")
    one.obey(**first)
    assert waiting.wait(60) == 0

    user = one.guest.spawn("user", ["sh", "-c", "exec sleep 9999 </dev/my-vg/old"])
    assert "in use" in one.order(**first, is_moving=True, duty="yield")["error"]
    user.kill()
    one.obey(**first, is_moving=True, duty="yield")
    assert one.mapped() == {"web"}

    one.obey(owner="node2", placed="web", foreign="my-db")
    two.obey(owner="node2", placed="my-db", foreign="web")
    assert {"spare", "old", "web", "web-real"} <= two.mapped()
    shell(two.guest, "lvremove -y my-vg/old; lvextend -L16M my-vg/my-db")
    shell(two.guest, "lvremove -y my-vg/web", 5)
    assert "only node2 may" in shell(one.guest, "lvextend -L20M my-vg/web", 5)

    # An arrival gets the present size, and a departure leaves no map.
    one.obey(owner="node2", placed="web", moving="my-db", duty="receive", prepares="my-db")
    assert shell(one.guest, f"blockdev --getsize64 {DB}").strip() == str(16 << 20)
    one.obey(owner="node2", placed="web", foreign="my-db")
    assert one.mapped() == {"web"}

    # Somebody removes a guard by hand, and then the volume. Its guest must not write any longer.
    one.guest.spawn("guest", ["sh", "-c", "exec sleep 9999 </dev/my-vg/web"])
    (holder,) = (name for name in two.mapped() if "elsewhere" in name)
    shell(two.guest, f"dmsetup remove my--vg-{holder}; lvremove -y my-vg/web")
    table = "dmsetup table my--vg-web"
    one.cluster.until(lambda: "error" in one.guest.run(table).out, "the end of the map")

    two.guest.run("fuser -k " + DB, check=False)
    two.obey(owner="node2", stops=True)
    assert two.mapped() == set()
