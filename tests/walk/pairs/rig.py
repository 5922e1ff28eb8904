"""The copy walk's rig, with holds that keep a state in place until they are lifted."""

import threading
from concurrent.futures import Future, wait
from functools import partial

from mdcluster.control.arrays import ArrayDetail, ArrayList
from mdcluster.control.verbs import ArrayArgs, NoArgs, Verb
from tests.timings import SHORT_VALUES, TIMEOUT_S
from tests.walk.admin import DONE
from tests.walk.copies.daemon import BLOCK_BYTES
from tests.walk.copies.disks import BLOCKS, IMAGE_BYTES, MIB, SIZE_BYTES, Disk, offset_of
from tests.walk.copies.rig import Rig
from tests.walk.report import Violation
from tests.walk.settle import has_leases

PATIENCE_S = 2.0
"""How long work may wait behind a hold before that is lifted. No verdict depends on it."""


def in_background(work, *args):
    """Return the future of `work`. Unlike an executor's, a hung thread lets the program exit."""

    def run():
        try:
            future.set_result(work(*args))
        except Exception as error:  # noqa: BLE001 - `result` raises it
            future.set_exception(error)

    future = Future()
    threading.Thread(target=run, daemon=True).start()
    return future


class HoldingRig(Rig):
    disk_count, image_bytes = 7, IMAGE_BYTES + MIB
    settings = "[resync]\nwindow_min_kib = 256\n"
    # The clusters keep the machine busy, and longer leases also need fewer heartbeats.
    timings = frozendict({name: 4 * value for name, value in SHORT_VALUES.items()})
    io_s = 2 * TIMEOUT_S  # A write that was given up could land after a later one.
    detection_s = 20.0

    def __init__(self, base, report, kernel=""):
        super().__init__(base, report, kernel)
        images = [self.nodes.image(f"s{n}", self.image_bytes // MIB) for n in range(4)]
        self.nodes.on_image_moved(images[0], images[0])  # The guests look for new disks.
        self.clones = [Disk(image, None) for image in images]  # They count as nobody's copy.
        self.holds_syncs = False
        self._held_writes = set()

    # --- holds -------------------------------------------------------------------------------

    def hold_syncs(self):
        """Stop syncs for minutes after one window. A budget outlasts restarts and elections."""
        self.insist(Verb.SYNC_BUDGET, total_speed_kib=1)
        self.holds_syncs = True

    def release_syncs(self):
        if self.holds_syncs:
            self.holds_syncs = False
            self.insist(Verb.SYNC_BUDGET, total_speed_kib=0)

    def hold_write(self, node, disk, block):
        self.report.log(f"the next write of {node} to block {block} of {disk} is held")
        self.nodes.hold_write(node, disk.path, disk.place_of(block))
        self._held_writes.add((node, disk.path))

    def holds_write(self):
        return any(self.nodes.holds_write(*where) for where in self._held_writes)

    def release_writes(self):
        while self._held_writes:
            self.report.log("the held write is released")
            self.nodes.release_write(*self._held_writes.pop())

    def ends_soon(self, future):
        return bool(wait([future], PATIENCE_S * self.nodes.slowdown).done)

    def finish(self, what, future):
        """Return the result. Work may wait for the holds, but must end once they are lifted."""
        for lift in (self.release_writes, self.restore_paths, self.release_syncs):
            if not self.ends_soon(future):
                lift()
        self.until(f"{what} ends", future.done)
        return future.result()

    # --- commands and I/O --------------------------------------------------------------------

    def insist(self, verb, /, **args):
        def succeeds():
            return Rig.send(self, self.nodes.listening[0], verb, **args).outcome == DONE

        self.until(f"{verb} succeeds", succeeds)

    def detail(self):
        """Leave out a node that only syncs an array without an owner, as it offers no device."""
        detail = super().detail()
        if detail and detail.exclusive and detail.running:
            seen = self.admin.query(detail.running[0], Verb.ARRAYS, NoArgs(), ArrayList)
            arrays = seen.arrays if isinstance(seen, ArrayList) else ()
            if any(array.unowned for array in arrays if array.name == self.name):
                return detail._replace(running=(), serving=())
        return detail

    def detail_on(self, node):
        found = self.admin.query(node, Verb.DETAIL, ArrayArgs(self.name), ArrayDetail)
        return found if isinstance(found, ArrayDetail) else None

    def await_leases(self):
        self.until("all nodes have leases", lambda: has_leases(self))

    def send(self, node, verb, /, **args):
        command = super().send(node, verb, 0, **args)
        self.finish(command.name, in_background(command.join))
        return command

    def begin_write(self, node, blocks):
        return in_background(super().write, node, blocks)

    def write(self, node, blocks):
        return self.finish(f"a write on {node}", self.begin_write(node, blocks))

    def begin_read(self, node, blocks, **options):
        return in_background(partial(super().read, node, blocks, **options))

    def read(self, node, blocks, **options):
        return self.finish(f"a read on {node}", self.begin_read(node, blocks, **options))

    def read_at_once(self, node, first=0):
        """Read to the end in one request, which md spreads over the members. [] is an error."""

        async def work(client):
            if client.size_bytes < SIZE_BYTES:
                raise Violation(f"wrong size: {node} serves only {client.size_bytes} bytes")
            start = offset_of(first)
            data = bytes(await client.read(start, SIZE_BYTES - start))
            for block in range(first, BLOCKS):
                at = offset_of(block) - start
                found.append((block, data[at : at + BLOCK_BYTES]))

        found = []
        self.finish(f"a read on {node}", in_background(self._session, node, work))
        return found
