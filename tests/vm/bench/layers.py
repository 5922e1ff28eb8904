"""Benchmark of where a resync's time goes. Each stack adds one layer to the one before it."""

from typing import NamedTuple

from mdcluster.md.kernel.array import UNTHROTTLED_SPEED_KIB
from tests.vm.bench import compare, resync, writes
from tests.vm.bench.cluster import MEMBERS, program_command
from tests.vm.bench.rounds import format_number, median_row, numbers, ratios
from tests.vm.bench.stacks import DISKS, PLAIN, RESYNC, SYSFS, Mdcluster, PlainMd
from tests.vm.cluster.harness import TIMEOUT_S
from tests.vm.lab import Disk, Lab


class DiskKind(NamedTuple):
    throttle: str
    size_mib: int
    target_ratio: float


DISK_KINDS = {
    "unthrottled": DiskKind("", resync.SIZE_MIB // 2, 0.9),
    "throttled": DiskKind("throttling.bps-total=200000000", 3 << 10, 0.98),
}
CREATE_GATES = """
import os, sys
from mdcluster.md.kernel.error_gates.device import GateDevice
for path in sys.argv[1:]:
    number = os.stat(path).st_rdev
    gate = GateDevice((os.major(number), os.minor(number)))
    gate.create(path)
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
        start = start.replace("echo idle >sync_action", " ".join(program_command("windows", DISKS)))
        self._hosts[0].run(["sh", "-ec", start], timeout_s=TIMEOUT_S)


class NewCluster(Mdcluster):
    def stop(self):
        super().stop()
        self.lab.each(lambda guest: guest.run("rm -rf /var/lib/mdcluster/* /run/mdcluster/*"))


STACKS = {
    PLAIN: PlainMd,
    "on gates": OnGates,
    "in windows": InWindows,
    "one node": lambda lab: NewCluster(lab.without("node2")),
    "two nodes": NewCluster,
}


def measure(how, run):
    kind, order = DISK_KINDS[how], list(STACKS)
    disks = [Disk(x, writes.ARRAY_MIB + compare.METADATA_MIB, kind.throttle) for x in MEMBERS]
    with Lab(nodes=2, disks=disks, kernel=run.kernel, udev=True) as lab:
        compare.prepare(lab, kind.size_mib + compare.METADATA_MIB)
        while True:
            found = {}
            for name in order:
                stack = STACKS[name](lab)
                stack.start()
                values = resync.measure(stack, kind.size_mib)
                stack.stop()
                text = " ".join(f"{key}={format_number(x)}" for key, x in values.items())
                run.progress(f"{name}: {text}")
                found[name] = values["resync_mib_s"]
            yield found
            order.reverse()


def table(how, rounds):
    part, aims = f"resync, {how}", {"two nodes": DISK_KINDS[how].target_ratio}
    return [median_row(part, PLAIN, numbers(rounds, PLAIN), "MiB/s")] + [
        median_row(part, name, ratios(rounds, name, PLAIN), "ratio", aims.get(name), "at_least")
        for name in STACKS
        if name != PLAIN
    ]
