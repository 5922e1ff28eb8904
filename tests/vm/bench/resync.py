"""Benchmark of an array's initial resync at full speed, with an idle follower.

Every stack is timed by the kernel's log, from "resync of RAID array" to "resync done". The time
that mdcluster needs before and after that interval is shown separately.
"""

import re
from collections.abc import Sequence
from datetime import datetime

from tests.bench.figures import Figure
from tests.vm.bench import idle
from tests.vm.bench.cluster import EventListener
from tests.vm.bench.comparison_rows import ComparisonRows
from tests.vm.bench.rounds import Round
from tests.vm.bench.stacks import CLUSTERED, DEVICE, PLAIN, Mdcluster, Stack
from tests.vm.cluster.harness import TIMEOUT_S
from tests.vm.lab.accelerator import uses_uml

SIZE_MIB = (28 if uses_uml() else 10) << 10
"""A resync of this size lasts over 20 s."""
TARGET_RATIOS = {PLAIN: 0.97, CLUSTERED: 1.1}
DMESG_TIME = r"\[ *(\d+\.\d+)\] "


def measure(stack: Stack) -> dict[str, float]:
    first = stack.lab.guests[0]
    first.run("dmesg --clear; date '+wall clock %s.%N' >/dev/kmsg")
    found = {}
    if isinstance(stack, Mdcluster):
        found = _run_mdcluster_resync(stack)
    else:
        stack.create(SIZE_MIB, clean=False)
        first.run(f"mdadm --wait {DEVICE}", timeout_s=TIMEOUT_S, check=False)
    began_s, ended_s = copy_span_s(first.run("dmesg").out)
    stack.destroy()
    return {"resync_mib_s": SIZE_MIB / (ended_s - began_s), **found}


def _run_mdcluster_resync(stack: Mdcluster) -> dict[str, float]:
    first = stack.lab.guests[0]
    with EventListener(
        stack.cluster, [first.name], "sync_started", "sync_moved", "sync_finished"
    ) as ears:
        stack.create(SIZE_MIB, clean=False)
        before = idle.sample(stack.cluster, first)
        ears.until(lambda one: one.kind == "sync_finished")
        after = idle.sample(stack.cluster, first)
    began_s, ended_s = copy_span_s(first.run("dmesg").out)
    started_s, finished_s = (
        datetime.fromisoformat(one.fields["time"]).timestamp()
        for one in (ears.events[0], ears.events[-1])
    )
    return {
        "windows": sum(one.kind == "sync_moved" for one in ears.events),
        "daemon_percent": (after[0] - before[0]) / 1e7 / (after[3] - before[3]),
        "before_ms": 1000 * (began_s - started_s),
        "after_ms": 1000 * (finished_s - ended_s),
    }


def copy_span_s(log: str) -> tuple[float, float]:
    """Return when md first started and last finished a resync, on the guest's wall clock."""
    ((uptime, wall),) = re.findall(DMESG_TIME + r"wall clock (\S+)", log)
    began = re.findall(DMESG_TIME + "md: resync of RAID array", log)
    done = re.findall(DMESG_TIME + r"md: \S+: resync done", log)
    assert began and done, f"no complete resync in the kernel's log: {log[-999:]}"
    boot_s = float(wall) - float(uptime)
    return boot_s + float(began[0]), boot_s + float(done[-1])


def table(rounds: Sequence[Round]) -> list[Figure]:
    sides = ComparisonRows(rounds, "resync")
    return [
        *sides.ratio("resync_mib_s", PLAIN, TARGET_RATIOS[PLAIN], "at_least"),
        *sides.ratio("resync_mib_s", CLUSTERED, TARGET_RATIOS[CLUSTERED], "at_least"),
        *sides.values("resync_mib_s", "speed", "MiB/s"),
        *sides.values("windows", "windows", ""),
        *sides.values("daemon_percent", "CPU of the daemon", "%"),
        *sides.values("before_ms", "before the first copy", "ms"),
        *sides.values("after_ms", "after the last copy", "ms"),
    ]
