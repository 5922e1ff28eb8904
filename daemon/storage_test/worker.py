"""The process that does a node's I/O. It answers one JSON line at a time, until its input ends.

The daemon does none of this itself, because it must neither hang on a disk nor open an array.
"""

import errno
import json
import os
import statistics
import sys
import threading
import time
from contextlib import closing
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final

from mdcluster.control import storage_test as steps
from mdcluster.control.arrays import ArrayDetail
from mdcluster.control.json_records import from_json, to_json
from mdcluster.control.storage_test import (
    PathResult,
    PathState,
    StorageTestError,
    StorageTestStep,
    TargetLun,
)
from mdcluster.control.verbs import ArrayArgs, CreateArgs, Verb
from mdcluster.daemon.storage_test import cleanup, keys, load, marked, survey
from mdcluster.daemon.storage_test.context import Record, WorkerContext
from mdcluster.daemon.storage_test.marked import ARRAY_BLOCKS, SLOT_BLOCKS, MarkedDisk
from mdcluster.daemon.storage_test.nbd import MarkedExport
from mdcluster.errors import MdclusterError
from mdcluster.fence.reservations.commands import Lun, ReservationError
from mdcluster.host import blockdev
from mdcluster.members.discovery.device_scan import ExclusiveLock, identity_of
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.superblock import BLOCK, SECTOR

SAMPLES_MAX: Final = 50
SAMPLING_MAX_S: Final = 2


@dataclass
class _HeldLun:
    path: str
    target: TargetLun
    mark: bytes
    lock: ExclusiveLock
    working_paths: dict[str, MarkedDisk] = field(default_factory=dict)

    @cached_property
    def disk(self) -> MarkedDisk:
        """Opened late, or nodes that share a host would take each other for the LUN's users."""
        return MarkedDisk(self.path, self.mark)

    @property
    def first_path(self) -> Lun:
        return Lun(min(self.working_paths))


class Worker:
    """Each public method is a `StorageTestOp`."""

    def __init__(self, context: WorkerContext) -> None:
        self._context, self._run = context, context.run
        self._keys = keys.keys_of(context.run)
        self._slot, self._slots = 0, 1
        self._inspected: list[_HeldLun] = []
        self._luns: dict[int, _HeldLun] = {}
        self._load: load.Load | None = None

    def _held(self, step: StorageTestStep) -> _HeldLun:
        if step.lun not in self._luns:
            raise StorageTestError("this node has not found the LUN")
        return self._luns[step.lun]

    def _stamp(self, slot: int, version: object) -> bytes:
        return marked.stamp(self._run, "slot", slot, version)

    def _own_block(self, version: object) -> tuple[int, bytes]:
        return SLOT_BLOCKS[self._slot], self._stamp(self._slot, version)

    def begin(self, step: StorageTestStep) -> None:
        self._slot, self._slots = step.slot, step.total

    # --- finding the LUNs --------------------------------------------------------------------

    def inspect(self, step: StorageTestStep) -> TargetLun:
        path = step.target.path
        identity = identity_of(path)
        for other in self._inspected:
            is_same_lun = other.target.wwid and other.target.wwid == blockdev.wwid(path)
            if is_same_lun or identity_of(other.path) == identity:
                raise StorageTestError(f"{path} is the same disk as {other.path}; name it once")
        lock, target = survey.lock_unused(path), survey.require_blank(path)
        mark = marked.lun_mark(self._run, len(self._inspected))
        self._inspected.append(_HeldLun(path, target, mark, lock))
        return target

    def check_unused(self, step: StorageTestStep) -> None:
        for path in survey.known_as(step.target, self._context.members):
            survey.lock_unused(path).release()

    def mark(self, _step: StorageTestStep) -> None:
        self._context.store(Record(tuple(lun.target for lun in self._inspected)))
        for number, lun in enumerate(self._inspected):
            with closing(MarkedDisk(lun.path, marked.ZEROES)) as disk:
                if survey.require_blank(lun.path) != lun.target:
                    raise StorageTestError(f"{lun.path} has just changed; try again")
                disk.set_mark(lun.mark)
            self._luns[number] = lun

    def find(self, step: StorageTestStep) -> steps.LunInfo | None:
        if step.lun not in self._luns:
            mark = marked.lun_mark(self._run, step.lun)
            if (path := survey.find_marked(step.target, self._context.members, mark)) is None:
                return None
            self._luns[step.lun] = _HeldLun(path, step.target, mark, survey.lock_unused(path))
        return survey.describe(self._held(step).path)

    # --- reads and writes --------------------------------------------------------------------

    def check_paths(self, step: StorageTestStep) -> steps.PathResults:
        lun, results = self._held(step), []

        def try_path(path: str) -> MarkedDisk:
            (disk := MarkedDisk(path, lun.mark)).write(*self._own_block(path))
            return disk

        paths = survey.io_paths(lun.path)
        standby = [path for path in paths if survey.is_standby(path)]
        for path, found in survey.on_each((x for x in paths if x not in standby), try_path).items():
            if isinstance(found, marked.MarkMissingError):
                del self._luns[step.lun]  # Any write to the multipath device could take this path.
                raise found
            if isinstance(found, MarkedDisk):
                lun.working_paths[path] = found
            results.append(_path_result(path, found))
        results += (PathResult(path, PathState.UNTESTED, "standby") for path in standby)
        return steps.PathResults((*results, *_nvme_controllers(lun.path)))

    def write(self, step: StorageTestStep) -> None:
        self._held(step).disk.write(*self._own_block(step.version), fua=False)

    def stale_slots(self, step: StorageTestStep) -> list[int]:
        """Return the slots whose block lacks `step.version` on any path."""
        lun, stale = self._held(step), set()
        for disk in (lun.disk, *lun.working_paths.values()):
            data = disk.read(SLOT_BLOCKS.start, self._slots)
            for slot in range(self._slots):
                if not data.startswith(self._stamp(slot, step.version), slot * BLOCK):
                    stale.add(slot)
        return sorted(stale)

    def flush(self, step: StorageTestStep) -> None:
        for disk in self._held(step).working_paths.values():
            for fua in (False, True):
                block, data = self._own_block(f"{disk.path} {fua}")
                disk.write(block, data, fua=fua)
                disk.flush()
                if disk.read(block) != data:
                    raise StorageTestError(f"{disk.path} has lost a flushed write")

    def measure(self, step: StorageTestStep) -> steps.Latency:
        disk, end_s = self._held(step).disk, time.monotonic() + SAMPLING_MAX_S
        reads_s, writes_s = [], []
        for number in range(SAMPLES_MAX):
            block, data = self._own_block(f"sample {number}")
            writes_s.append(disk.write(block, data))
            began_s = time.monotonic()
            disk.read(block)
            reads_s.append(time.monotonic() - began_s)
            if began_s > end_s:
                break
        times_s = statistics.median(reads_s), statistics.median(writes_s), max(reads_s + writes_s)
        return steps.Latency(*(round(time_s * 1e6) for time_s in times_s))

    # --- reservations ------------------------------------------------------------------------

    def register(self, step: StorageTestStep) -> None:
        lun = self._held(step)
        if not (lun.target.wwid and lun.working_paths):
            raise StorageTestError(f"{lun.path} is not a whole LUN with a working path")
        for path, disk in lun.working_paths.items():
            disk.check_mark()
            keys.register(path, self._keys[self._slot])

    def reserve(self, step: StorageTestStep) -> None:
        if not self._held(step).first_path.reserve(self._keys[self._slot]):
            raise StorageTestError("the LUN refuses the reservation")

    def preempt(self, step: StorageTestStep) -> bool:
        """Preempt as a fence does, and return whether it would then wait for writes in flight."""
        path = self._held(step).first_path
        abort = self._context.may_abort and path.can_abort
        both_keys = self._keys[self._slot], self._keys[step.slot]
        try:
            removed = path.preempt(*both_keys, abort=abort)
        except ReservationError:
            if not abort:
                raise
            abort, removed = False, path.preempt(*both_keys, abort=False)
        if not removed:
            raise StorageTestError("the LUN refuses to preempt the other node's key")
        return not abort

    def write_on_paths(self, step: StorageTestStep) -> steps.PathResults:
        disks, block = self._held(step).working_paths, self._own_block(step.version)
        results = survey.on_each(disks, lambda path: disks[path].write_despite_reservation(*block))
        return steps.PathResults(tuple(_path_result(*one) for one in results.items()))

    def clear(self, step: StorageTestStep) -> None:
        keys.clear(self._held(step).path, self._run)

    # --- the scratch array -------------------------------------------------------------------

    def hand_over(self, step: StorageTestStep) -> None:
        """Unlock a LUN for md. The writer opens it by its world wide name, or else by the link."""
        lun = self._held(step)
        lun.disk.check_mark()
        name = lun.target.path
        is_world_wide = name.startswith("/dev/disk/by-id/") and os.path.exists(name)
        if is_world_wide and identity_of(name) != identity_of(lun.path):
            raise StorageTestError(f"{name} does not lead to {lun.path}; check udev's links")
        self._context.link(step.lun).symlink_to(os.path.realpath(lun.path))
        while lun.working_paths:  # An open path would return from an outage under a new name.
            lun.working_paths.popitem()[1].close()
        lun.lock.release()

    def create_array(self, _step: StorageTestStep) -> None:
        self._context.store(self._context.load()._replace(has_array=True))
        for lun in self._luns.values():
            lun.disk.write(ARRAY_BLOCKS.start, marked.stamp(self._run, "array"))
        args = CreateArgs(
            proposal=self._run,
            name=steps.scratch_array_name(self._run),
            level=1,
            raid_disks=len(self._luns),
            devices=tuple(str(self._context.link(number)) for number in self._luns),
            size_sectors=len(ARRAY_BLOCKS) * BLOCK // SECTOR,
            uuid=self._run,
            assume_clean=True,
            data_offset_sectors=ARRAY_BLOCKS.start * BLOCK // SECTOR,
        )
        with self._context.client() as client:
            client.call(Verb.CREATE, args)

    def start_load(self, step: StorageTestStep) -> None:
        with self._context.client() as client:
            detail = client.query(Verb.DETAIL, ArrayArgs(self._run), ArrayDetail)
        kind = MarkedExport if detail.nbd_uri else marked.MarkedArray
        array = kind(detail.nbd_uri or f"/dev/md/{detail.name}", marked.stamp(self._run, "array"))
        self._load = load.Load(array, self._run, load.blocks_of(self._slot, self._slots))
        threading.Thread(target=self._load.run, args=(step.duration_s,), daemon=True).start()

    def poll_load(self, _step: StorageTestStep) -> steps.LoadStatus:
        return self._load.status() if self._load else steps.LoadStatus()

    def count_lost(self, step: StorageTestStep) -> int:
        """Count a node's kept blocks that a LUN lacks. The LUN may have a new name by now."""
        lun = self._held(step)
        if (path := survey.find_marked(lun.target, self._context.members, lun.mark)) is None:
            raise StorageTestError(f"{lun.path} cannot be read")
        with DeviceReader(path) as reader:
            data = reader.read(ARRAY_BLOCKS.start * BLOCK, len(ARRAY_BLOCKS) * BLOCK)
        blocks = load.blocks_of(step.slot, self._slots)[: step.total]
        return sum(not data.startswith(load.kept_stamp(self._run, x), x * BLOCK) for x in blocks)

    def clean_up(self, _step: StorageTestStep) -> None:
        cleanup.clean_up(self._context)


def _path_result(path: str, outcome: object) -> PathResult:
    if not isinstance(outcome, Exception):
        return PathResult(path, PathState.WRITTEN)
    if isinstance(outcome, OSError) and outcome.errno == errno.EBADE:
        return PathResult(path, PathState.CONFLICT, "reservation conflict")
    return PathResult(path, PathState.FAILED, survey.error_text(outcome))


def _nvme_controllers(path: str) -> list[PathResult]:
    states = {name: up for name, up in blockdev.path_states(path).items() if name[:4] == "nvme"}
    return [
        PathResult(name, PathState.UNTESTED, "live; Linux chooses the NVMe path")
        if up
        else PathResult(name, PathState.FAILED, "not live, or inaccessible")
        for name, up in states.items()
        if len(states) > 1
    ]


def main() -> None:
    worker = Worker(from_json(WorkerContext, json.loads(sys.argv[1]), "context"))
    for line in sys.stdin:
        step = steps.decode_step(line)
        try:
            reply = {"result": to_json(getattr(worker, step.op)(step))}
        except (OSError, MdclusterError) as error:
            reply = {"error": survey.error_text(error)}
        try:
            print(json.dumps(reply), flush=True)
        except BrokenPipeError:
            break
    os._exit(0)  # A normal exit would flush the broken pipe again.


if __name__ == "__main__":
    main()
