"""Benchmark of where a resync's time goes. Each stack adds one layer to the one before it.

The speed is that in the middle of a resync, since the array's start does not matter in a long one.
"""

import time
from typing import NamedTuple

from mdcluster.md.kernel.array import UNTHROTTLED_SPEED_KIB
from tests.vm.bench import compare, idle, writes
from tests.vm.bench.cluster import MEMBERS, program_command
from tests.vm.bench.rounds import format_number, median_row, numbers, ratios
from tests.vm.bench.stacks import DEVICE, DISKS, PLAIN, RESYNC, SYSFS, Mdcluster, PlainMd, _wipe
from tests.vm.lab import Disk, Lab


class DiskKind(NamedTuple):
    limit_bytes_s: int
    target_ratio: float


WARM_UP_S, MEASURED_S = 6, 10
DISK_KINDS = {
    "unthrottled": DiskKind(0, 0.9),
    "throttled": DiskKind(200_000_000, 0.98),
}
# User-Mode Linux has no throttled disks, and only version 1 of cgroups limits md's own threads.
THROTTLE = """
mkdir /run/blkio; mount -t cgroup -o blkio none /run/blkio
for disk in {disks}; do for way in read write; do
    echo $(stat -L -c %Hr:%Lr $disk) {bytes_s} >/run/blkio/blkio.throttle.${{way}}_bps_device
done; done
"""
CREATE_GATES = """
import os, sys
from mdcluster.md.kernel.error_gates.device import GateDevice
for path in sys.argv[1:]:
    number = os.stat(path).st_rdev
    gate = GateDevice((os.major(number), os.minor(number)))
    gate.create(path, 2048)
    print(gate.path)
"""
REMOVE_GATES = "from mdcluster.md.kernel.error_gates import device; device.remove_unused_gates()"


class OnGates(PlainMd):
    def start(self):
        host = self._hosts[0]
        host.run("modprobe -a dm-multipath dm-round-robin")
        self.disks = " ".join(host.run(["python", "-c", CREATE_GATES, *DISKS.split()]).lines)

    def stop(self):
        self._hosts[0].run(["python", "-c", REMOVE_GATES])


class InWindows(OnGates):
    def create(self, size_mib, *, clean, speed_kib=0):
        super().create(size_mib, clean=True)
        start = RESYNC.format(sysfs=SYSFS, speed_kib=UNTHROTTLED_SPEED_KIB)
        program = " ".join(program_command("windows", DISKS))
        start = start.replace("echo idle >sync_action", f"exec {program}")
        self._program = self._hosts[0].spawn("windows", ["sh", "-ec", start])

    def destroy(self):
        assert self._program.poll() is None, self._program.output()
        self._program.kill()
        super().destroy()


class NewCluster(Mdcluster):
    def destroy(self):
        """Stop the array, since a release would wait for the end of the resync."""
        self.lab.guests[0].run(f"udevadm settle; mdcadm --stop {DEVICE}")

    def stop(self):
        super().stop()
        erase = "find /var/lib/mdcluster -mindepth 1 ! -name self-test.json -delete"
        self.lab.each(lambda guest: guest.run(f"{erase}; rm -rf /run/mdcluster/*"))
        _wipe(self.lab)


STACKS = {
    PLAIN: PlainMd,
    "on gates": OnGates,
    "in windows": InWindows,
    "one node": lambda lab: NewCluster(lab.without("node2")),
    "two nodes": NewCluster,
}


def measure(how, run):
    kind, order = DISK_KINDS[how], list(STACKS)
    disks = [Disk(x, writes.ARRAY_MIB + compare.METADATA_MIB) for x in MEMBERS]
    with Lab(nodes=2, disks=disks, kernel=run.kernel, udev=True) as lab:
        compare.prepare(lab, writes.SPAN_MIB + compare.METADATA_MIB)
        if kind.limit_bytes_s:
            script = THROTTLE.format(disks=DISKS, bytes_s=kind.limit_bytes_s)
            lab.guests[0].run(["sh", "-ec", script])
        while True:
            found = {}
            for name in order:
                stack = STACKS[name](lab)
                stack.start()
                values = _measure_stack(stack)
                stack.stop()
                text = " ".join(f"{key}={format_number(x)}" for key, x in values.items())
                run.progress(f"{name}: {text}")
                found[name] = values["resync_mib_s"]
            yield found
            order.reverse()


def _measure_stack(stack):
    first, has_daemon = stack.lab.guests[0], isinstance(stack, Mdcluster)
    stack.create(writes.ARRAY_MIB, clean=False)
    stack.wait_running()
    time.sleep(WARM_UP_S)
    before = has_daemon and idle.sample(stack.cluster, first)
    began_s, began_mb = writes.read_mb(first)
    time.sleep(MEASURED_S)
    ended_s, ended_mb = writes.read_mb(first)
    found = {"resync_mib_s": (ended_mb - began_mb) / 1.048576 / (ended_s - began_s)}
    if has_daemon:
        after = idle.sample(stack.cluster, first)
        found["daemon_percent"] = (after[0] - before[0]) / 1e7 / (after[3] - before[3])
    stack.destroy()
    return found


def table(how, rounds):
    part, aims = f"resync, {how}", {"two nodes": DISK_KINDS[how].target_ratio}
    return [median_row(part, PLAIN, numbers(rounds, PLAIN), "MiB/s")] + [
        median_row(part, name, ratios(rounds, name, PLAIN), "ratio", aims.get(name), "at_least")
        for name in STACKS
        if name != PLAIN
    ]
