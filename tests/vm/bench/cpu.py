"""Benchmark of the share of a host's only CPU that the real-time daemon leaves to a busy loop."""

import time

from tests.vm.bench.rounds import median_row, numbers, ratios
from tests.vm.cluster import tenant
from tests.vm.cluster.recipes import LIMIT_S, shell
from tests.vm.lab import Lab

TARGET_RATIO = 0.7
IDLE, REPAIR, OUTAGE = "idle", "in a repair", "in an outage"
EIGHT_LUNS = "idle with four arrays"
SPIN = """
import sys, time
daemon_s = lambda: sum(map(int, open(f"/proc/{sys.argv[1]}/stat").read().split()[13:15])) / 100
# The daemon has the first span to notice the demand. The second covers its slowest periodic check.
for span_s in (4, 30):
    end_s, used_s = time.monotonic() + span_s, time.process_time()
    daemon_used_s, loops = daemon_s(), 0
    while time.monotonic() < end_s:
        loops += 1
used_s = time.process_time() - used_s
print(used_s / span_s, (daemon_s() - daemon_used_s) / span_s, loops / used_s)
"""


def measure_with_watchdog(run):
    with Lab(kernel=run.kernel, **tenant.LAB) as lab:
        cluster = _idle_writer(tenant.Tenant(lab, watchdog_ms=10_000))
        while True:
            with cluster.raw_array():
                found = _shares(cluster, IDLE)
                with cluster.repairing_raw():
                    time.sleep(5)  # A repair at full speed leaves a new program the least.
                    found |= _shares(cluster, REPAIR)
                    assert cluster.detail("raw").sync is not None, "the repair ended too early"
                with cluster.outage_of_raw():
                    found |= _shares(cluster, OUTAGE)
            yield found


def measure_with_reservations(run):
    with Lab(kernel=run.kernel, **tenant.ISCSI_LAB) as lab:
        while True:
            cluster = _idle_writer(tenant.IscsiTenant(lab))
            found = _shares(cluster, IDLE)
            cluster.use_all_luns()
            yield found | _shares(cluster, EIGHT_LUNS)
            lab.reset()


def _idle_writer(cluster):
    cluster.install()
    cluster.make_writer(cluster.host)
    shell(cluster.host, "systemctl stop write-files")
    return cluster


def _shares(cluster, state):
    if state in (IDLE, EIGHT_LUNS):
        shell(cluster.host, "udevadm settle")
    command = ["python", "-I", "-S", "-c", SPIN, cluster.daemon_property("MainPID")]
    loop, daemon, speed = map(float, cluster.host.run(command, timeout_s=LIMIT_S).out.split())
    return {f"{state}/loop": loop, f"{state}/daemon": daemon, "speed": speed}


def table(fencing, rounds):
    part = f"CPU share, {fencing}"
    rows = [median_row(part, "speed of the busy loop", numbers(rounds, "speed"), "/s")]
    for state in (IDLE, REPAIR, OUTAGE, EIGHT_LUNS):
        if f"{state}/loop" not in rounds[0]:
            continue
        rows += [
            median_row(part, f"{state}: the {who}", numbers(rounds, f"{state}/{who}"), "CPUs")
            for who in ("loop", "daemon")
        ]
        if state != IDLE:
            what = f"{state}: the loop against idle"
            found = ratios(rounds, f"{state}/loop", of=f"{IDLE}/loop")
            rows.append(median_row(part, what, found, "ratio", TARGET_RATIO, "at_least"))
    return rows
