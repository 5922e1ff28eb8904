"""Two guests and a quorum disk with many exclusive mirrors, each written to once a second.

The disks d1 and d2 stand for two storage boxes, and every array has a slice of each. The guests own
the arrays in turn. Each event returns once all arrays take writes again.
"""

import json
import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from mdcluster.control.arrays import ArrayList, Health, MdstatData
from mdcluster.control.client import Client, RefusedError
from mdcluster.control.protocol import SOCKET_PATH
from mdcluster.control.verbs import (
    ActivateArgs,
    CreateArgs,
    FailoverArgs,
    NoArgs,
    NodeArgs,
    SyncBudgetArgs,
    Verb,
)
from mdcluster.witness.initialize import initialize
from tests.cluster.support.images import superblock
from tests.vm.cluster.harness import TIMEOUT_S, VmCluster
from tests.vm.lab import Disk, Lab
from tests.vm.lab.fencing import FenceMode

BOXES = ("d1", "d2")
LUN_MIB = 16
LIMIT_S = 600
POLL_S = 1.0
"""A request about all arrays is work for the daemon, so the tests do not ask more often."""
LOAD = Path(__file__).with_name("array_load.py")
REPORT = "/run/lab/load.json"
REQUESTS_MAX = 32


def booted(arrays, kernel, nodes=2, **more):
    disks = [*(Disk(box, arrays * LUN_MIB) for box in BOXES), Disk("quorum", 256)]
    return Lab(nodes=nodes, disks=disks, kernel=kernel, memory_mib=1024, **more)


def add_slices(lab, numbers):
    """Give all guests the members of these arrays."""
    sectors = LUN_MIB * 2048
    tables = ";".join(
        f"{box}-{n},,,,0 {sectors} linear /dev/mapper/{box} {n * sectors}"
        for n in numbers
        for box in BOXES
    )
    lab.each(lambda guest: guest.run(["dmsetup", "create", "--concise", tables]))


def start_load(guest, lane=0):
    # A real host has more CPUs, so its applications do not wait for the daemon's.
    guest.run("chrt -a -R -f -p 20 $PPID")
    command = ["chrt", "-f", "10", "python", "-I", "-S", str(LOAD), REPORT, str(lane)]
    return guest.spawn("load", command)


class ManyArrays(VmCluster):
    command = ("mdclusterd",)

    def __init__(self, lab, *, exclusive=True):
        super().__init__(
            lab,
            '[quorum]\ndisk = "/dev/mapper/quorum"\n',
            driver='members = ["/dev/mapper/d?-*"]\n',
        )
        self.exclusive = exclusive
        self.count = 0
        self.has_failovers = False
        self.loads = {}

    def configure(self, guest, **more):
        super().configure(guest, **more)
        guest.run("sed -i '/^.policy.$/a auto_re_add = true' /etc/mdcluster.toml")

    def start_all(self):
        initialize(str(self.image("quorum")))
        writer = super().start_all()
        self.until(lambda: getattr(self.status(writer).witness, "votes", 0), "the witness votes")
        # Separate LUNs would sync in parallel, but slices of one disk do so only when told to.
        budget = SyncBudgetArgs(self.new_proposal_id(), parallel=True)
        self.client(writer).call(Verb.SYNC_BUDGET, budget)
        self._start_loads()
        return writer

    def _start_loads(self):
        for number, guest in enumerate(self.lab.guests):
            self.loads[guest.name] = start_load(guest, 0 if self.exclusive else number)

    def create_arrays(self, count):
        """Create a few at a time, because --create scans every unused disk."""
        names = list(self.daemons)
        for first in range(self.count, count, 4):
            numbers = range(first, min(first + 4, count))
            add_slices(self.lab, numbers)
            self._call_all(
                Verb.CREATE, [(names[n % len(names)], self._creation(n)) for n in numbers]
            )
        self.count = count

    def _creation(self, number):
        paths = tuple(f"/dev/mapper/{box}-{number}" for box in BOXES)
        options = {"assume_clean": True, "run": True, "exclusive": self.exclusive}
        return CreateArgs("", f"r{number}", 1, len(paths), paths, **options)

    def add_failovers(self):
        """Let the cluster activate each array by itself, preferably on its present owner."""
        owners = [(name, array) for name in self.daemons for array in self.records(name)]
        for name, array in owners:
            args = FailoverArgs(self.new_proposal_id(), array, prefer=(name,))
            self.client(name).call(Verb.FAILOVER, args)
        self.has_failovers = True
        self._until_failovers_run()

    def _until_failovers_run(self):
        def all_run():
            failovers = self.status("node2").failovers
            return sum(one.state == "running" for one in failovers) == self.count

        self._wait(all_run, "all failovers run")

    def _call_all(self, verb, requests):
        """Send the requests side by side. Repeat those that are refused while a node is fenced."""
        sockets = {name: self.lab[name].tunnel(SOCKET_PATH) for name in self.daemons}

        def call(request):
            name, args = request
            end_s = time.monotonic() + TIMEOUT_S
            with Client(sockets[name], silence_timeout_s=LIMIT_S) as client:
                while True:
                    try:
                        return client.call(verb, args._replace(proposal=self.new_proposal_id()))
                    except RefusedError:
                        if verb is not Verb.ACTIVATE or time.monotonic() > end_s:
                            raise
                        time.sleep(POLL_S)

        with ThreadPoolExecutor(REQUESTS_MAX) as pool:
            list(pool.map(call, requests))

    # --- observations ------------------------------------------------------------------------

    def records(self, name):
        records = json.loads(self.lab[name].run(f"cat {REPORT} || echo {{}}").out)
        assert not {array: one["error"] for array, one in records.items() if one["error"]}
        return records

    def longest_write_s(self):
        """Return the longest write since the last call."""
        time.sleep(POLL_S)
        records = [one for name in self.daemons for one in self.records(name).values()]
        for name in self.daemons:
            self.loads[name].signal(signal.SIGUSR1)
        return max(one["longest_s"] for one in records)

    def degraded(self):
        arrays = self.client("node2").query(Verb.ARRAYS, NoArgs(), ArrayList).arrays
        return sum(bool(array.degraded) for array in arrays)

    def differing_arrays(self):
        """End the load, and return the numbers of the arrays whose members differ."""
        for name in self.daemons:
            self.loads[name].kill()
        first = superblock(self.image("d1"))
        start_bytes, size_bytes = first.data_offset_sectors * 512, first.size_sectors * 512

        def data(box, number):
            with self.image(box).open("rb") as image:
                return os.pread(image.fileno(), size_bytes, (number * LUN_MIB << 20) + start_bytes)

        return [n for n in range(self.count) if data("d1", n) != data("d2", n)]

    def _wait(self, reached, what):
        return self.until(lambda: reached() or time.sleep(POLL_S), what, LIMIT_S)

    def until_writing(self):
        def is_writing():
            seen = [pair for name in self.daemons for pair in self.records(name).items()]
            is_flowing = all(one["acknowledged"] and one["waiting_s"] < 1 for _, one in seen)
            return is_flowing and len(dict(seen)) == self.count

        self._wait(is_writing, "all arrays take writes")

    def until_healthy(self):
        def is_healthy(name):
            arrays = self.client(name).query(Verb.MDSTAT, NoArgs(), MdstatData).arrays
            return all(one.health == Health.HEALTHY and not one.sync for one in arrays)

        self._wait(lambda: all(map(is_healthy, self.daemons)), "all arrays are healthy")
        self.until_writing()

    # --- events ------------------------------------------------------------------------------

    def settle(self):
        """Wait until all arrays are healthy, with node1 as the writer."""
        self.until_healthy()
        while (writer := self.writer()) != "node1":
            with suppress(RefusedError):  # A node that has just started is not eligible yet.
                self.client(writer).call(Verb.TRANSFER, NodeArgs(self.new_proposal_id(), "node1"))
            time.sleep(POLL_S)
            self.until_healthy()

    def kill_box(self):
        self.lab.each(lambda guest: guest.disks["d2"].fail())
        self._wait(lambda: self.degraded() == self.count, "all failures are recorded")
        self.until_writing()

    def revive_box(self):
        """Return the seconds until all arrays are in sync."""
        self.lab.each(lambda guest: guest.disks["d2"].heal())
        took_s = self._wait(lambda: not self.degraded(), "all members are back")
        self.until_writing()
        return took_s

    def restart_writer(self, how=signal.SIGINT):
        """Restart node1's daemon. SIGINT announces a restart, as the systemd unit does."""
        self.lab.fence.mode = FenceMode.FAILS  # A slow guest must not be powered off.
        self.daemons["node1"].signal(how, group=False)
        self.daemons["node1"].wait(LIMIT_S)
        self.start("node1")
        self.writer()
        self.until_healthy()
        self.lab.fence.mode = FenceMode.WORKS

    def take_over(self):
        """Cut node1's power, and activate its arrays on node2. Return the seconds that it took."""
        before, began_s = self.records("node1"), time.monotonic()
        self.power_cut("node1")
        requests = [("node2", ActivateArgs("", array, run_after_wait=True)) for array in before]
        self._activate(requests, before)
        return time.monotonic() - began_s

    def cold_start(self):
        """Cut the power of all hosts, boot them, and give them the arrays in turn. Return the
        seconds from the daemons' start until all arrays take writes."""
        before = {x: one for name in self.daemons for x, one in self.records(name).items()}
        for name in [*self.daemons]:
            self.power_cut(name)
        for guest in self.lab.guests:
            guest.start()
        self.lab.each(lambda guest: guest.wait_ready())
        add_slices(self.lab, range(self.count))
        self._start_loads()
        began_s, names = time.monotonic(), [guest.name for guest in self.lab.guests]
        self.start()
        self.writer()
        requests = [
            (names[n % len(names)], ActivateArgs("", f"r{n}", run_after_wait=True))
            for n in range(self.count)
        ]
        self._activate(requests, before)
        return time.monotonic() - began_s

    def _activate(self, requests, before):
        if not self.has_failovers:
            self._call_all(Verb.ACTIVATE, requests)
        self.until_writing()
        if self.has_failovers:
            self._until_failovers_run()
        after = {x: one for name in self.daemons for x, one in self.records(name).items()}
        assert all(after[array]["found"] >= one["acknowledged"] for array, one in before.items())
