"""The walk against plain md: one host plays each step on an mdadm array and on its cluster twin.

What plain md can read, the twin can. Where its recovery ends, the twin's does, with as many
members. A program sees the same device. `DIFFERENCES` has the exceptions.
With `--hosts 2`, a second host shares the twin's I/O, paths are lost, and the writer changes.
Exit code 0: passed; 1: a violation.
"""

import argparse
import itertools
import os
import random
import shutil
import signal
import struct
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial

from tests.cluster.support.harness import WaitTimeoutError
from tests.walk import backend
from tests.walk.copies.daemon import BLOCK_BYTES
from tests.walk.copies.disks import DATA_OFFSET_BYTES, bad_block, is_bad
from tests.walk.copies.rig import KERNEL_SETTINGS
from tests.walk.guests import inside
from tests.walk.guests.clients import MODES
from tests.walk.guests.nodes import GuestNodes
from tests.walk.nodes import Topology
from tests.walk.report import Report, Violation
from tests.walk.twins import CHUNK_BYTES, SIZES_BYTES, ClusterArray, PlainArray, Shape

RECENT_CHUNK = (
    "Only a returning member can read a sector, and that sector's chunk was written just before "
    "the member failed."
)
REWRITTEN = "An unreadable sector is rewritten while a member is out."
RESTORED = "Another host reads an unreadable sector that was just rewritten."
DIFFERENCES = {
    "A member rejects a write.": ("keeps the member", "fails the member"),
    RECENT_CHUNK: ("keeps it", "saves it to a file"),
    REWRITTEN: ("re-adds by the bitmap", "copies everything"),
    RESTORED: ("has one host", "fails for a few seconds"),
    "`mdadm --stop` on an unused shared array": ("stops it", "starts it again"),
    "`mdadm --readonly` on an unused array": ("refuses writes", "undoes it"),
}
"""What plain md and mdcluster do. KERNEL.md has the same rows, with the reasons."""
SHAPES = ((1, 2), (1, 2), (1, 3), (10, 4))
BLOCKS = 24
OUTAGE_S = 2
ARRAY_STEPS = 25
BOOT_STEPS = 250


class Oracle:
    """The steps. Each returns False if it does not apply."""

    def __init__(self, nodes, report):
        self.nodes, self.report = nodes, report
        self.twins = self.plain, self.ours = PlainArray(nodes, report), ClusterArray(nodes, report)
        self._serials = itertools.count()
        for name in nodes.topology.voters:
            nodes.start(name)

    def start_anew(self, shape=None, firsts=()):
        rng = self.rng
        self.shape = shape or Shape(*rng.choice(SHAPES), rng.random() < 0.7, rng.random() < 0.5)
        self.report.log(f"=== {self.shape}")
        for twin in self.twins:
            twin.create(self.shape)
        self.ours.wait()
        self.failed = None  # the role that is out
        pages = range(BLOCK_BYTES, self.shape.array_bytes, BLOCK_BYTES)
        firsts = firsts or (*rng.sample(pages[:-2:2], BLOCKS // 2 - 1), pages[-2])
        # The blocks come in pairs, so that writes hit the bitmap chunks of bad sectors.
        offsets = [at + n for at in firsts for n in (0, BLOCK_BYTES)]
        self.expected = dict.fromkeys(offsets)
        self.copies_all = False
        self.failed_reads = set()
        self.restored_by = {}  # the host that has overwritten each unreadable block
        self.recent = set()  # the bitmap chunks that the twin may still have marked on its disks
        self.write(offsets)
        if not shape and rng.random() < 0.6:
            self.ours.restart()
            self.ours.wait()
            self.recent.clear()

    @property
    def roles(self):
        return [role for role in range(self.shape.disks) if role != self.failed]

    def _any_of(self, hosts):
        return self.rng.choice(hosts) if len(hosts) > 1 else hosts[0]

    def same(self, what, probe):
        plain, ours = map(probe, self.twins)
        if plain != ours:
            raise Violation(f"{what}: plain md gives {plain!r:.200}, mdcluster {ours!r:.200}")
        return plain

    def differs(self, row, *holds):
        self.report.count("differences")
        if not all(holds):
            raise Violation(f"{row} {DIFFERENCES[row]} is {holds}")

    def _new_data(self, offset, host="a"):
        if offset in self.failed_reads or (
            len(self.ours.hosts) > 1 and self.ours.is_listed(offset)
        ):
            self.restored_by[offset] = host
        self.recent.add(offset // CHUNK_BYTES)
        self.copies_all |= self.failed is not None and self.ours.is_listed(offset)
        self.expected[offset] = f"{offset:15} {next(self._serials):15} ".encode() * 128
        return self.expected[offset]

    def copies(self):
        """Yield the array offset, the role and the offset on its disk of each copy in use."""
        for offset in self.expected:
            chunk, within = divmod(offset, CHUNK_BYTES)
            for role in self.roles:
                if self.shape.level == 1:
                    yield offset, role, DATA_OFFSET_BYTES + offset
                elif role // 2 == chunk % 2:
                    yield offset, role, DATA_OFFSET_BYTES + chunk // 2 * CHUNK_BYTES + within

    def _unrepaired(self):
        for offset, role, at in self.copies():
            found = self.ours.peek(role, at)
            if is_bad(found) and self.plain.peek(role, at) == self.expected[offset]:
                yield role, at, found

    def compare(self):
        """Check the rules. Return False if plain md has lost a member, and so cannot judge."""
        self.read(self.rng.sample(list(self.expected), 3))
        if self.plain.in_sync() < len(self.roles):
            return False
        if (count := self.ours.in_sync()) < len(self.roles):
            raise Violation(f"plain md has {len(self.roles)} members in sync, mdcluster {count}")
        # It is by chance which copy a read meets and repairs, so plain md gets no lead from that.
        for role, at, content in list(self._unrepaired()):
            self.plain.poke(role, at, content)
        return True

    # --- data and disks ----------------------------------------------------------------------

    def read(self, offsets=None):
        for offset in offsets or self.expected:
            mode, right = self.rng.choice(MODES), self.expected[offset]
            host = self._any_of(self.ours.hosts)
            read = partial(self.ours.request, mode, "read", offset, host=host)
            plain, ours = self.plain.request(mode, "read", offset), read()
            if ours is None and plain == right and self.restored_by.get(offset, host) != host:
                ours = self._await_restored(read)
            if ours not in (right, None):
                raise Violation(f"wrong data: a {mode} read at {offset} gives {ours[:32]}")
            if ours is None and plain == right:
                raise Violation(f"lost data: only plain md can read at {offset} ({mode})")
            if ours is None:
                self.failed_reads.add(offset)
            self.report.count("failed reads" if ours is None else "reads")

    def _await_restored(self, read):
        if self.failed is not None:  # md keeps a last copy's bad blocks.
            self.ours.restart()
        found = self.ours.until(RESTORED, read)
        self.differs(RESTORED, found)
        return found

    def write(self, offsets=None, host=None):
        for offset in offsets or self.rng.sample(list(self.expected), 3):
            by = host or self._any_of(self.ours.hosts)
            mode, data = self.rng.choice(MODES), self._new_data(offset, by)
            action = self.rng.choice(("write",) * 8 + ("trim", "zeroes"))
            self.expected[offset] = data if action == "write" else bytes(BLOCK_BYTES)
            plain = self.plain.request(mode, action, offset, data)
            if self.ours.request(mode, action, offset, data, by) is None:
                raise Violation(f"a {mode} {action} at {offset} fails; plain md gives {plain}")

    def bad_sectors(self):
        copies, medium = list(self.copies()), self.rng.random() < 0.7
        chosen = self.rng.sample(copies, self.rng.choice((1, 2, 3)))
        if self.rng.random() < 0.2:
            chosen = [copy for copy in copies if copy[0] == chosen[0][0]]
        self.report.log(f"bad sectors: {[copy[:2] for copy in chosen]}, {medium=}")
        for twin, (_, role, at) in itertools.product(self.twins, chosen):
            twin.poke(role, at, bad_block(medium=medium))

    def reject_write(self):
        if self.failed is not None:
            return False
        offset, role, _ = self.rng.choice(list(self.copies()))
        data, medium = self._new_data(offset), self.rng.random() < 0.5
        for twin in self.twins:
            with self._rejecting(twin.members[role], medium):
                twin.request("direct", "write", offset, data)
        whole = self.shape.disks
        kept, failed = self.plain.in_sync() == whole, self.ours.in_sync() == whole - 1
        self.differs("A member rejects a write.", kept, failed)
        self.fail(role)
        # Plain md keeps its list of bad blocks on the disk.
        return self.add()

    @contextmanager
    def _rejecting(self, image, medium):
        (mark := self.nodes.base / "mark").touch()
        os.truncate(mark, DATA_OFFSET_BYTES)
        mark = mark.rename(self.nodes.write_error_mark(image, medium=medium))
        yield
        mark.unlink()

    @contextmanager
    def _path_lost(self, host, role):
        self.report.log(f"{host} loses its path to role {role}")
        (mark := self.nodes.lost_path_mark(host, self.ours.members[role])).touch()
        yield
        mark.unlink()

    def path_outage(self):
        """A host writes without its path to a member. Plain md loses that member by a command."""
        if self.failed is not None:
            return False
        host, (offset, role, _) = self._any_of(self.ours.hosts), self.rng.choice([*self.copies()])
        self.failed, self.copies_all = role, False
        self.plain.fail(role)
        with self._path_lost(host, role):
            self.write([offset], host)
        self.ours.fail(role)
        return True

    def last_path_outage(self):
        """A write waits for the path to the last copy, and costs no member."""
        if self.failed is None or self.shape.disks != 2:
            return False
        host, offset = self._any_of(self.ours.hosts), self.rng.choice(list(self.expected))
        with ThreadPoolExecutor(1) as pool, self._path_lost(host, self.roles[0]):
            written = pool.submit(self.write, [offset], host)
            time.sleep(OUTAGE_S)
        return written.result()

    def idle(self):
        """All hosts clear their bits once the array is whole."""
        if self.failed is not None or not self.shape.bitmap:
            return False
        self.ours.until("its bitmaps are cleared", lambda: not self.ours.dirty_chunks())
        return self.recent.clear()

    # --- commands ----------------------------------------------------------------------------

    def fail(self, role=None):
        if self.failed is not None:
            return False
        self.failed = self.rng.choice(self.roles) if role is None else role
        self.copies_all = False
        return [twin.fail(self.failed) for twin in self.twins]

    def add(self):
        role, self.failed = self.failed, None
        return role is not None and [twin.add_new(role) for twin in self.twins]

    def re_add(self):
        if self.failed is None or not self.shape.bitmap:
            return False
        role, self.failed = self.failed, None
        for twin in self.twins:
            twin.re_add(role)
        self.ours.wait()
        for offset, data in self.expected.items():
            is_copied = self.copies_all or offset // CHUNK_BYTES in self.recent
            is_lost = is_copied and self.ours.is_listed(offset)
            if is_lost and self.plain.request("direct", "read", offset) == data:
                saved = (data in path.read_bytes() for path in self.nodes.saved_files())
                self.differs(
                    REWRITTEN if self.copies_all else RECENT_CHUNK, any(saved) or not any(data)
                )
                self.ours.request("direct", "write", offset, data)
                self.restored_by[offset] = "a"
        return True

    def replace(self):
        role = self.rng.choice(self.roles)
        return self.failed is None and [twin.replace(role) for twin in self.twins]

    def scrub(self):
        if self.failed is not None:
            return False
        action = self.rng.choice(("check", "check", "repair"))
        for twin in self.twins:
            twin.scrub(action)
        if left := [copy[:2] for copy in self._unrepaired()]:
            raise Violation(f"only plain md's {action} has repaired {left}")
        return True

    def restart_daemon(self):
        self.nodes.restart(self._any_of(self.nodes.topology.voters))

    def new_writer(self):
        self.ours.make_writer(self._any_of(self.nodes.topology.voters))

    def late_call(self):
        self.nodes.set_countdown("a", "late", self.rng.randint(1, 3))
        self.restart()

    # --- the device, as a program sees it ----------------------------------------------------

    def last_close(self):
        """A close writes the page cache back, and drops it."""
        offset, role, at = self.rng.choice(list(self.copies()))
        first, second = self._new_data(offset), self._new_data(offset)

        def probe(twin):
            twin.guest.call(inside.write_and_close, twin.path, offset, inside.pack(first))
            is_written = twin.peek(role, at) == first
            twin.request("partition", "write", offset, second)
            return is_written, twin.request("buffered", "read", offset) == second

        return self.same("last close", probe)

    def restart(self):
        """A start finds the partitions."""
        if self.failed is not None:
            return False
        entry = b"\x83\0\0\0" + struct.pack("<2I", 8, self.rng.randrange(8, 2048))
        table = ((bytes(450) + entry).ljust(510, b"\0") + b"\x55\xaa").ljust(BLOCK_BYTES, b"\0")

        def probe(twin):
            twin.request("direct", "write", 0, table)
            twin.restart()
            return twin.sh(f": <{twin.path}; cat /sys/block/{twin.kernel_name}/md*/size").out

        return self.same("partitions", probe)

    def resize(self):
        if self.failed is not None:
            return False
        size_bytes = self.rng.choice(SIZES_BYTES)
        for twin in self.twins:
            twin.resize(size_bytes)
        query = "blockdev --getsize64 --getss --getpbsz --getiomin --getioopt"
        return self.same("sizes", lambda twin: twin.sh(f"{query} {twin.path}").out)

    def read_only(self):
        offset = self.rng.choice(list(self.expected))

        def probe(twin):
            twin.set_read_only(True)
            seen = twin.sh(f"blockdev --getro {twin.path}").out
            written = twin.request("direct", "write", offset, bytes(BLOCK_BYTES))
            twin.set_read_only(False)
            return seen, written

        self.same("read-only", probe)

    def exclusive_open(self):
        def probe(twin):
            paths = twin.path, *(str(twin.members[role]) for role in self.roles)
            return [twin.guest.call(inside.opens_exclusively, path) for path in paths]

        self.same("O_EXCL", probe)

    def stock_mdadm(self, verb=""):
        if self.failed is not None:
            return False
        plain, ours = self.twins
        verb = verb or self.rng.choice(
            ("readonly",) if self.shape.exclusive else ("readonly", "stop")
        )
        self.same(f"mdadm --{verb}", lambda x: x.sh(f"mdadm --{verb} /dev/{x.kernel_name}").rc)
        (row,) = (row for row in DIFFERENCES if f"--{verb}" in row)
        self.differs(row, not plain.is_writable(), ours.until(row, ours.is_writable))
        return plain.restart()


WEIGHTS = {
    Oracle.write: 4,
    Oracle.read: 4,
    Oracle.bad_sectors: 6,
    Oracle.reject_write: 0.5,
    Oracle.fail: 3,
    Oracle.add: 3,
    Oracle.re_add: 4,
    Oracle.replace: 1,
    Oracle.scrub: 2,
    Oracle.restart_daemon: 0.3,
    Oracle.late_call: 0.5,
    Oracle.last_close: 1,
    Oracle.restart: 0.7,
    Oracle.resize: 0.7,
    Oracle.read_only: 0.7,
    Oracle.exclusive_open: 0.5,
    Oracle.stock_mdadm: 0.7,
}
TWO_HOST_WEIGHTS = {
    Oracle.path_outage: 2,
    Oracle.last_path_outage: 2,
    Oracle.new_writer: 1,
    Oracle.idle: 0.7,
}


def walk(folder, report, steps_max, kernel, hosts):
    with GuestNodes(folder, Topology(hosts), report, kernel, KERNEL_SETTINGS) as guests:
        oracle, left = Oracle(guests, report), 0
        for number in itertools.count():
            if report.counts["steps"] >= steps_max:
                break
            oracle.rng = random.Random(f"{folder.name} {number}")
            if not left:
                oracle.start_anew()
                left = ARRAY_STEPS
            (step,) = oracle.rng.choices(list(WEIGHTS), WEIGHTS.values())
            report.log(f"--- {step.__name__}")
            if step(oracle) is not False:
                report.counts.update(("steps", f"step {step.__name__}"))
                oracle.ours.wait()
                left = left - 1 if oracle.compare() else 0
        guests.check_idle()
        guests.check_alive()
    report.raise_violations()


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.walk.oracle", description=__doc__)
    parser.add_argument("--steps", type=int, default=100)
    parser.add_argument("--seed", type=int, default=random.randrange(10**8))
    parser.add_argument("--hosts", type=int, choices=(1, 2), default=1)
    steps = [step.__name__ for step in WEIGHTS | TWO_HOST_WEIGHTS]
    parser.add_argument("--without", nargs="+", choices=steps, default=(), metavar="STEP")
    backend.add_options(parser, "uml")
    given = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # SIGTERM must stop the guests too.
    if given.hosts == 2:
        WEIGHTS.update(TWO_HOST_WEIGHTS)
    for step in given.without:
        WEIGHTS.pop(getattr(Oracle, step), None)
    base = backend.make_folder(given, "oracle-")
    print(f"seed {given.seed}, {given.steps} steps, logs in {base}", flush=True)
    counts, number = Counter(), 0
    while (left := given.steps - counts["steps"] - ARRAY_STEPS * counts["violations"]) > 0:
        number += 1
        (folder := base / f"{given.seed}-{number}").mkdir()
        with (folder / "walk.log").open("w", buffering=1) as log:
            report = Report(log)
            try:
                walk(folder, report, min(left, BOOT_STEPS), given.kernel, "ab"[: given.hosts])
            except (Violation, WaitTimeoutError) as error:
                report.log(f"VIOLATION {error}")
                report.count("violations")
                print(f"{folder}: {error}"[:400], flush=True)
        counts += report.counts
    print(", ".join(f"{what}: {count}" for what, count in sorted(counts.items())))
    print(f"seed {given.seed}: {'FAILED' if counts['violations'] else 'passed'}")
    if not counts["violations"]:
        shutil.rmtree(base)
    return min(counts["violations"], 1)


if __name__ == "__main__":
    sys.exit(main())
