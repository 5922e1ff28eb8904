"""Benchmark of a planned move on two hosts, step by step, beside a plain fsck and mount.

The timeline has the hosts' journals, udev's events and the failover agents' commands. The first
round is the slowest, because its new owner has yet to load the kernel modules and the programs.
"""

import json
import re
import sys
import time

from tests.vm.bench.clocks import measure_offset
from tests.vm.bench.cluster import INSIDE
from tests.vm.bench.failover import UNIT
from tests.vm.bench.rounds import median_row, numbers
from tests.vm.cluster import database
from tests.vm.cluster.installed import InstalledCluster, installed_lab_args
from tests.vm.cluster.recipes import LIMIT_S, shell
from tests.vm.lab import Disk, Lab, LabError

DOWN, STARTED, MOUNTED, WRITTEN = (
    "until the services are down",
    "until the array has started",
    "until the file system is mounted",
    "until a unit has written",
)
MESSAGES = {
    DOWN: r"^data: down",
    STARTED: r"^md/raid1:md_data: active",
    MOUNTED: r"^Mounted .*data",
    WRITTEN: r"^Finished write-file",
}
MOUNTING, PLAIN, EXCESS = "from the array's start to the mount", "plain fsck and mount", "excess"
TARGETS_S = {WRITTEN: 3, EXCESS: 1}
QUIET_S = 3
EVENT_LOG = "/run/lab/events.log"
CLOCK_MARK = "clock mark"
JOURNAL = (
    "journalctl -b -n200 -o json "
    "--output-fields=MESSAGE,_SOURCE_MONOTONIC_TIMESTAMP,_SOURCE_REALTIME_TIMESTAMP"
)
# User-Mode Linux has a /dev/watchdog of its own.
PREPARE = f"""
modprobe softdog nowayout=0; ln -s $(ls /dev/watchdog? | tail -1) /dev/softdog
cd /etc/systemd/system; mkdir mdcluster-failover.service.d
cat >mdcluster-failover.service.d/bench.conf <<END
[Service]
ExecStart=
ExecStart={sys.executable} -I {INSIDE}/failover_agent.py {EVENT_LOG}
END
"""
HAND_OVER = f"""
mkfs.ext4 -q -b4096 -m0 -N4096 -E nodiscard /dev/mapper/plain
mdcadm --failover /dev/md/data --mount=/srv/data --unit=write-file --address={database.ADDRESS}/24
"""
PLAIN_MOUNT = (
    "fsck -a -T -M /dev/mapper/plain; exec mount -o X-mount.mkdir /dev/mapper/plain /srv/x"
)


class Hosts(InstalledCluster):
    def __init__(self, lab):
        super().__init__(lab, watchdog_ms=10_000)

    def _fencing(self):
        return '[fence]\nwatchdog = "/dev/softdog"\n'

    def install(self):
        for guest in self.lab.guests:
            guest.write_text("/etc/systemd/system/write-file.service", UNIT)
        self.each(PREPARE)
        super().install()
        shell(self.lab["node1"], database.MAKE_FILE_SYSTEM + HAND_OVER)
        for guest in self.lab.guests:
            guest.spawn("udev", "exec udevadm monitor --subsystem-match=block", log=EVENT_LOG)


def measure(run):
    options = installed_lab_args(64) | {"append": database.LAB["append"]}
    options["disks"] += (Disk("plain", 64),)
    with Lab(kernel=run.kernel, **options) as lab:
        hosts = Hosts(lab)
        try:
            hosts.install()
            while True:
                yield _measure_round(hosts, run)
        except AssertionError, LabError:
            run.progress(hosts.logs())
            raise


def _measure_round(hosts, run):
    owner = hosts.lab[hosts.detail().failover.owner]
    other = hosts.other(owner)
    hosts.make_writer(owner)
    time.sleep(QUIET_S)
    hosts.lab.each(lambda guest: guest.run(f"echo {CLOCK_MARK} >/dev/kmsg"))
    clocks = {guest: measure_offset(guest) for guest in hosts.lab.guests}
    began_ns = time.monotonic_ns()
    owner.run(["mdcadm", "--failover-move", "/dev/md/data", other.name], timeout_s=LIMIT_S)
    timeline = [((time.monotonic_ns() - began_ns) / 1e9, owner.name, "mdcadm has ended")]
    other.run("udevadm settle")
    for guest, clock in clocks.items():
        began_s = (began_ns + clock.ahead_ns) / 1e9
        events = [*journal_events(guest.run(JOURNAL).lines)]
        events += logged_events(guest.read_text(EVENT_LOG))
        timeline += [(at_s - began_s, guest.name, text) for at_s, text in events if at_s >= began_s]
    timeline.sort(key=lambda event: event[0])
    run.progress("".join(f"\n{at_s:6.2f} {name} {text[:160]}" for at_s, name, text in timeline))
    plain_s = other.run(PLAIN_MOUNT).took_s
    other.run("umount /srv/x")
    found = durations_s(timeline, plain_s)
    run.progress("; ".join(f"{what}: {took_s:.2f} s" for what, took_s in found.items()))
    return found


def journal_events(lines):
    """Yield each entry's monotonic time and text. The sender's time counts, since journald lags."""
    kernel_offset_us = None  # The kernel's log has a clock of its own.
    for entry in map(json.loads, lines):
        at_us, text = int(entry["__MONOTONIC_TIMESTAMP"]), str(entry.get("MESSAGE"))
        if kernel_us := entry.get("_SOURCE_MONOTONIC_TIMESTAMP"):
            if text == CLOCK_MARK:
                kernel_offset_us = at_us - int(kernel_us)
            if kernel_offset_us is not None:
                at_us = int(kernel_us) + kernel_offset_us
        elif sent_us := entry.get("_SOURCE_REALTIME_TIMESTAMP"):
            at_us -= int(entry["__REALTIME_TIMESTAMP"]) - int(sent_us)
        yield at_us / 1e6, re.sub(r'"(time|level|on|array|proposal)": "[^"]*", ', "", text)


def logged_events(log):
    lines = re.findall(r"(?m)^(\w+) *\[([\d.]+)\] (.*)", log)
    return [(float(at_s), f"{source} {text}") for source, at_s, text in lines]


def durations_s(timeline, plain_s):
    """Return the round's figures, without those whose messages are missing."""
    found = {PLAIN: plain_s}
    for step, pattern in MESSAGES.items():
        if times_s := [at_s for at_s, _, text in timeline if re.search(pattern, text)]:
            found[step] = times_s[0]
    if STARTED in found and MOUNTED in found:
        found[MOUNTING] = found[MOUNTED] - found[STARTED]
        found[EXCESS] = found[MOUNTING] - plain_s
    return found


def table(rounds):
    return [
        median_row("planned move", what, values, "s", TARGETS_S.get(what))
        for what in (*MESSAGES, MOUNTING, PLAIN, EXCESS)
        if (values := numbers(rounds, what))
    ]
