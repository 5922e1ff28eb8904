"""Benchmark of a follower's random I/O during a resync, against the same with the resync paused.

Each move of a window stops the follower's I/O for a grace period, whose length depends on the CPUs.
`measure_moves` isolates that cost, on plain md in one guest with two CPUs.
"""

from mdcluster.control.verbs import Verb
from tests.vm.bench import compare, writes
from tests.vm.bench.cluster import MEMBERS, program_command
from tests.vm.bench.rounds import median_row, numbers, ratios
from tests.vm.bench.stacks import SYSFS, Mdcluster, PlainMd
from tests.vm.lab import Disk, Lab
from tests.vm.lab.accelerator import uses_uml

SPEED_MB_S = 40
TARGET_RATIO = 0.85
JOB = f"--name=mixed --rw=randrw --iodepth=8 --size={writes.SPAN_MIB}M --ramp_time=2 --runtime=8"
WINDOWS_PER_S = (1, 4, 10)


def measure(run):
    disks = [Disk(disk, writes.ARRAY_MIB + compare.METADATA_MIB) for disk in MEMBERS]
    cpus, order = 1 if uses_uml() else 2, [Verb.RESUME, Verb.PAUSE]
    with Lab(nodes=2, disks=disks, kernel=run.kernel, udev=True, cpus=cpus) as lab:
        compare.prepare(lab, writes.SPAN_MIB + compare.METADATA_MIB)
        stack, (writer, follower) = Mdcluster(lab), lab.guests
        stack.start()
        stack.create(writes.ARRAY_MIB, clean=False, speed_kib=SPEED_MB_S * 10**6 // 1024)
        stack.wait_running()
        while True:
            found = {}
            for verb in order:
                if found:  # A round begins in the state in which the last one has ended.
                    stack.cluster.set_pause(verb)
                began_s, began_mb = writes.read_mb(writer)
                (job,) = writes.run_fio(follower, JOB)
                ended_s, ended_mb = writes.read_mb(writer)
                if verb is Verb.PAUSE:
                    found["paused"] = job["iops"]
                else:
                    found["syncing"], found["longest_ms"] = job["iops"], job["lat_ns"]["max"] / 1e6
                    found["mb_s"] = (ended_mb - began_mb) / (ended_s - began_s)
            run.progress(str(found))
            yield found
            order.reverse()


def table(rounds):
    part, kept = f"follower's I/O, {SPEED_MB_S} MB/s", ratios(rounds, "syncing", "paused")
    return [
        median_row(part, "against no resync", kept, "ratio", TARGET_RATIO, "at_least"),
        median_row(part, "longest write", numbers(rounds, "longest_ms"), "ms"),
        median_row(part, "actual resync speed", numbers(rounds, "mb_s"), "MB/s"),
    ]


def measure_moves(run):
    disks = [Disk(disk, 256 + compare.METADATA_MIB) for disk in MEMBERS]
    order = [0, *WINDOWS_PER_S]
    with Lab(nodes=1, disks=disks, kernel=run.kernel, udev=True, cpus=2) as lab:
        (guest,) = lab.guests
        compare.prepare(lab, 256 + compare.METADATA_MIB)
        PlainMd(lab).create(256, clean=True)
        (folder,) = guest.run(f"echo {SYSFS}").lines
        while True:
            found = {}
            for rate in order:
                mover = guest.spawn("moves", program_command("moves", folder, str(rate)))
                (job,) = writes.run_fio(guest, f"{JOB} --size=128M --ramp_time=1 --runtime=4")
                assert mover.poll() is None, mover.output()
                mover.kill()
                found[str(rate)] = job["iops"]
            run.progress(str(found))
            yield found
            order.reverse()


def moves_table(rounds):
    return [
        median_row("I/O, two CPUs", f"{x} windows a second", ratios(rounds, str(x), "0"), "ratio")
        for x in WINDOWS_PER_S
    ]
