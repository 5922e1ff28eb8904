"""The recipes of `FILE-SYSTEMS.md` and `LVM.md`: a cluster file system beside a volume group.

Both first go through a reboot of all hosts. Under load, they then go through growth, daemon
restarts, a member failure, a power cut of the writer and a network split.
"""

import re

import pytest

from tests.cluster.support.images import assert_identical
from tests.vm.cluster.installed import FileLoad, installed_lab_args
from tests.vm.cluster.recipes import LIMIT_S, run_recipe, shell

LAB = installed_lab_args(320, count=4)
MOUNTED = "mountpoint /srv/data && systemctl is-active pool"
MOUNT_VOLUME = "mkdir -p /srv/vm1; mount /dev/pool/vm1 /srv/vm1"
FSCK = {
    "GFS2": "fsck.gfs2 -n /dev/md/data",
    # fsck.ocfs2 1.8.7 reports DX_TREE_MISSING for a large directory on a plain loop device too.
    "OCFS2": "fsck.ocfs2 -fn /dev/md/data | tee /tmp/fsck; grep -q 'passes succeeded' /tmp/fsck; "
    "! grep -P '^\\[(?!DX_TREE_MISSING)' /tmp/fsck",
}
UNCORRECTED = 4  # fsck's exit code
LEAKED_INODE = re.compile(
    r"Found invalid inode at block .*|Block .* was 'inode', should be free\."
    r"|Block .* bitmap says 3 \(inode\) but FSCK saw 0 \(free\)|RG .* (free|Inode) count incons.*"
    r"|The bitmap inconsistency was ignored\.|(Bitmap at block .*|Resource group counts) left inc.*"
    r"|.* statfs (file|values).*|(blocks|free|dinodes): .*|"
)
WARNINGS = {"GFS2": "corosync|DLM|dlm", "OCFS2": "O2CB"}
pytestmark = pytest.mark.kernel("6.12")


def assert_only_leaked_inodes(complaints, leaks_max):
    """GFS2 allocates an inode and fills it in two transactions, with a wait for the DLM between
    them (fs/gfs2/inode.c, gfs2_create_inode). So each host that dies can leak one unused block."""
    assert 1 <= complaints.count("was 'inode', should be free") <= leaks_max, complaints
    assert all(map(LEAKED_INODE.fullmatch, complaints.splitlines())), complaints


def check_after_two_fences(guest, file_system):
    done = guest.run(["bash", "-ec", FSCK[file_system]], timeout_s=LIMIT_S, check=False)
    if file_system == "GFS2" and done.rc == UNCORRECTED:
        assert_only_leaked_inodes(done.err, 2)
    else:
        assert done.ok, done.out + done.err


def size_mib(guest, directory):
    return int(shell(guest, f"df -m --output=size {directory}").split()[1])


def assert_taken_over(hosts, survivor, own, loads):
    """Assert that the survivor's load continues, and that it has every acknowledged file."""
    hosts.until(lambda: hosts.detail("pool", survivor.name).running == (survivor.name,), "fenced")
    hosts.wait_for(survivor, "lvchange -ay pool/vm1")
    shell(survivor, MOUNT_VOLUME)
    own.stop()
    for load in loads:
        load.verify(survivor)


def set_up(lab, hosts, file_system, lvm):
    node1, node2 = lab.guests
    hosts.create("data", "d1", "d2", options="--assume-clean --size=160M")
    hosts.create("pool", "d3", "d4", options="--assume-clean --size=256M")
    if file_system == "GFS2":
        run_recipe(lab, "COROSYNC.md", "Set up corosync")
        run_recipe(lab, "COROSYNC.md", "Set up the DLM")
    run_recipe(lab, "FILE-SYSTEMS.md", file_system)
    assert not re.search(WARNINGS[file_system], shell(node1, "mdclusterd --check"))
    for heading in (lvm, "Start and stop with the host", "Create and move a volume"):
        run_recipe(lab, "LVM.md", heading)
    shell(node2, "mkfs.ext4 -q /dev/pool/vm1")
    if lvm == "With lvmlockd":
        assert "locked by other host" in shell(node1, "lvchange -ay pool/vm1", 5)


@pytest.mark.parametrize(
    ("file_system", "lvm"), [("GFS2", "With lvmlockd"), ("OCFS2", "Without a lock manager")]
)
def test_recipe(lab, hosts, file_system, lvm):
    node1, node2 = lab.guests
    set_up(lab, hosts, file_system, lvm)
    hosts.shut_down()
    hosts.power_on()
    lab.each(lambda guest: hosts.wait_for(guest, MOUNTED))
    hosts.each("test ! -e /dev/pool/vm1")
    shell(node2, f"lvchange -ay pool/vm1; {MOUNT_VOLUME}")

    loads = [FileLoad(hosts, node1), FileLoad(hosts, node2), FileLoad(hosts, node2, "/srv/vm1")]
    before_mib = size_mib(node2, "/srv/data"), size_mib(node2, "/srv/vm1")
    run_recipe(lab, "FILE-SYSTEMS.md", f"Grow {file_system}")
    run_recipe(lab, "LVM.md", "Grow")
    hosts.wait_for(node2, f"test $(df -m --output=size /srv/data | tail -1) -gt {before_mib[0]}")
    assert size_mib(node2, "/srv/vm1") > before_mib[1]
    hosts.until_in_sync("data")
    hosts.until_in_sync("pool")

    hosts.restart_daemons(*loads)
    hosts.make_writer(node2)
    hosts.lose_member("data", *loads)
    hosts.lose_member("pool", *loads, disk="d4")
    assert not hosts.fenced()
    hosts.power_cut_writer(*loads)
    assert_taken_over(hosts, node1, loads[0], loads)
    hosts.power_on()
    hosts.wait_for(node2, MOUNTED)
    loads += [FileLoad(hosts, node1), FileLoad(hosts, node2), FileLoad(hosts, node1, "/srv/vm1")]
    hosts.repair("data")
    hosts.repair("pool", disk="d4")
    assert hosts.fenced() == {"node2"}

    # The witness makes the writer's side, node2, survive. o2cb alone would choose node1.
    hosts.make_writer(node2)
    lab.fence.reset()
    for load in loads[3:]:
        load.progress()
    lab.network.split(["node1"], ["node2"])
    node1.wait_dead(120)
    assert_taken_over(hosts, node2, loads[4], loads)
    assert hosts.fenced() == {"node1"}

    shell(node2, "umount /srv/data /srv/vm1; e2fsck -fn /dev/pool/vm1")
    check_after_two_fences(node2, file_system)
    hosts.until_in_sync("data")
    hosts.until_in_sync("pool")
    hosts.assert_mirrors_equal()


def test_backup_of_gfs2(lab, hosts):
    """The recipe of `BACKUP.md`, while both hosts write."""
    node1, node2 = lab.guests
    hosts.create("data", "d1", "d2", options="--assume-clean --size=160M")
    run_recipe(lab, "COROSYNC.md", "Set up corosync")
    run_recipe(lab, "COROSYNC.md", "Set up the DLM")
    run_recipe(lab, "FILE-SYSTEMS.md", "GFS2")
    shell(node2, "mkdir -p /backup /tmp/restored")
    loads = [FileLoad(hosts, node1), FileLoad(hosts, node2)]
    for load in loads:
        load.progress()

    run_recipe(lab, "BACKUP.md", "Back up GFS2")
    shell(node1, "touch /srv/data/after")
    shell(node2, "test -e /srv/data/after; test ! -e /mnt/snap/after")
    assert "Replayed" in shell(node2, "dmesg | grep backup:snap")
    shell(node2, "tar -C /tmp/restored -xf /backup/data.tar")
    for load in loads:
        load.verify(node2, "/tmp/restored")

    run_recipe(lab, "BACKUP.md", "Clean up")
    hosts.until_in_sync("data")
    for load in loads:
        load.stop()
        load.verify(node1)
    hosts.each("umount /srv/data")
    shell(node2, FSCK["GFS2"])
    assert_identical([hosts.image("d1"), hosts.image("d2")])
    assert not hosts.fenced()
