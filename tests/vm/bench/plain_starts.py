"""Benchmark of the least that a takeover costs: plain md's starts of as many arrays, on one host.

The arrays are clean, and lie on error gates. The first test host goes through the events of
`many_arrays.py`, with its load: it starts half of the arrays, re-adds a member to each, and then
starts the other half. The second has systemd and udev, as in `many_failovers.py`, and also checks
and mounts a file system on each.
"""

import sys
import time
from collections.abc import Iterator, Sequence

from tests.bench.figures import Figure
from tests.vm.bench.cluster import INSIDE, RunOptions
from tests.vm.bench.layers import REMOVE_GATES
from tests.vm.bench.many_arrays import COUNTS
from tests.vm.bench.rounds import Round, median_row, numbers
from tests.vm.cluster.installed import HOST_FILES
from tests.vm.cluster.many_arrays import LIMIT_S, add_slices, booted, start_load
from tests.vm.cluster.many_failovers import MOUNTS
from tests.vm.lab import Guest

MOUNTED_COUNTS = (1, 32)
LOADED_ROWS = {
    "cold": "half of them start",
    "re-added": "a member returns to each of those",
    "takeover": "the other half start",
}
WITH_UDEV = f"""{HOST_FILES}
ln -s /dev/null /etc/udev/rules.d/64-md-raid-assembly.rules; udevadm control --reload
"""
CREATE = (
    "mdadm -Cq /dev/md{n} -R -l1 -n2 --assume-clean --data-offset=2M -b internal /dev/mapper/d?-{n}"
)
FAIL_SECOND = """
member=/dev/$(readlink rd1 | cut -c5-); echo $member >/run/member$n
mdadm -q /dev/md$n --fail $member
mdadm -q /dev/md$n --remove $member
""".strip()
RE_ADD = "read member </run/member$n; mdadm -q /dev/md$n --re-add $member"
MISSED_WRITES_S = 2


def measure(run: RunOptions) -> Iterator[Round]:
    while True:
        found = {}
        with booted(COUNTS[-1], run.kernel, nodes=1) as lab:
            (guest,) = lab.guests
            add_slices(lab, range(COUNTS[-1]))
            _create(guest, COUNTS[-1], CREATE)
            for count in COUNTS:
                found |= {f"{count}/{key}": x for key, x in _under_load(guest, count).items()}
        with booted(MOUNTED_COUNTS[-1], run.kernel, nodes=1, installed=True) as lab:
            (guest,) = lab.guests
            guest.run(WITH_UDEV, timeout_s=LIMIT_S)
            add_slices(lab, range(MOUNTED_COUNTS[-1]))
            _create(guest, MOUNTED_COUNTS[-1], f"{CREATE}; mkfs.ext4 -q -b1024 -N64 /dev/md{{n}}")
            for count in MOUNTED_COUNTS:
                _stop(guest, "udevadm settle")
                found[f"{count}/mounted"] = _start_s(guest, 0, count, MOUNTS)
        yield found


def _create(guest: Guest, count: int, script: str) -> None:
    guest.run("modprobe -a dm_multipath dm_round_robin dm_delay dm_mirror raid1")
    guest.run("\n".join(script.format(n=n) for n in range(count)), timeout_s=LIMIT_S)


def _under_load(guest: Guest, count: int) -> dict[str, float]:
    _stop(guest)
    guest.run("rm -rf /dev/md; mkdir /dev/md")
    load, half = start_load(guest), count // 2
    found = {"cold": _start_s(guest, 0, half), "re-added": _re_add_s(guest, half)} if half else {}
    found["takeover"] = _start_s(guest, half, count)
    load.kill()
    return found


def _stop(guest: Guest, settle: str = "true") -> None:
    stop = f"umount -q {MOUNTS}*; {settle}; mdadm --stop --scan -q"
    guest.run(f"{stop}; python -c '{REMOVE_GATES}'; {settle}", timeout_s=LIMIT_S)


def _start_s(guest: Guest, first: int, end: int, mounts: str = "") -> float:
    program = [sys.executable, f"{INSIDE}/plain_starts.py", str(first), str(end), mounts]
    return float(guest.run(program, timeout_s=LIMIT_S).out)


def _re_add_s(guest: Guest, count: int) -> float:
    """Time the return of each running array's second member, which has missed some writes."""
    arrays = f"for n in $(seq 0 {count - 1}); do cd /sys/block/md$n/md"
    guest.run(f"{arrays}; {FAIL_SECOND}; done", timeout_s=LIMIT_S)
    time.sleep(MISSED_WRITES_S)
    began_s = time.monotonic()
    guest.run(f"{arrays}; {RE_ADD}; done", timeout_s=LIMIT_S)
    guest.run("while grep -q '_]\\|\\[_' /proc/mdstat; do sleep 0.1; done", timeout_s=LIMIT_S)
    return time.monotonic() - began_s


def table(rounds: Sequence[Round]) -> list[Figure]:
    rows = [(n, key, what) for n in COUNTS for key, what in LOADED_ROWS.items()]
    rows += [(n, "mounted", "all start, and are mounted") for n in MOUNTED_COUNTS]
    return [
        median_row(f"{n} plain array(s)", what, numbers(rounds, f"{n}/{key}"), "s")
        for n, key, what in rows
        if n > 1 or key in ("takeover", "mounted")
    ]
