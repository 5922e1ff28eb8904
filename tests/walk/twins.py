"""An mdadm array and a cluster array on the same host, behind one interface for `oracle.py`."""

import os
import time
from typing import NamedTuple

from mdcluster.control.arrays import MemberStateName
from mdcluster.control.verbs import ARGS, Verb
from mdcluster.core.model.waits import WaitCause
from mdcluster.metadata.bitmap_slot import strip_header
from mdcluster.metadata.layout import area_for_slots
from tests.vm.lab import LabTimeoutError
from tests.walk.admin import DONE, Admin
from tests.walk.copies.daemon import BLOCK_BYTES
from tests.walk.copies.disks import DATA_OFFSET_BYTES, MIB
from tests.walk.guests import inside
from tests.walk.report import Violation

CHUNK_BYTES = 64 * 1024
SIZES_BYTES = (2 * MIB, 3 * MIB)
IMAGE_BYTES = DATA_OFFSET_BYTES + SIZES_BYTES[-1]
DISKS = 5
AREA = area_for_slots(32, BLOCK_BYTES)
"""The largest cluster area that fits before `DATA_OFFSET_BYTES`."""
PROGRESS_S = 15
"""The limit of a wait, which is multiplied by the machine's slowdown."""


class Shape(NamedTuple):
    level: int
    disks: int
    bitmap: bool
    exclusive: bool

    @property
    def array_bytes(self):
        return SIZES_BYTES[0] * (1 if self.level == 1 else self.disks // 2)


class Twin:
    """A command returns when its sync has ended. `members` has the image of each role."""

    def __init__(self, nodes, report):
        self.nodes, self.report, self.guest = nodes, report, nodes["a"].guest
        self.path = f"/dev/{self.kernel_name}"
        self.images = [nodes.image(f"{self.name}{n}", IMAGE_BYTES // MIB) for n in range(DISKS)]
        self.members = []

    def sh(self, script):
        ran = self.guest.run(script, check=False)
        self.report.log(f"{script} -> {ran.rc} {ran.err}".replace(f"{self.nodes.images}/", ""))
        return ran

    def until(self, what, attempt):
        end_s = time.monotonic() + PROGRESS_S * self.nodes.slowdown
        while not (result := attempt()):
            self.nodes.check_alive()
            self.report.raise_violations()
            if time.monotonic() > end_s:
                raise Violation(f"no progress: {self.name}: {what}")
            time.sleep(0.03 * self.nodes.slowdown)
        return result

    def request(self, mode, action, offset, data=b"", host="a"):
        """Return the data of a read, "" after a write, or None after an error."""
        arguments = self.path, mode, action, offset, BLOCK_BYTES, inside.pack(data)
        try:
            number, found = self.nodes[host].guest.call(inside.request, *arguments)
        except LabTimeoutError:
            raise Violation(f"no progress: {self.name}: a {mode} {action} at {offset}") from None
        if number or action != "read":
            self.report.log(f"{self.name}: {mode} {action} at {offset} on {host}: errno {number}")
        return None if number else found and inside.unpack(found)

    def is_writable(self):
        size_bytes, read_only = self.guest.call(inside.describe, self.path)
        return size_bytes and not read_only

    def peek(self, role, at):
        with self.members[role].open("rb", buffering=0) as file:
            return os.pread(file.fileno(), BLOCK_BYTES, at)

    def poke(self, role, at, data):
        with self.members[role].open("r+b", buffering=0) as file:
            os.pwrite(file.fileno(), data, at)

    def _blank(self, images):
        for image in images:
            with image.open("r+b") as file:
                file.write(bytes(IMAGE_BYTES))

    def _swap(self, role):
        """Give the role a blank image. Return the paths of the old and the new one."""
        old, new = self.members[role], next(x for x in self.images if x not in self.members)
        self._blank([new])
        self.members[role] = new
        return str(old), str(new)


class PlainArray(Twin):
    name, kernel_name = "plain", "md9"

    def _mdadm(self, words):
        self.until(words, lambda: self.sh(f"mdadm {words}").ok)
        self.until("its sync ends", lambda: self._attribute("sync_action") == "idle")

    def _attribute(self, name):
        return self.guest.read_text(f"/sys/block/{self.kernel_name}/md/{name}").strip()

    def _paths(self):
        return " ".join(map(str, self.members))

    def in_sync(self):
        return len(self.members) - int(self._attribute("degraded"))

    def create(self, shape):
        self.until("the guest boots", lambda: self.nodes["a"].is_listening)
        self.sh(f"mdadm --stop {self.path}")
        self._blank(self.images)
        self.members = self.images[: shape.disks]
        options = f"-l{shape.level} -n{shape.disks} --size={SIZES_BYTES[0] // 1024}"
        options += " --bitmap=internal --bitmap-chunk=64K" * shape.bitmap
        options += f" --chunk={CHUNK_BYTES // 1024}" * (shape.level == 10)
        options += f" -e1.2 --data-offset={DATA_OFFSET_BYTES // 1024} --assume-clean"
        self._mdadm(f"--create --run {self.path} {options} {self._paths()}")

    def fail(self, role):
        self._mdadm(f"{self.path} --fail {self.members[role]}")
        self._mdadm(f"{self.path} --remove {self.members[role]}")

    def add_new(self, role):
        self._mdadm(f"{self.path} --add {self._swap(role)[1]}")

    def re_add(self, role):
        self._mdadm(f"{self.path} --re-add {self.members[role]}")

    def replace(self, role):
        old, new = self._swap(role)
        self._mdadm(f"{self.path} --add {new} --replace {old}")
        self._mdadm(f"{self.path} --fail {old} --remove {old}")

    def scrub(self, action):
        self._mdadm(f"--action={action} {self.path}")

    def restart(self):
        self.sh(f"mdadm --stop {self.path}")
        self._mdadm(f"--assemble {self.path} {self._paths()}")
        # Debian starts it as auto-read-only. md then neither repairs nor lists a bad sector.
        if self._attribute("array_state") == "read-auto":
            self.set_read_only(False)

    def resize(self, size_bytes):
        self._mdadm(f"--grow {self.path} --size={size_bytes // 1024}")

    def set_read_only(self, on):
        self.until("it changes", lambda: self.sh(f"mdadm -{'o' if on else 'w'} {self.path}").ok)


class ClusterArray(Twin):
    name, kernel_name = "twin", "md_twin"

    def __init__(self, nodes, report):
        super().__init__(nodes, report)
        self._admin = Admin(nodes, report)

    def change(self, verb, **args):
        args |= {"array": self.name} if "array" in ARGS[verb]._fields else {}
        wait_s = PROGRESS_S * self.nodes.slowdown
        self.until(verb, lambda: self._admin.change("a", verb, args, wait_s).outcome == DONE)

    def make_writer(self, host):
        def is_writer():
            status = self._admin.status(host)
            return status and status.writer == host

        if not is_writer():
            self.change(Verb.TRANSFER, node=host)

    def detail(self):
        return self.until("the daemon answers", lambda: self._admin.detail(self))

    def wait(self):
        def is_idle():
            detail = self.detail()
            states = [member.state for member in detail.members]
            is_whole = states.count(MemberStateName.IN_SYNC) == detail.raid_disks
            repairs = is_whole and any(x.cause == WaitCause.DEGRADED for x in detail.problems)
            is_due = MemberStateName.RECOVERING in states or repairs
            return len(detail.serving) == len(self.hosts) and not detail.sync and not is_due

        self.until("its sync ends", is_idle)

    @property
    def hosts(self):
        return "a" if self._exclusive else self.nodes.topology.voters

    def dirty_chunks(self):
        """Return the number of bits in all bitmap slots of all members."""
        count = 0
        for path in self.members:
            with path.open("rb", buffering=0) as file:
                for at in map(AREA.slot_offset_bytes, range(AREA.slot_count)):
                    bits = strip_header(os.pread(file.fileno(), BLOCK_BYTES, at))
                    count += int.from_bytes(bits).bit_count()
        return count

    def is_listed(self, offset):
        return any(0 <= offset // 512 - lo < count for lo, count in self.detail().unreadable)

    def in_sync(self):
        return sum(m.state is MemberStateName.IN_SYNC for m in self.detail().members)

    def create(self, shape, *, assume_clean=True):
        if self.members:
            self.change(Verb.STOP)
            self._blank(self.images)
            self.change(Verb.FORGET)
        self.members, self._exclusive = self.images[: shape.disks], shape.exclusive
        self.change(
            Verb.CREATE,
            name=self.name,
            level=shape.level,
            raid_disks=shape.disks,
            devices=tuple(map(str, self.members)),
            chunk_sectors=CHUNK_BYTES // 512 if shape.level == 10 else None,
            size_sectors=SIZES_BYTES[0] // 512,
            data_offset_sectors=DATA_OFFSET_BYTES // 512,
            exclusive=shape.exclusive,
            assume_clean=assume_clean,
            run=True,
            **({"bitmap_chunk_sectors": 128} if shape.bitmap else {"bitmap": "none"}),
        )

    def fail(self, role):
        self.change(Verb.FAIL, device=str(self.members[role]))
        self.change(Verb.REMOVE, device=str(self.members[role]))

    def add_new(self, role):
        self.change(Verb.ADD, device=self._swap(role)[1])

    def re_add(self, role):
        self.change(Verb.READD, device=str(self.members[role]))

    def replace(self, role):
        old, new = self._swap(role)
        self.change(Verb.ADD, device=new)
        self.change(Verb.REPLACE, device=old)
        self.wait()
        self.change(Verb.REMOVE, device=old)

    def scrub(self, action):
        self.change(Verb.ACTION, action=action)
        self.wait()

    def restart(self):
        self.change(Verb.STOP)
        self.change(Verb.ACTIVATE if self._exclusive else Verb.ASSEMBLE)

    def resize(self, size_bytes):
        self.change(Verb.GROW, size_sectors=size_bytes // 512)
        self.wait()

    def set_read_only(self, on):
        self.change(Verb.READONLY if on else Verb.READWRITE)
