"""`--doctor --fix` on SCSI, multipath, iSCSI and NVMe/TCP members, through a power cut."""

import json

import pytest

from tests.vm.cluster import iscsi, nvme
from tests.vm.cluster.harness import VmCluster
from tests.vm.cluster.recipes import shell
from tests.vm.lab import Disk

LAB = {"nodes": 1, "disks": (Disk("d1", 16), Disk("d2", 16)), "memory_mib": 1024, "installed": True}
pytestmark = pytest.mark.kernel("6.12")

UNSAFE_HOST = """
echo options dm_multipath queue_if_no_path_timeout_secs=30 >/etc/modprobe.d/site.conf
printf 'blacklist {\\n device {\\n vendor "LIO|NVME"\\n }\\n}\\n' >/etc/multipath.conf
modprobe dm_multipath; echo 30 >/sys/module/dm_multipath/parameters/queue_if_no_path_timeout_secs
systemctl restart multipathd; sync -f /
"""
# multipath's built-in entry for this model queues for ever. Only the first LUN becomes a member.
SCSI = """
modprobe -a dm_multipath dm_service_time sd_mod
modprobe scsi_debug dev_size_mb=16 vpd_use_hostno=0 add_host=2 max_luns=2 \\
    inq_vendor=COMPELNT 'inq_product="Compellent Vol"'
udevadm settle
for lun in 0 1; do
    disk=$(ls /sys/bus/pseudo/devices/adapter0/host*/*/*:$lun/block)
    multipath /dev/$disk
    until ls /sys/block/$disk/holders/*; do sleep 0.5; done >/dev/null; udevadm settle
    ln -s /dev/$(ls /sys/block/$disk/holders) /dev/mapper/scsi$lun
done
"""
DISKS = "/sys/bus/pseudo/devices/adapter*/host*/*/*:0"
SETTINGS = f"""
cat {DISKS}/scsi_disk/*/cache_type /sys/class/iscsi_session/*/recovery_tmo \\
    /sys/class/nvme/*/fast_io_fail_tmo /sys/module/dm_multipath/parameters/queue_if*
"""
RESET_WITH_CACHE_ON = f"""
for disk in {DISKS}; do echo write back >$(echo $disk/scsi_disk/*/cache_type); done
for disk in {DISKS}; do
    name=/dev/$(ls $disk/block)
    sg_reset --device $name; dd if=$name of=/dev/null count=1 iflag=direct
done
"""
UNSAFE = ["write back", "write back", "120", "off", "30"]
SAFE = ["write through", "write through", "15", "15", "0"]
MEMBERS = ["/dev/mapper/scsi0", "/dev/mapper/iscsi", "/dev/nvme0n1"]


def attach_disks(guest):
    def run(script, *arguments, without=()):
        lines = (x for x in script.splitlines() if not any(word in x for word in without))
        guest.run(["sh", "-ec", "\n".join(lines), *arguments], timeout_s=150)

    run(iscsi.EXPORT, "node1", "d1")
    run(iscsi.LOG_IN, "127.0.0.1", "iscsi")
    run(nvme.EXPORT, "127.0.0.1", "d2", without=("resv_enable", "mount"))
    run(nvme.CONNECT, "127.0.0.1", "d2", without=("ln -s",))
    shell(guest, SCSI)


def test_cures_are_found_applied_and_kept(lab):
    guest = lab["node1"]
    cluster = VmCluster(lab, "", driver=f"members = {MEMBERS}\n")

    def mdcadm(words, code):
        return json.loads(shell(guest, f"mdcadm {words} --json 2>/dev/null", code))

    shell(guest, UNSAFE_HOST)
    attach_disks(guest)
    cluster.configure(guest)
    plan = mdcadm(f"--setup {guest.address},address={guest.address} --force --dry-run", 0)["plan"]
    for word in ("-cache-", "-iscsi_session-", "-transport-nqn", "-queueing-", "device_timeout_ms"):
        assert word in str(plan["Cures"])
    assert "supports reservations" in str(plan["Disks that all hosts see"])

    cluster.start_all()
    shell(guest, f"mdcadm -CR data -l1 -n3 --assume-clean {' '.join(MEMBERS)}")
    found = mdcadm("--doctor", 2)
    assert {one["topic"] for one in found["findings"]} >= {"caches", "host", "timeouts"}
    advised = sorted(one["text"].split()[1] for one in found["advice"])
    assert advised == ["fast_io_fail_tmo", "no_path_retry", "recovery_tmo"]
    assert guest.run(SETTINGS).lines == UNSAFE

    # Linux's iSCSI target refuses to switch its cache off, and NVMe's cache has no cure here.
    report = mdcadm("--doctor --fix --yes", 1)
    print(report)
    assert report["text"].count("refuses cache_type") == 1
    assert report["done"] == len(report["steps"]) - 1 and not report["doctor"]["advice"]
    (left,) = report["doctor"]["findings"]
    assert left["topic"] == "caches" and left["text"].count("/dev/") == 2
    assert guest.run(SETTINGS).lines == SAFE
    shell(guest, "dd if=/dev/urandom of=/dev/md_data bs=64k count=4 oflag=direct,sync")
    assert set(cluster.members().values()) == {"in_sync"}

    cluster.power_cut("node1")
    lab.start()
    attach_disks(guest)
    assert guest.run(SETTINGS).lines == SAFE
    tables = (guest.run(f"dmsetup table $(realpath /dev/mapper/scsi{lun})").out for lun in (0, 1))
    assert ["queue_if_no_path" in table for table in tables] == [False, True]

    shell(guest, RESET_WITH_CACHE_ON)
    cluster.until(lambda: guest.run(SETTINGS).lines == SAFE, "the cache is off again")
