"""Benchmark of a host with many failovers, under systemd and udev: its idle cost and its power cut.

Times depend on the machine's load, so each phase also reports the processes that it has started,
and who has used the CPU. MDCLUSTER_VM_FAILOVERS=1,8 selects other counts.
"""

import os
import re
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from tests.bench.figures import Figure
from tests.vm.bench.clocks import measure_offset
from tests.vm.bench.cluster import INSIDE, RunOptions
from tests.vm.bench.rounds import Round, median_row, numbers, ratios
from tests.vm.cluster import database
from tests.vm.cluster.many_arrays import LIMIT_S, booted
from tests.vm.cluster.many_failovers import MOUNTS, ManyFailovers
from tests.vm.lab import Guest, LabError

COUNTS = tuple(map(int, os.environ.get("MDCLUSTER_VM_FAILOVERS", "1,32").split(",")))
QUIET_S = 5
IDLE_S = 20
ROWS = {
    "first_failover": ("the first --failover", "s"),
    "last_failover": ("the last --failover", "s"),
    "early_leases": ("the set-up: leases lost by the owner", ""),
    "idle_cpu": ("idle: CPU time of the agent and its children", "%"),
    "idle_commands": ("idle: the agent's commands in a minute", ""),
    "fenced": ("the owner loses power: until it is fenced", "s"),
    "first": ("the owner loses power: until the first mount", "s"),
    "last": ("the owner loses power: until the last mount", "s"),
    "forecast": ("the owner loses power: the forecast of --what-if", "s"),
    "elections": ("the owner loses power: elections", ""),
    "leases": ("the owner loses power: leases lost by the survivor", ""),
    "load": ("the machine's load average, with the guests", ""),
}
AIMS = {"elections": 1, "leases": 0, "early_leases": 0}
FORECAST_AIMS = {"at_least": 0.8, "at_most": 1.5}
"""For the forecast divided by the time of the last mount. A forecast should rather be too long."""
COMMAND_LOG = "/run/lab/commands.log"
RECORD_COMMANDS = f"""
cd /etc/systemd/system; mkdir mdcluster-failover.service.d
cat >mdcluster-failover.service.d/bench.conf <<END
[Service]
ExecStart=
ExecStart={sys.executable} -I {INSIDE}/failover_agent.py {COMMAND_LOG}
END
"""
AGENT = "mdcluster-failover"
CGROUPS = "/sys/fs/cgroup"
COUNTERS = f"""
grep usage_usec {CGROUPS}/cpu.stat {CGROUPS}/init.scope/cpu.stat {CGROUPS}/*/*.service/cpu.stat
read count </sys/kernel/uevent_seqnum; echo uevents $count; : >>{COMMAND_LOG}
awk '/^processes/; $3 == "runs" {{ n[$4 == "systemctl" ? $4 " " $5 : $4]++ }}
    END {{ for (name in n) print "runs", n[name], name }}' /proc/stat {COMMAND_LOG}
"""


def measure(run: RunOptions) -> Iterator[Round]:
    while True:
        found: dict[str, float] = {}
        for count in COUNTS:
            with booted(count, run.kernel, installed=True, append=database.LAB["append"]) as lab:
                hosts = ManyFailovers(lab, count)
                try:
                    figures = _set_up(hosts, run) | _idle(hosts, run) | _power_cut(hosts, run)
                except AssertionError, LabError:
                    run.progress(hosts.logs())
                    raise
            run.progress(f"{count} failovers: { {key: round(x, 1) for key, x in figures.items()} }")
            found |= {f"{count}/{key}": value for key, value in figures.items()}
        yield found


def _set_up(hosts: ManyFailovers, run: RunOptions) -> dict[str, float]:
    hosts.each(RECORD_COMMANDS)
    hosts.install()
    hosts.create_arrays()
    took_s, began_s = [], hosts.owner.clock_ns() / 1e9
    for number in range(hosts.count):
        with _costs(hosts.owner, f"--failover r{number}", run):
            took_s.append(hosts.add_failover(number))
    hosts.until_mounted(hosts.owner)
    journal = [text for at_s, text in hosts.journal(hosts.owner) if at_s >= began_s]
    if lost := _lost_leases(journal):
        run.progress("\n".join(journal))
    return {"first_failover": took_s[0], "last_failover": took_s[-1], "early_leases": lost}


def _idle(hosts: ManyFailovers, run: RunOptions) -> dict[str, float]:
    time.sleep(QUIET_S)
    with _costs(hosts.owner, "idle", run) as costs:
        time.sleep(IDLE_S)
    return {
        "idle_cpu": 100 * costs[f"{AGENT} CPU s"] / costs["seconds"],
        "idle_commands": 60 * costs["commands"] / costs["seconds"],
    }


def _power_cut(hosts: ManyFailovers, run: RunOptions) -> dict[str, float]:
    survivor = hosts.survivor
    hosts.make_writer(hosts.owner)
    forecast_s = hosts.forecast_takeover_s()
    hosts.write_files()
    script = [sys.executable, "-IS", f"{INSIDE}/mount_times.py", MOUNTS, str(hosts.count)]
    watch = survivor.spawn("mounts", ["chrt", "-f", "20", *script])
    hosts.until(lambda: "ready" in watch.output(), "the mounts are watched")
    term, clock = hosts.status(survivor.name).term, measure_offset(survivor)
    with _costs(survivor, "power cut", run):
        began_s = (time.monotonic_ns() + clock.ahead_ns) / 1e9
        hosts.power_cut(hosts.owner.name)
        watch.wait(LIMIT_S)
    load = os.getloadavg()[0]
    mounted_s = [int(line) / 1e9 - began_s for line in watch.output().split()[1:]]
    hosts.verify_files()
    timeline = [(at_s - began_s, text) for at_s, text in hosts.journal(survivor) if at_s >= began_s]
    run.progress("".join(f"\n{at_s:6.2f} {text[:260]}" for at_s, text in timeline))
    return {
        "fenced": next(at_s for at_s, text in timeline if '"node_fenced"' in text),
        "first": mounted_s[0],
        "last": mounted_s[-1],
        "forecast": forecast_s,
        "elections": hosts.status(survivor.name).term - term,
        "leases": _lost_leases([text for _, text in timeline]),
        "load": load,
    }


def _lost_leases(texts: Sequence[str]) -> int:
    return sum('"io_held"' in text or "lease has ended" in text for text in texts)


@contextmanager
def _costs(guest: Guest, phase: str, run: RunOptions) -> Iterator[dict[str, float]]:
    """Fill the yielded dictionary with the growth of each counter, once the block has ended."""
    before, costs = _counters(guest), dict[str, float]()
    yield costs
    costs |= {key: value - before.get(key, 0) for key, value in _counters(guest).items()}
    shown = ", ".join(f"{key} {round(value, 1)}" for key, value in costs.items() if value >= 0.05)
    run.progress(f"{phase}: {shown}; load {os.getloadavg()[0]:.1f}")


def _counters(guest: Guest) -> dict[str, float]:
    text, found = guest.run(COUNTERS, timeout_s=LIMIT_S).out, {"seconds": time.monotonic()}
    found |= {key: int(n) for key, n in re.findall(r"(?m)^(processes|uevents) (\d+)", text)}
    for group, used_us in re.findall(r"([^/]+?)(?:\.service)?/cpu.stat:usage_usec (\d+)", text):
        found[f"{'all' if group == 'cgroup' else group} CPU s"] = int(used_us) / 1e6
    commands = {name: int(n) for n, name in re.findall(r"(?m)^runs (\d+) (.*)", text)}
    return found | {"commands": sum(commands.values())} | commands


def table(rounds: Sequence[Round]) -> list[Figure]:
    counts = sorted({int(key.partition("/")[0]) for one in rounds for key in one})
    figures = []
    for count in counts:
        part = f"{count} failover(s)"
        for key, (what, unit) in ROWS.items():
            values = numbers(rounds, f"{count}/{key}")
            figures.append(median_row(part, what, values, unit, AIMS.get(key)))
        shares = ratios(rounds, f"{count}/forecast", f"{count}/last")
        for sense, aim in FORECAST_AIMS.items():
            figures.append(
                median_row(part, "the forecast / the last mount", shares, "", aim, sense)
            )
    return figures
