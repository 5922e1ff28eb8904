"""The nested guest `counter.s`: its boot sector, its acknowledgements, and their check.

The check needs no order between the hosts' lines. A guest counts in its memory, and starts from the
number on its disk. So a lost write and a second copy of the guest both repeat a number. A guest
also reads the disk before each write, which reveals a foreign write that was never acknowledged.
"""

import re
import subprocess
import tempfile
import threading
import time
from collections import defaultdict
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

SECTOR = 512
POLL_S = 0.02
LINE = re.compile(rb"counter (\w+) ([SWX])([0-9a-f]{8})")


def boot_sector():
    with tempfile.TemporaryDirectory() as folder:
        source = Path(__file__).with_suffix(".s")
        subprocess.run(["as", "--32", "-o", "object", source], cwd=folder, check=True)
        link = "ld -m elf_i386 -Ttext=0x7c00 -e 0x7c00 --oformat=binary -o sector object"
        subprocess.run(link.split(), cwd=folder, check=True)
        return Path(folder, "sector").read_bytes()


def stored_number(disk_start):
    return int.from_bytes(disk_start[SECTOR : SECTOR + 4], "little")


@dataclass(frozen=True)
class Line:
    """A line of a guest's serial port, with the test's monotonic time of its arrival."""

    host: str
    kind: str
    number: int
    at_s: float


def repetitions(lines):
    """Describe each sign of a second copy, and each lost write that the guest has repeated."""
    found, hosts_by_number = [], defaultdict(list)
    for line in lines:
        if line.kind == "W":
            hosts_by_number[line.number].append(line.host)
        elif line.kind == "X":
            found.append(f"the copy on {line.host} read {line.number}, which it had not written")
    for number, hosts in hosts_by_number.items():
        if len(hosts) > 1:
            found.append(f"{number} was acknowledged on {' and '.join(sorted(hosts))}")
    return found


def violations(lines, stored):
    """Describe each sign of a lost write or a second copy. `stored` is read after the lines."""
    found, numbers = repetitions(lines), [line.number for line in lines if line.kind == "W"]
    if not numbers:
        found.append("no write was acknowledged")
    elif stored < max(numbers):
        found.append(f"{max(numbers)} was acknowledged, but the disk has {stored}")
    return found


def longest_pause_s(lines, since_s):
    """Return the longest time between two writes. It includes the guest's own sleep of 0.22 s."""
    times = sorted(line.at_s for line in lines if line.kind == "W")
    return max(later - earlier for earlier, later in pairwise(times) if later > since_s)


class Recorder:
    """A thread that follows the hosts' consoles, which are files outside those hosts."""

    def __init__(self, consoles):
        self._consoles = consoles
        self._offsets = dict.fromkeys(consoles, 0)
        self._lines = defaultdict(list)
        self._lock = threading.Lock()
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._follow, daemon=True)
        self._thread.start()

    def lines(self, name):
        self._read()
        return list(self._lines[name])

    def names(self):
        self._read()
        return list(self._lines)

    def forget(self, name):
        self._read()
        self._lines[name].clear()

    def close(self):
        self._closed.set()
        self._thread.join()

    def _follow(self):
        while not self._closed.wait(POLL_S):
            self._read()

    def _read(self):
        with self._lock:
            for host, path in self._consoles.items():
                for name, kind, digits in LINE.findall(self._new_text(host, path)):
                    line = Line(host, kind.decode(), int(digits, 16), time.monotonic())
                    self._lines[name.decode()].append(line)

    def _new_text(self, host, path):
        with path.open("rb") as file:
            file.seek(self._offsets[host])
            text = file.read()
        whole = text[: text.rfind(b"\n") + 1]
        self._offsets[host] += len(whole)
        return whole
