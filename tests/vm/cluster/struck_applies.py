"""Two hosts that play many cases of `apply_cases.py` at once, each on an array of its own."""

import json
import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path

from mdcluster.control.client import Client, RefusedError
from mdcluster.control.errors import ControlError
from mdcluster.control.protocol import SOCKET_PATH
from mdcluster.control.verbs import ARGS, CreateArgs, SyncBudgetArgs, Verb
from mdcluster.core.timing import Timing
from tests.blocks import BLOCK_BYTES, encode_block
from tests.vm.cluster import append_load
from tests.vm.cluster.apply_cases import SIZE_SECTORS, Fault, Where
from tests.vm.cluster.harness import TIMEOUT_S, VmCluster
from tests.vm.cluster.many_arrays import LUN_MIB
from tests.vm.cluster.struck_daemon import MAY_HANG, ORDERS, STRUCK, Order
from tests.vm.lab.dm_tables import STALL_MS
from tests.vm.lab.fencing import FenceMode
from tests.vm.lab.kernel_log import MD_STATE
from tests.vm.lab.uml import fast_clock

DISKS = "abcd"
LUN_SECTORS = LUN_MIB * 2048
DATA_OFFSET_SECTORS = 5 * 2048
IN_USE, REPORT = "/run/lab/in-use", "/run/lab/load.json"
FAULT_S = 30
"""This outlasts the deadline of an apply, and the delay of the fence that would follow."""
TURN_S = 6
STRIKE_WAIT_S = 40
TRIES_MAX = 3
RECOVERY_S = 45
LEASE_STRETCH = 2
"""So many arrays at once can starve a guest. The deadline of an apply stays as it is shipped."""
STRETCHED = (
    *("heartbeat_ms", "lease_ms", "election_min_ms", "election_max_ms"),
    *("io_lease_ms", "suspect_ms", "evict_ms", "fence_delay_ms"),
    *("probe_deadline_ms", "hold_deadline_ms"),
)


def _lun(number, disk):
    return f"lun{number}{disk}"


def _path(number, disk):
    return f"/dev/mapper/{_lun(number, disk)}" if disk else ""


def _below(number, disk, sector=0):
    return f"/dev/mapper/d1 {(number * len(DISKS) + DISKS.index(disk)) * LUN_SECTORS + sector}"


class StruckApplies(VmCluster):
    """Case number N has the array rN. Its disks are slices of the lab's disk d1."""

    def __init__(self, lab, cases):
        super().__init__(lab, "", driver='members = ["/dev/mapper/lun*"]\n')
        self.command = (*fast_clock(), "python", "-m", "tests.vm.cluster.struck_daemon")
        self.cases = dict(enumerate(cases))
        self.problems = []
        self._writer = ""
        self._struck_cases = {}

    def configure(self, guest, **_):
        longer = {name: LEASE_STRETCH * getattr(Timing(), name) for name in STRETCHED}
        super().configure(guest, timing=longer)

    def set_up(self):
        self.lab.fence.mode = FenceMode.FAILS
        self.lab.each(self._prepare_guest)
        self._writer = self.start_all()
        # Separate LUNs would sync in parallel, but slices of one disk do so only when told to.
        self._call(Verb.SYNC_BUDGET, SyncBudgetArgs("", parallel=True))
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(self._create, self.cases))
        self._start_writing(n for n, case in self.cases.items() if case.scene.is_written)

    def _prepare_guest(self, guest):
        guest.run(f"chrt -a -R -f -p 20 $PPID; modprobe dm-delay; mkdir {IN_USE}")
        tables = ";".join(
            f"{_lun(number, disk)},,,,{self._table(number, disk)}"
            for number, case in self.cases.items()
            for disk in case.members + "d" * (case.scene.trigger.disk == "d")
        )
        guest.run(["dmsetup", "create", "--concise", tables], timeout_s=TIMEOUT_S)
        load = ["python", "-I", "-S", append_load.__file__, IN_USE, REPORT]
        guest.spawn("load", ["chrt", "-f", "10", *load, str(self.lab.guests.index(guest))])

    def _table(self, number, disk):
        if not (self.cases[number].scene.has_bad_sector and disk in "ac"):
            return f"0 {LUN_SECTORS} linear {_below(number, disk)}"
        end = DATA_OFFSET_SECTORS + SIZE_SECTORS
        rest = f"{end} {LUN_SECTORS - end} linear {_below(number, disk, end)}"
        return f"0 {end - 8} linear {_below(number, disk)},{end - 8} 8 error,{rest}"

    def _create(self, number):
        case = self.cases[number]
        paths = tuple(_path(number, disk) for disk in case.members)
        options = {"assume_clean": True, "run": True, "size_sectors": SIZE_SECTORS}
        options["data_offset_sectors"] = DATA_OFFSET_SECTORS
        options |= case.scene.creation or {"bitmap_chunk_sectors": 256}
        self._call(Verb.CREATE, CreateArgs("", f"r{number}", 1, len(paths), paths, **options))
        for command in case.scene.set_up:
            try:
                self._command(number, command)
            except RefusedError as error:
                self._note(number, f"the set-up has failed: {error}")

    def _command(self, number, command):
        more = dict(command.more or {})
        if command.disk:
            more["device"] = _path(number, command.disk)
        if command.verb is Verb.SPLIT:
            more["name"] = f"snapshot{number}"
        self._call(command.verb, ARGS[command.verb]("", f"r{number}", **more))

    def _call(self, verb, args):
        with Client(
            self.lab[self._writer].tunnel(SOCKET_PATH), silence_timeout_s=TIMEOUT_S
        ) as client:
            client.call(verb, args._replace(proposal=self.new_proposal_id()))

    def _start_writing(self, numbers):
        files = [f"{IN_USE}/r{number}" for number in numbers]
        self.lab.each(lambda guest: guest.run(["touch", IN_USE, *files]))

    # --- the faults ----------------------------------------------------------------------------

    def play(self):
        """Run all cases, and return what has gone wrong."""
        self._give_orders()
        pool = ThreadPoolExecutor(len(self.cases))
        triggers = {}

        def trigger(numbers):
            for number in numbers:
                triggers[number] = pool.submit(self._trigger, number)
                # Each command scans the disks, and many at once would time out.
                self._left_after(TURN_S, partial(self._not_struck, [number]))
            for number in self._left_after(STRIKE_WAIT_S, lambda: self._not_struck(numbers)):
                why = triggers[number].exception() if triggers[number].done() else "it takes long"
                self._note(number, f"the command has not led to the step: {why}")

        # These steps must not wait for `MAY_HANG`, or a deadline or `FailEarly` would come first.
        last = [n for n, case in self.cases.items() if case.scene.call in ("fail", "stop")]
        trigger([number for number in self.cases if number not in last])
        self.lab.each(lambda guest: guest.run(f"touch {MAY_HANG}"))
        trigger(last)
        pool.shutdown(wait=False)
        time.sleep(FAULT_S)
        self.lab.each(self._heal)
        for number in self._left_after(
            RECOVERY_S, lambda: {n for n, command in triggers.items() if not command.done()}
        ):
            self._note(number, "the command has not ended")
        self._check_writes()
        requests = self.lab.fence.requests
        fenced = {one.target for one in requests if one.action != "status"}
        return self.problems + [f"{name} was to be fenced" for name in sorted(fenced)]

    def _trigger(self, number):
        """Repeat a command whose round has timed out among so many others."""
        for tries_left in reversed(range(TRIES_MAX)):
            try:
                return self._command(number, self.cases[number].scene.trigger)
            except RefusedError:
                if not (tries_left and self._not_struck([number])):
                    raise
        return None

    def _give_orders(self):
        uuids = {n: self.detail(f"r{n}", self._writer).uuid for n in self.cases}
        for guest in self.lab.guests:
            role = Where.WRITER if guest.name == self._writer else Where.FOLLOWER
            numbers = [n for n, case in self.cases.items() if case.where in (role, Where.BOTH)]
            self._struck_cases[guest.name] = numbers
            guest.write_text(
                f"{ORDERS}.new", json.dumps({uuids[n]: self._order(n) for n in numbers})
            )
            guest.run(f"mv {ORDERS}.new {ORDERS}")

    def _order(self, number):
        case = self.cases[number]
        table = {
            Fault.FAILS: (LUN_SECTORS, "error", ""),
            Fault.HANGS: (LUN_SECTORS, "delay", f"{_below(number, case.disk)} {STALL_MS}"),
        }.get(case.fault)
        disk, dropped = _lun(number, case.disk), _path(number, case.dropped_disk)
        return Order(f"r{number}", case.scene.call, disk, table, dropped, case.is_merged)

    def _not_struck(self, numbers):
        """One host suffices, since its fault can cause a commit that spares the other the step."""
        names = " ".join(guest.run(f"ls {STRUCK}").out for guest in self.lab.guests).split()
        return {number for number in numbers if f"r{number}" not in names}

    def _heal(self, guest):
        guest.run(f"rm {ORDERS}")
        broken = [(n, self.cases[n].disk) for n in self._struck_cases[guest.name]]
        script = [
            f"echo {self._table(*disk)} | tr , '\\n' | dmsetup load {_lun(*disk)}\n"
            f"dmsetup resume --noflush --nolockfs {_lun(*disk)}"
            for disk in broken
        ]
        guest.run(["sh", "-ec", "\n".join(script)], timeout_s=TIMEOUT_S)

    # --- the checks ----------------------------------------------------------------------------

    def _check_writes(self):
        for number, case in self.cases.items():
            for command in case.scene.afterwards:
                with suppress(RefusedError):  # The fault may have made the stop fail.
                    self._command(number, command)
        self._start_writing(self.cases)
        before = self._records()

        def stalled():
            return {
                (number, name)
                for (number, name), record in self._records().items()
                if record["acknowledged"] < before[number, name]["acknowledged"] + 2
                and not record["error"]
            }

        for number, name in self._left_after(RECOVERY_S, stalled):
            self._note(number, f"writes hang on the {self._role(name)}")
        for (number, name), record in self._records().items():
            if record["error"]:
                self._note(number, f"a write fails on the {self._role(name)}: {record['error']}")
            self._check_members(number, name, record["acknowledged"])

    def _records(self):
        found = {guest.name: json.loads(guest.read_text(REPORT)) for guest in self.lab.guests}
        unused = {"acknowledged": 0, "error": ""}
        return {(n, name): found[name].get(f"r{n}", unused) for n in self.cases for name in found}

    def _check_members(self, number, name, acknowledged):
        detail = self.detail(f"r{number}", name)
        if name not in detail.running:
            self._note(number, f"the {self._role(name)} has left the array")
        lane = self.lab.guests.index(self.lab[name])
        disks = [m.path[-1] for m in detail.members if m.state == "in_sync" and m.path]
        with self.image("d1").open("rb") as image:
            for disk in disks:
                start = 512 * int(_below(number, disk, DATA_OFFSET_SECTORS).split()[1])
                lost = [
                    n
                    for n in range(1, acknowledged + 1)
                    if encode_block(lane, n, 1)
                    != os.pread(
                        image.fileno(), BLOCK_BYTES, start + append_load.offset_bytes(lane, n)
                    )
                ]
                if lost:
                    self._note(number, f"{disk} lacks the writes {lost} of the {self._role(name)}")

    def _role(self, name):
        return f"{Where.WRITER if name == self._writer else Where.FOLLOWER} {name}"

    def _note(self, number, problem):
        self.problems.append(f"{self.cases[number].name} (r{number}): {problem}")

    @staticmethod
    def _left_after(limit_s, find):
        end_s = time.monotonic() + limit_s
        while (left := find()) and time.monotonic() < end_s:
            time.sleep(0.5)
        return sorted(left)

    def save_evidence(self, folder: Path):
        (folder / "cases").write_text("".join(f"r{n} {x.name}\n" for n, x in self.cases.items()))
        for name, daemon in self.daemons.items():
            guest = self.lab[name]
            (folder / f"{name}.log").write_text(daemon.output())
            (folder / f"{name}.dmesg").write_text(guest.run("dmesg").out)
            (folder / f"{name}.md").write_text(guest.run(MD_STATE, timeout_s=TIMEOUT_S).out)
            with suppress(ControlError):
                (folder / f"{name}.why").write_text(self.why(name))
