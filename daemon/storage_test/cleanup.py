"""The origin's clean-up. It may run long after the test, so it identifies each LUN anew."""

import os
from contextlib import closing
from uuid import uuid4

from mdcluster.control.arrays import ArrayList, ArraySummary
from mdcluster.control.client import Client
from mdcluster.control.status import ClusterStatus
from mdcluster.control.storage_test import StorageTestError, TargetLun
from mdcluster.control.verbs import EraseArgs, NoArgs, Scope, StopArgs, Verb
from mdcluster.core.model.ids import NodeId
from mdcluster.daemon.storage_test import keys, marked, survey
from mdcluster.daemon.storage_test.context import WorkerContext
from mdcluster.errors import MdclusterError
from mdcluster.fence.reservations.commands import key_of
from mdcluster.members.discovery.device_scan import lock_exclusive, scan_device
from mdcluster.metadata.superblock import BLOCK


def clean_up(context: WorkerContext) -> None:
    """Undo the test and delete its record, or raise. A repeated call does the rest."""
    record, run, problems = context.load(), context.run, []
    with context.client() as client:
        if record.has_array and (array := _array(client, run)) and (array.active or array.running):
            client.call(Verb.STOP, StopArgs(str(uuid4()), run, Scope.CLUSTER))
        for lun, target in enumerate(record.targets):
            mark = marked.lun_mark(run, lun)
            try:
                if path := _find(context, target, mark):
                    with closing(marked.MarkedDisk(path, mark)) as disk:
                        _restore(disk, run, client, had_array=record.has_array)
            except (OSError, MdclusterError) as error:
                problems.append(f"{target.path}: {survey.error_text(error)}")
        if problems:
            raise StorageTestError("; ".join(problems))
        if record.has_array and _array(client, run):
            client.call(Verb.FORGET, StopArgs(str(uuid4()), run))
    context.record_path.unlink()


def _array(client: Client, run: str) -> ArraySummary | None:
    arrays = client.query(Verb.ARRAYS, NoArgs(), ArrayList).arrays
    return next((array for array in arrays if array.uuid == run), None)


def _find(context: WorkerContext, target: TargetLun, mark: bytes) -> str | None:
    """Unlock the LUN and return its path, or None if it is there and has no mark."""
    known = survey.known_as(target, context.members)
    for path in known:
        keys.clear(path, context.run)
    shows = survey.shows_mark(target, context.members, mark)
    found = [path for path in shows if shows[path] is True]
    if target.path in found:
        return target.path
    # An image file keeps its name, so another file with the mark is somebody's copy.
    if len(found) == 1 and not os.path.isfile(found[0]):
        return found[0]
    if any(shows.get(path) is False for path in (target.path, *known)):
        return None
    raise StorageTestError("it cannot be found or read")


def _restore(disk: marked.MarkedDisk, run: str, client: Client, *, had_array: bool) -> None:
    ids = scan_device(disk.path).member_ids
    if ids is not None and ids[0] == run:
        client.call(Verb.ERASE, EraseArgs(str(uuid4()), disk.path, force=True))
    if survey.describe_data(scan_device(disk.path)):
        return  # Somebody has put the LUN to use.
    lock = lock_exclusive(disk.path)
    try:
        if had_array:  # The nodes keep their own keys if the array could not be created.
            nodes = client.query(Verb.STATUS, NoArgs(), ClusterStatus).nodes
            keys.clear(disk.path, run, {key_of(NodeId(node.uuid)) for node in nodes})
        area = disk.read(0, marked.AREA_BLOCKS)

        def is_ours(block: int) -> bool:
            if had_array and block < marked.ARRAY_BLOCKS.start:
                return not area.startswith(marked.ZEROES, block * BLOCK)
            return area.startswith(marked.stamp_prefix(run), block * BLOCK)

        disk.erase(filter(is_ours, range(1, marked.AREA_BLOCKS)))
    finally:
        lock.release()
