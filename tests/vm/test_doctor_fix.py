"""`--doctor --fix` on SCSI, multipath, iSCSI and NVMe/TCP members, through a power cut."""

import json

import pytest

from mdcluster.config.short_timings import STORAGE_TIMINGS
from tests.vm.cluster import iscsi, nvme
from tests.vm.cluster.gates import UNGATED_DAEMON
from tests.vm.cluster.harness import TIMEOUT_S, VmCluster
from tests.vm.cluster.recipes import shell
from tests.vm.lab import Disk

LAB = {"nodes": 1, "disks": (Disk("d1", 16), Disk("d2", 16)), "udev": True}
pytestmark = pytest.mark.kernel("6.12")

# Only /persist survives a power cut.
UNSAFE_HOST = """
for dir in /etc/udev/rules.d /etc/multipath/conf.d; do
    mkdir -p $dir /persist$dir; mount --bind /persist$dir $dir
done
sync -f /persist; udevadm control --reload
modprobe dm_multipath queue_if_no_path_timeout_secs=30
"""
# multipath's built-in entry for this model queues for ever. User-Mode Linux has no ALUA handler.
SCSI = """
modprobe dm_service_time
printf '%s\\n' 'devices {' 'device {' 'vendor COMPELNT' 'product Comp' 'hardware_handler 0' \\
    'detect_prio no' } } >/etc/multipath.conf
modprobe scsi_debug dev_size_mb=16 vpd_use_hostno=0 add_host=2 \\
    inq_vendor=COMPELNT 'inq_product="Compellent Vol"'
until ls /sys/bus/pseudo/devices/adapter1/host*/*/*/block; do sleep 0.2; done; udevadm settle
disk=$(ls /sys/bus/pseudo/devices/adapter0/host*/*/*/block)
multipath -q -v1 /dev/$disk; udevadm settle  # -q allows queueing without multipathd.
ln -s /dev/$(ls /sys/block/$disk/holders) /dev/mapper/scsi
"""
PATHS = "/sys/bus/pseudo/devices/adapter*/host*/target*/*:0"
SETTINGS = """
cat /sys/class/iscsi_session/*/recovery_tmo
"""
UNSAFE = ["120"]
SAFE = ["15"]
NEW_NAMESPACE = """
cd /sys/kernel/config/nvmet/subsystems/*/namespaces; mkdir 2
printf /dev/mapper/d1 >2/device_path; echo 1 >2/enable
"""
NVME_TIMEOUT = "udevadm settle; cat /sys/class/nvme/*/fast_io_fail_tmo"


def run_script(guest, script, *arguments, without=()):
    lines = (x for x in script.splitlines() if not any(word in x for word in without))
    guest.run(["sh", "-ec", "\n".join(lines), *arguments], timeout_s=TIMEOUT_S)


def attach_scsi(guest):
    shell(guest, UNSAFE_HOST)
    run_script(guest, iscsi.EXPORT, "node1", "d1", "d2")  # Beside d2, the daemon changes nothing.
    run_script(guest, iscsi.LOG_IN, "127.0.0.1", "iscsi", "other")
    shell(guest, SCSI)


def attach_nvme(guest):
    shell(guest, UNSAFE_HOST)
    run_script(guest, nvme.EXPORT, "127.0.0.1", "d2", without=("resv_enable",))
    run_script(guest, nvme.CONNECT, "127.0.0.1", "d2", without=("ln -s",))


def mdcadm(guest, words, code):
    done = guest.run(f"mdcadm {words} --json", check=False, timeout_s=TIMEOUT_S)
    print(done.out, done.err)
    assert done.rc == code
    return json.loads(done.out)


def map_queues(guest):
    return "queue_if_no_path" in guest.run("dmsetup table --target multipath").out


def test_scsi_cures_are_found_applied_and_kept(lab):
    guest = lab["node1"]
    cluster = VmCluster(lab, "", driver="members = ['/dev/mapper/*scsi']\n")
    attach_scsi(guest)
    assert map_queues(guest)
    guest.spawn("multipathd", "exec multipathd -d")
    cluster.start_all()
    shell(guest, "mdcadm -CR data -l1 -n2 --assume-clean /dev/mapper/*scsi")
    found = mdcadm(guest, "--doctor", 2)
    assert "timeouts" in {one["topic"] for one in found["findings"]}
    assert guest.run("cat /sys/module/dm_multipath/parameters/queue_if*").lines == ["0"]
    assert "no_path_retry" in str(found["advice"]) and "recovery_tmo" in str(found["advice"])
    assert guest.run(SETTINGS).lines == UNSAFE

    report = mdcadm(guest, "--doctor --fix --yes", 0)
    assert report["done"] == len(report["steps"])
    assert "timeouts" not in {one["topic"] for one in report["doctor"]["advice"]}
    assert not report["doctor"]["findings"]
    assert guest.run(SETTINGS).lines == SAFE
    shell(guest, "dd if=/dev/urandom of=/dev/md_data bs=64k count=4 oflag=direct,sync")
    assert set(cluster.members().values()) == {"in_sync"}

    cluster.power_cut("node1")
    lab.start()
    attach_scsi(guest)
    assert guest.run(SETTINGS).lines == SAFE and not map_queues(guest)


def test_nvme_is_in_the_plan_of_setup_and_its_cure_is_kept(lab):
    guest = lab["node1"]
    cluster = VmCluster(lab, "", driver="members = ['/dev/nvme0n1']\n")
    attach_nvme(guest)
    cluster.configure(guest)
    setup = f"--setup {guest.address},address={guest.address} --force --dry-run"
    assert "-transport-nqn" in str(mdcadm(guest, setup, 0)["plan"]["Cures"])
    assert guest.run(NVME_TIMEOUT).lines == ["off"]
    cluster.start_all()
    shell(guest, "mdcadm -CR data -l1 -n2 /dev/nvme0n1 missing")
    cluster.until(lambda: guest.run(NVME_TIMEOUT).lines == ["20"], "the daemon limits the wait")
    shell(guest, NEW_NAMESPACE)
    cluster.until(lambda: guest.run(NVME_TIMEOUT).lines == ["off"], "it spares another's disk")
    mdcadm(guest, "--doctor --fix --yes", 0)
    assert guest.run(NVME_TIMEOUT).lines == ["15"]

    cluster.power_cut("node1")
    lab.start()
    attach_nvme(guest)
    assert guest.run(NVME_TIMEOUT).lines == ["15"]


def test_short_timings_lower_the_command_timeout(lab):
    def start(command):
        cluster = VmCluster(lab, "", driver="members = ['/dev/mapper/scsi']\n")
        cluster.command = command
        guest.spawn("multipathd", "exec multipathd -d")
        cluster.configure(guest, timing=STORAGE_TIMINGS)
        cluster.start()
        cluster.writer()
        shell(guest, "mdcadm -CR data -l1 -n2 /dev/mapper/scsi missing")
        return cluster

    def is_lowered():
        return guest.run(f"cat {PATHS}/block/*/queue/io_timeout").lines == ["8000"] * 2

    guest = lab["node1"]
    lab.reset()
    shell(guest, UNSAFE_HOST + SCSI)
    start(VmCluster.command).until(is_lowered, "the daemon lowers a new member's timeout")

    lab.reset()
    shell(guest, UNSAFE_HOST + SCSI)
    cluster = start(UNGATED_DAEMON)  # Without gates, only the cure lowers it.
    assert "command timeout of 30000 ms" in str(mdcadm(guest, "--doctor", 2)["findings"])
    guest.run("mdcadm --doctor --fix --yes", check=False, timeout_s=TIMEOUT_S)
    assert is_lowered() and "device_timeout_ms = 8000" in guest.read_text("/etc/mdcluster.toml")

    cluster.power_cut("node1")
    lab.start()
    shell(guest, UNSAFE_HOST + SCSI)
    assert is_lowered()
