"""udev's handling of members, arrays and error gates, with and without mdcluster's rules."""

from pathlib import Path

from tests.vm.cluster import gates
from tests.vm.cluster.harness import TIMEOUT_S, VmCluster
from tests.vm.cluster.host_files import RULES
from tests.vm.cluster.recipes import shell
from tests.vm.lab import Disk, Lab
from tests.vm.lab.packages import add_packages

LAB = {"nodes": 1, "disks": (Disk("d1", 64), Disk("d2", 64)), "udev": True}
TRIGGER = "udevadm trigger --action=add --subsystem-match=block; udevadm settle --timeout=60"


def test_udev_assembles_a_plain_array(lab: Lab) -> None:
    node = lab["node1"]
    paths = " ".join(disk.path for disk in node.disks.values())
    node.run(f"mdadm --create /dev/md/plain --run --level=1 --raid-devices=2 {paths}")
    node.run("udevadm settle --timeout=60; mdadm --stop --scan")
    assert " active " not in node.read_text("/proc/mdstat")

    node.run(TRIGGER)

    assert " active " in node.read_text("/proc/mdstat")
    node.run("mdadm --stop --scan")


def test_arrays_of_the_cluster_are_called_by_their_names(lab: Lab) -> None:
    """udev must not replace a link that belongs to another array of the host."""
    node = lab["node1"]
    node.run(
        f"cp {RULES} /etc/udev/rules.d/; udevadm control -R; modprobe md-mod; mkdir -p /dev/md"
    )
    node.run("ln -s ../null /dev/md/7")
    for name in ("md0", "md_data", "md_7"):
        md = f"/sys/block/{name}/md"
        node.run(f"echo {name} > /sys/module/md_mod/parameters/new_array")
        node.run(f"echo external:mdcluster > {md}/metadata_version; echo 2 > {md}/raid_disks")
        node.run(f"udevadm trigger --action=change /sys/block/{name}; udevadm settle --timeout=60")
    assert node.run("ls /dev/md").out.split() == ["7"], "an array without a size gets no link"
    # These arrays have no members and no size. Drop the size rule, so they pass for running arrays.
    node.run("sed -i '/^ATTR{size}/d' /etc/udev/rules.d/63-mdcluster.rules; udevadm control -R")
    node.run("udevadm trigger --action=change /sys/block/md*; udevadm settle --timeout=60")
    node.run(f"cp {RULES} /etc/udev/rules.d/; udevadm control -R")
    links = node.run("cd /dev/md; readlink 0 data 7").out.split()
    assert links == ["../md0", "../md_data", "../null"]
    node.run("for a in md0 md_data md_7; do echo clear > /sys/block/$a/md/array_state; done")
    node.run("udevadm settle --timeout=60; rm /dev/md/7")
    assert not node.run("ls /dev/md").out.split()


def test_udev_and_lvm_leave_error_gates_alone(lab):
    """Any read of a closed error gate would hang."""
    node, cluster = lab["node1"], VmCluster(lab, "")
    cluster.start_all()
    cluster.create("data", "d1", "d2", options="--assume-clean")
    node.run("vgcreate vg /dev/md/data && lvcreate -n lv -L 8M vg", timeout_s=TIMEOUT_S)
    names = gates.gate_names(node)
    assert len(names) == 4

    listed = node.run("vgchange -an && pvs --all --noheadings -o pv_name", timeout_s=TIMEOUT_S)
    assert "/dev/md" in listed.out and "gate" not in listed.out + listed.err
    assert gates.gate_names(node) == names
    assert not node.run("find /dev/mapper /dev/disk /dev/mdcluster -name '*gate*' || true").out

    cluster.freeze("node1")
    node.disks["d2"].fail()
    writer = node.spawn("dd", "dd if=/dev/zero of=/dev/md/data seek=99 bs=4k count=1 oflag=direct")
    cluster.until(lambda: gates.is_closed(node, "d2"), "the gate closes")
    number = node.run(
        ["dmsetup", "info", "-co", "minor", "--noheadings", gates.gate_name(node, "d2")]
    )
    gate = f"/dev/dm-{number.out.strip()}"
    for action in ("add", "change"):
        node.run(f"udevadm trigger --settle --action={action} {gate}")
    assert "ID_FS_TYPE" not in node.run(f"udevadm info {gate}").out
    # pvs also scans the array, and md may send that read to the closed gate, where it must wait.
    without_array = 'devices/global_filter=["r|/dev/md|"]'
    assert node.run(["pvs", "--config", without_array, gate], check=False).rc == 5  # refused
    assert gates.is_closed(node, "d2") and writer.poll(0) is None

    node.disks["d2"].heal()
    node.run(f"kill -CONT {cluster.daemons['node1'].pid}")
    assert writer.wait(TIMEOUT_S) == 0
    assert cluster.stop("node1") == 0


def test_the_rule_for_gates_sets_the_flags_of_their_cookie_without_dmsetup(lab):
    def restart_array(log):
        """Return the flags of a new gate, and whether udev has seen a cookie."""
        shell(node, "udevadm settle; mdcadm --stop /dev/md/data; udevadm settle")
        node.spawn("monitor-" + log, f"exec stdbuf -oL udevadm monitor --udev -p >/tmp/{log}")
        cluster.until(lambda: node.run(f"test -s /tmp/{log}", check=False).ok, "udevadm listens")
        shell(node, "mdcadm --assemble data; udevadm settle")
        minor = node.run(f"dmsetup info -co minor --noheadings {gates.gate_name(node, 'd1')}").out
        info = node.run(f"udevadm info -q property /dev/dm-{minor.strip()}").lines
        flags = {line for line in info if "_FLAG=" in line or "ID_FS" in line}
        return flags, "DM_COOKIE" in node.read_text(f"/tmp/{log}")

    lab.reset()
    node, cluster = lab["node1"], VmCluster(lab, "")
    cluster.start_all()
    cluster.create("data", "d1", "d2", options="--assume-clean")
    flags, has_cookie = restart_array("without")
    assert has_cookie and "DM_UDEV_DISABLE_DISK_RULES_FLAG=1" in flags
    rule = RULES.with_name("09-mdcluster-gates.rules")
    node.run(f"cp {rule} /etc/udev/rules.d/; udevadm control -R")
    assert restart_array("with") == (flags, False)
    assert cluster.stop("node1") == 0


def test_only_a_change_of_a_members_identity_wakes_udev(lab):
    lab.reset()
    node, cluster = lab["node1"], VmCluster(lab, "")
    node.run(f"cp {RULES} /etc/udev/rules.d/; udevadm control -R")
    cluster.start_all()
    cluster.create("data", "d1", "d2", options="--assume-clean")
    member = node.disks["d2"].path

    def is_marked():
        return "MDCLUSTER_MEMBER=1" in node.run(f"udevadm settle; udevadm info {member}").out

    assert is_marked()
    name = Path(node.run(f"realpath {member}").out.strip()).name
    node.spawn("monitor", "exec stdbuf -oL udevadm monitor --kernel >/tmp/uevents")
    cluster.until(lambda: node.run("test -s /tmp/uevents", check=False).ok, "udevadm listens")
    node.run(f"dd if=/dev/urandom of={member} bs=1M seek=32 count=4 oflag=direct conv=notrunc")
    node.run("udevadm settle; : >/tmp/uevents")
    shell(node, "mdcadm --action=repair /dev/md/data")
    cluster.until_in_sync()
    assert cluster.detail().mismatched_sectors
    assert f"/{name} " not in node.read_text("/tmp/uevents")

    shell(node, f"mdcadm /dev/md/data --fail {member} --remove {member}")
    shell(node, f"mdcadm --zero-superblock {member}")
    cluster.until(lambda: not is_marked(), "udev sees the blank disk")
    assert f"/{name} " in node.read_text("/tmp/uevents")
    assert not node.run("find /dev -maxdepth 1 -name '.mdcluster*'").out
    assert cluster.stop("node1") == 0


def test_a_member_without_a_path_is_not_read(lab):
    lab.reset()
    node, cluster = lab["node1"], VmCluster(lab, "")
    node.run(f"cp {RULES} /etc/udev/rules.d/; udevadm control -R")
    cluster.start_all()
    cluster.create("data", "d1", "d2", options="--assume-clean")
    assert cluster.stop("node1") == 0
    # multipath's udev rule runs `multipath -U` on a new map, which would reject the map below.
    node.run("mount --bind /bin/true /sbin/multipath")
    path, settle = node.disks["d1"].path, "udevadm settle --timeout=20"
    table = f"0 131072 multipath 3 queue_if_no_path queue_mode bio 0 1 1 round-robin 0 1 1 {path} 1"
    node.run(f"dmsetup create box --uuid mpath-box --table '{table}' && {settle}")
    assert "MDCLUSTER_MEMBER=1" in node.run("udevadm info /dev/mapper/box").out

    node.run(f"dmsetup message box 0 fail_path {path} && {settle}")

    properties = node.run("udevadm info /dev/mapper/box").out
    assert "DM_NOSCAN=1" in properties and "MDCLUSTER_MEMBER=1" in properties
    node.run("dmsetup remove --retry box && umount /sbin/multipath")


RESTART_AHEAD_OF_UDEV = """
udevadm settle; udevadm control --stop-exec-queue
mdcadm --stop data
(until test -e /dev/md/data; do sleep 0.2; done; sleep 5; udevadm control --start-exec-queue) &
mdcadm --assemble data
while test -e /run/udev/queue; do test -e /dev/md/data || echo vanished; sleep 0.1; done
wait; test -e /dev/md/data
"""


def test_the_link_stays_after_a_restart_that_udev_learns_of_late(lab):
    lab.reset()
    node, cluster = lab["node1"], VmCluster(lab, "")
    node.run(f"cp {RULES} /etc/udev/rules.d/; udevadm control -R")
    cluster.start_all()
    cluster.create("data", "d1", "d2", options="--assume-clean")

    assert "vanished" not in node.run(["sh", "-ec", RESTART_AHEAD_OF_UDEV], timeout_s=TIMEOUT_S).out
    assert cluster.stop("node1") == 0


GUESTS_RULE = RULES.with_name("63-mdcluster-guests.rules")
MAKE_GUESTS_DISK = """
vgcreate vg /dev/md/data; lvcreate -n lv -L 8M vg; udevadm settle
mdadm --create /dev/md/inner --run --force --level=1 --raid-devices=1 /dev/vg/lv
udevadm settle; mdadm --stop /dev/md/inner
"""
DANGERS = """python -c '
from types import SimpleNamespace
from mdcluster.daemon.checks.volume_groups import autoactivation_dangers
print(autoactivation_dangers([SimpleNamespace(name="data")]))'"""
ASSEMBLE_BY_HAND = """
eval $(mdadm --detail --export /dev/md1?? | grep MD_UUID); mkdir -p /etc/mdadm/mdadm.conf.d
touch /etc/mdadm/mdadm.conf
echo "ARRAY <ignore> UUID=$MD_UUID" >/etc/mdadm/mdadm.conf.d/inner.conf
mdadm --stop /dev/md1??; mdadm --assemble /dev/md/inner --uuid=$MD_UUID /dev/vg/lv; udevadm settle
"""


def test_lvm_and_mdadm_leave_a_guests_disk_alone(lab):
    lab.reset()
    node, cluster = lab["node1"], VmCluster(lab, "")
    add_packages(node, "lvm2")
    cluster.start_all()
    cluster.create("data", "d1", "d2", options="--assume-clean")
    shell(node, MAKE_GUESTS_DISK)
    assert "volume group vg on data" in shell(node, DANGERS)

    def types():
        change = "udevadm trigger --action=change /dev/md_data /dev/vg/lv; udevadm settle"
        query = "udevadm info -q property --property=ID_FS_TYPE --value /dev/md_data /dev/vg/lv"
        return shell(node, f"{change}; {query}").split()

    assert types() == ["LVM2_member", "linux_raid_member"]
    shell(node, "grep -w active /proc/mdstat | grep ^md1")
    assert "no longer assemble /dev/md1" in shell(node, DANGERS)
    assert "no longer assemble" not in shell(node, ASSEMBLE_BY_HAND + DANGERS)
    shell(node, "rm /etc/mdadm/mdadm.conf.d/inner.conf; mdadm --stop /dev/md1??")
    shell(node, f"cp {GUESTS_RULE} /etc/udev/rules.d; udevadm control --reload")
    assert types() == ["mdcluster_guest"] * 2
    shell(node, "grep ^md1 /proc/mdstat", 1)
    assert shell(node, DANGERS).strip() == "[]"

    shell(node, "vgchange -an vg")
