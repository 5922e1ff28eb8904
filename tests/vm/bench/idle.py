"""Benchmark of an idle daemon with one array, compared with the previous release."""

import time
from collections.abc import Iterator, Mapping, Sequence

from tests import released
from tests.bench.figures import Figure
from tests.vm.bench.cluster import BenchCluster, RunOptions, cluster
from tests.vm.bench.rounds import Round, median_row, numbers, ratios
from tests.vm.lab import Guest

NODES = 3
SIZE_MIB = 12
RSS_TARGET_MIB = 45.0
CPU_TARGET_RATIO = 1.2
"""An idle daemon should cost what it did in the previous release. The rest allows for noise."""
BASELINE = released.PREVIOUS
SETTLE_S = 10.0
IDLE_S = 20.0
SAMPLE_COMMAND = (
    "cat /proc/{pid}/task/*/schedstat | awk '{{s += $1}} END {{print s}}'; "
    "awk '/^VmRSS/ {{print $2}}' /proc/{pid}/status; "
    "cat /sys/class/net/eth0/statistics/tx_bytes; awk '{{print $1}}' /proc/uptime"
)
"""Prints a process's CPU time in ns and RSS in KiB, then the guest's bytes sent and uptime in s."""


def measure(run: RunOptions) -> Iterator[Round]:
    with cluster(run, NODES, SIZE_MIB) as made:
        old = {
            guest.name: released.install(guest.machine.folder / "baseline", BASELINE)
            for guest in made.lab.guests
        }
        pythons = {"": dict.fromkeys(old, ("python",)), f"{BASELINE}/": old}
        order = list(pythons)
        while True:
            found = {}
            for side in order:
                _start_anew(made, pythons[side])
                made.create_array(SIZE_MIB, clean=True)
                found |= {side + key: value for key, value in _once(made).items()}
                made.release()
            yield found
            order.reverse()


def _start_anew(made: BenchCluster, pythons: Mapping[str, Sequence[str]]) -> None:
    """Restart all daemons with empty state, as the older release may not read the new journals."""
    made.close_clients()
    made.lab.each(lambda guest: made.stop(guest.name))
    erase = "find /var/lib/mdcluster -mindepth 1 ! -name self-test.json -delete"
    made.lab.each(lambda guest: guest.run(erase))
    made.forget_all()
    made.use_keys()  # The older release does not know `[network]`.
    made.lab.each(made.configure)
    with made.hiding_self_test():
        for name, python in pythons.items():
            made.command = (*python, "-m", "mdcluster.daemon.main")
            made.start(name)
        made.writer()


def _once(made: BenchCluster) -> Round:
    writer = made.writer()
    made.close_clients()
    time.sleep(SETTLE_S)
    before = made.lab.each(lambda guest: sample(made, guest))
    time.sleep(IDLE_S)
    after = made.lab.each(lambda guest: sample(made, guest))
    found: dict[str, float] = {"rss_mib": max(look[1] for look in after) / 1024}
    for guest, old, new in zip(made.lab.guests, before, after, strict=True):
        who = "writer" if guest.name == writer else "follower"
        passed_s = new[3] - old[3]
        cpu_percent = (new[0] - old[0]) / 1e7 / passed_s
        sent = (new[2] - old[2]) / passed_s
        found[f"{who}_percent"] = max(cpu_percent, found.get(f"{who}_percent", 0.0))
        found[f"{who}_bytes_s"] = max(sent, found.get(f"{who}_bytes_s", 0.0))
    return found


def sample(made: BenchCluster, guest: Guest) -> list[float]:
    return [
        float(line)
        for line in guest.run(SAMPLE_COMMAND.format(pid=made.daemons[guest.name].pid)).lines
    ]


def table(rounds: Sequence[Round]) -> list[Figure]:
    part, over = f"idle, {NODES} guests", f"over {IDLE_S:g} s"
    figures = [median_row(part, "RSS, worst", numbers(rounds, "rss_mib"), "MiB", RSS_TARGET_MIB)]
    for who in ("writer", "follower"):
        percent, sent = numbers(rounds, f"{who}_percent"), numbers(rounds, f"{who}_bytes_s")
        against = ratios(rounds, f"{who}_percent", of=f"{BASELINE}/{who}_percent")
        figures += [
            median_row(part, f"CPU of the {who}", percent, "%", note=over),
            median_row(part, f"the same against {BASELINE}", against, "ratio", CPU_TARGET_RATIO),
            median_row(part, f"sent by the {who}", sent, "B/s", note="Ethernet, all frames"),
        ]
    return figures
