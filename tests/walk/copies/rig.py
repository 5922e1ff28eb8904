"""The copy walk's test rig: three daemons and one small mirror, with helpers to drive them."""

import asyncio
import time
from contextlib import ExitStack, suppress

from mdcluster.control.arrays import ArrayDetail, MemberStateName
from mdcluster.control.verbs import ARGS
from mdcluster.core.model.reasons import Code
from mdcluster.md.embedded.nbd.protocol import NbdError
from tests.nbd_client import NbdRequestError
from tests.timings import TIMEOUT_S, timing_table
from tests.walk import services
from tests.walk.admin import DONE, Admin
from tests.walk.copies import daemon
from tests.walk.copies.disks import BLOCKS, IMAGE_BYTES, MIB, Disk, offset_of
from tests.walk.copies.model import Model, sectors_of
from tests.walk.copies.results import check_result
from tests.walk.guests.nodes import GuestNodes
from tests.walk.nodes import Nodes, Topology
from tests.walk.report import Violation
from tests.walk.settle import has_leases

POLL_S = 0.05
KERNEL_SETTINGS = "[policy]\npath_retry_ms = 1000\n"
SITES = "[sites]\neast = ['{0}/d0*', '{0}/d3*']\nwest = ['{0}/d1*']\n"
"""The other disks have no site, so that a disk for any role is at hand."""


class Rig(ExitStack):
    name = "r"
    disk_count, image_bytes = 5, IMAGE_BYTES
    settings = ""
    timings = frozendict(fence_delay_ms=0)
    """The other timings are the shipped ones, whose leases outlast a busy machine's stalls."""
    io_s = 3.0
    detection_s = 10.0
    """How long a fault may go unreported. Detection takes 2 to 3 s, and the machine may be slow."""

    def __init__(self, base, report, kernel="", *, has_sites=False):
        """Start the daemons. `kernel` is "uml", a kernel series, or "" for embedded arrays."""
        super().__init__()
        self.report, self._has_sites = report, has_sites
        settings = self.settings + (SITES.format(base / "images") if has_sites else "")
        settings += services.install(base)
        if kernel:
            topology = Topology("ab", witness=True)
            nodes = GuestNodes(base, topology, report, kernel, KERNEL_SETTINGS + settings)
        else:
            nodes = Nodes(base, Topology("abc"), report, settings + timing_table(self.timings))
            nodes.use_faulty_daemons()
        self.nodes, self._io_s = self.enter_context(nodes), self.io_s * nodes.slowdown
        self.admin = Admin(self.nodes, report)
        images = (nodes.image(f"d{n}", self.image_bytes // MIB) for n in range(self.disk_count))
        self.disks = [Disk(image, nodes.on_image_moved) for image in images]
        self.model = Model(self.disks, nodes.saved_files)
        self.lost_paths = set()
        for name in nodes.daemons:
            self.nodes.start(name)
        with ExitStack() as on_failure:  # A failed start must not leave the nodes running.
            on_failure.push(self)
            self.until("the first election", lambda: has_leases(self), TIMEOUT_S * nodes.slowdown)
            on_failure.pop_all()

    # --- waiting for the cluster -------------------------------------------------------------

    def within(self, seconds, attempt, daemons_live=True, poll_s=POLL_S):
        """Repeat `attempt` and return its first true result, or None after the timeout."""
        end_s = time.monotonic() + min(seconds * self.nodes.slowdown, max(seconds, TIMEOUT_S))
        while not (result := attempt()):
            if daemons_live:
                self.nodes.check_alive()
            self.report.raise_violations()
            if time.monotonic() > end_s:
                return None
            time.sleep(poll_s * self.nodes.slowdown)
        return result

    def until(self, what, attempt, seconds=TIMEOUT_S):
        if result := self.within(seconds, attempt):
            return result
        raise Violation(f"no progress: {what}; why: {self.admin.waits()}")

    def detail(self):
        """Return the writer's detail of the array, or None if the cluster has no such array."""

        def answer():
            found = self.admin.lookup(self)
            return (isinstance(found, ArrayDetail) or found == Code.NOT_FOUND) and [found]

        (found,) = self.until("a writer answers", answer)
        return found if isinstance(found, ArrayDetail) else None

    def is_sync_idle(self):
        detail = self.detail()
        if not detail or not detail.running:
            return True
        return not (
            detail.sync or any(m.state is MemberStateName.RECOVERING for m in detail.members)
        )

    def writer(self):
        def named():
            status = self.admin.status(self.nodes.awake[0])
            return status and status.writer in self.nodes.awake and status.writer

        return self.until("a writer is elected", named)

    # --- members and their paths -------------------------------------------------------------

    def members(self, detail, *states):
        """Return the disks of the members in these states (default: all), even if overwritten."""
        chosen = [m for m in detail.members if m.state in states or not states]
        paths = {m.path or m.former_path for m in chosen}
        uuids = {m.uuid for m in chosen}
        return [
            disk
            for disk in self.disks
            if str(disk.path) in paths
            or ((found := disk.superblock) and str(found.device_uuid) in uuids)
            or (disk.damaged and disk.former_uuid in uuids)
        ]

    def fits_every_role(self, disk):
        return not (self._has_sites and f"/{disk.path.name[:2]}*" in SITES)

    def lose_path(self, node, disk):
        self.report.log(f"{node} loses its path to {disk}")
        self.lost_paths.add(mark := self.nodes.lost_path_mark(node, disk.path))
        mark.touch()

    def has_lost_path(self, node, disk):
        return self.nodes.lost_path_mark(node, disk.path) in self.lost_paths

    def unreadable_blocks(self):
        """Return the blocks that the array lists as unreadable."""
        spans = self.detail().unreadable
        firsts = {block: sectors_of(block)[0] for block in range(BLOCKS)}
        return [b for b, first in firsts.items() if any(0 <= first - lo < n for lo, n in spans)]

    def restore_paths(self):
        while self.lost_paths:
            self.report.log(f"path returns: {(mark := self.lost_paths.pop()).name}")
            mark.unlink()

    # --- commands and I/O --------------------------------------------------------------------

    def send(self, node, verb, wait_s=TIMEOUT_S, /, **args):
        if "array" in ARGS[verb]._fields:
            args.setdefault("array", self.name)
        return self.admin.change(node, verb, args, wait_s)

    def run(self, node, verb, /, **args):
        """Send a command, wait for it to end, and check its postcondition if it succeeded."""
        command = self.send(node, verb, **args)
        if command.is_alive():
            raise Violation(f"no progress: {command.name} waits: {command.waiting}")
        if command.outcome == DONE:
            check_result(self, node, command)
        return command

    def run_tool(self, node, words):
        """Run a command against the node's socket. Python takes seconds to start in a guest."""
        return Nodes.run_tool(self.nodes, node, words, TIMEOUT_S)

    def succeeds(self, node, verb, /, **args):
        return self.run(node, verb, **args).outcome == DONE

    def _session(self, node, work, array=""):
        """Run `work` with an NBD client on this node. An NBD error or timeout ends it silently."""

        async def run():
            client = await self.nodes.connect(node, array or self.name, self._io_s)
            try:
                await work(client)
            finally:
                await client.abort()

        with suppress(NbdError, TimeoutError):
            asyncio.run(run())

    def size_bytes(self, node):
        """Return the size of the node's NBD export, or 0 if the node does not serve the array."""

        async def work(client):
            found.append(client.size_bytes)

        found = [0]
        self._session(node, work)
        return found[-1]

    def write(self, node, blocks, like_filler=False):
        async def work(client):
            for block in blocks:
                data = self.model.begin_write(block, like_filler)
                await asyncio.wait_for(client.write(offset_of(block), data), self._io_s)
                self.model.acknowledged(block, data)
                written.append(block)

        written = []
        self._session(node, work)
        self.report.log(f"{node} writes {written}")
        self.report.counts["writes"] += len(written)
        return written

    def read(self, node, blocks=range(BLOCKS), times=1, array=""):
        """Return (block, data) for each answered read. `data` is None if the read failed."""

        async def one(client, block):
            try:
                return block, bytes(await client.read(offset_of(block), daemon.BLOCK_BYTES))
            except NbdRequestError:
                return block, None

        async def work(client):
            inside = (block for block in blocks if offset_of(block) < client.size_bytes)
            reads = (one(client, block) for block in inside for _ in range(times))
            found.extend(await asyncio.wait_for(asyncio.gather(*reads), self._io_s))

        found = []
        self._session(node, work, array)
        self.report.counts["reads"] += len(found)
        return found
