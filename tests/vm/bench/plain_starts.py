"""Benchmark of the least that a takeover costs: plain md's starts of as many arrays, on one host.

The arrays are clean and idle, and lie on bare disks or on error gates. The second test host has
systemd and udev, as in `many_failovers.py`, and also checks and mounts a file system on each.
The first also times the return of a storage box.
"""

import sys
import time
from collections.abc import Iterator, Sequence

from tests.bench.figures import Figure
from tests.vm.bench.cluster import INSIDE, RunOptions
from tests.vm.bench.layers import REMOVE_GATES
from tests.vm.bench.rounds import Round, median_row, numbers
from tests.vm.cluster.installed import HOST_FILES
from tests.vm.cluster.many_arrays import LIMIT_S, add_slices, booted
from tests.vm.cluster.many_failovers import MOUNTS
from tests.vm.lab import Guest

COUNTS = {"started": (1, 16, 64), "mounted": (1, 32)}
KINDS = ("bare", "gated")
WITH_UDEV = f"""{HOST_FILES}
ln -s /dev/null /etc/udev/rules.d/64-md-raid-assembly.rules; udevadm control --reload
"""
CREATE = (
    "mdadm -Cq /dev/md{n} -R -l1 -n2 --assume-clean --data-offset=2M -b internal /dev/mapper/d?-{n}"
)
FAIL_SECOND = """
member=/dev/$(readlink rd1 | cut -c5-); echo $member >/run/member$n
mdadm -q /dev/md$n --fail $member
dd if=/dev/zero of=/dev/md$n bs=4k count=1 oflag=direct status=none
mdadm -q /dev/md$n --remove $member
""".strip()
RE_ADD = "read member </run/member$n; mdadm -q /dev/md$n --re-add $member"


def measure(run: RunOptions) -> Iterator[Round]:
    while True:
        found = {}
        for goal, counts in COUNTS.items():
            mounts, numbers_ = goal == "mounted", range(counts[-1])
            with booted(counts[-1], run.kernel, nodes=1, installed=mounts) as lab:
                (guest,) = lab.guests
                guest.run(WITH_UDEV if mounts else "true", timeout_s=LIMIT_S)
                guest.run("modprobe -a dm_multipath dm_round_robin dm_delay dm_mirror raid1")
                add_slices(lab, numbers_)
                script = f"{CREATE}; mkfs.ext4 -q -b1024 -N64 /dev/md{{n}}" if mounts else CREATE
                guest.run("\n".join(script.format(n=n) for n in numbers_), timeout_s=LIMIT_S)
                for count in counts:
                    for kind in KINDS:
                        found[f"{count}/{goal}/{kind}"] = _start_s(
                            guest, kind, count, mounts=mounts
                        )
                if not mounts:
                    found["re-added"] = _re_add_s(guest, counts[-1])
        yield found


def _start_s(guest: Guest, kind: str, count: int, *, mounts: bool) -> float:
    settle = "udevadm settle" if mounts else "true"
    stop = f"umount -q {MOUNTS}*; {settle}; mdadm --stop --scan -q"
    guest.run(f"{stop}; python -c '{REMOVE_GATES}'; {settle}", timeout_s=LIMIT_S)
    program = [sys.executable, f"{INSIDE}/plain_starts.py", kind, str(count), MOUNTS * mounts]
    return float(guest.run(program, timeout_s=LIMIT_S).out)


def _re_add_s(guest: Guest, count: int) -> float:
    """Time the return of each running array's second member, which has missed one write."""
    arrays = f"for n in $(seq 0 {count - 1}); do cd /sys/block/md$n/md"
    guest.run(f"{arrays}; {FAIL_SECOND}; done", timeout_s=LIMIT_S)
    began_s = time.monotonic()
    guest.run(f"{arrays}; {RE_ADD}; done", timeout_s=LIMIT_S)
    guest.run("while grep -q '_]\\|\\[_' /proc/mdstat; do sleep 0.1; done", timeout_s=LIMIT_S)
    return time.monotonic() - began_s


def table(rounds: Sequence[Round]) -> list[Figure]:
    rows = [
        median_row(
            f"{n} plain array(s)", f"{goal}, {kind}", numbers(rounds, f"{n}/{goal}/{kind}"), "s"
        )
        for goal, counts in COUNTS.items()
        for n in counts
        for kind in KINDS
    ]
    most = f"{COUNTS['started'][-1]} plain array(s)"
    return [*rows, median_row(most, "re-added, gated", numbers(rounds, "re-added"), "s")]
