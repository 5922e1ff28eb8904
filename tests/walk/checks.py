"""Checks of the images and NBD exports against the data model and the output of --detail."""

import time

from mdcluster.control.arrays import ArrayDetail, Health, MemberStateName
from mdcluster.control.verbs import ArrayArgs, Verb
from tests.cluster.support.images import SECTOR_BYTES
from tests.walk.arrays import CHUNK_BYTES
from tests.walk.model import CELL_BYTES, snapshot_problem
from tests.walk.report import Violation

HEALTH_LAG_S = 8.0
"""How long health may lag. A daemon reports a wait within 5 s, and the machine may be slow."""


def check_anytime(walk, array):
    """Check the rules that hold even during faults. Ignore findings if the array has changed."""
    for node in walk.nodes.awake_voters:
        _healthy_means_usable(walk, array, node)
    before = walk.admin.detail(array)
    if before is None:
        return
    problem = (
        _members_problem(array, before)
        or _owners_problem(walk, array, before)
        or _health_problem(before)
    )
    content = _snapshot_content(array, before.snapshot)
    if content:
        problem = problem or _snapshot_problem(walk, array, before.snapshot, content)
    if _state_key(walk.admin.detail(array)) != _state_key(before):
        return
    if problem:
        raise Violation(f"{array.name}: {problem}")
    walk.report.count("checks of members")
    if content and before.snapshot.uuid not in array.snapshots:
        array.snapshots[before.snapshot.uuid] = content
        walk.report.count("snapshots checked")


def _state_key(detail):
    return detail and (detail.uuid, detail.events, detail.running, detail.snapshot)


def _in_sync(array, detail):
    members = (member for member in detail.members if member.state is MemberStateName.IN_SYNC)
    return [(array.image_of(member.uuid), member.role) for member in members]


def _members_problem(array, detail):
    """Return a problem if an in-sync member lacks an acknowledged write, and "" otherwise."""
    for image, role in _in_sync(array, detail):
        if image is None:  # A new member is committed before its superblock is written.
            continue
        for cell in array.cells:
            begun_s = time.monotonic()
            if problem := cell.problem(array.values_on(image, role, cell), begun_s):
                return f"{image.path.name} is called in sync, but {problem}"
    return ""


def _health_problem(detail):
    """Return a problem if the reported health contradicts the rest of the array's detail."""
    whole = sum(m.state is MemberStateName.IN_SYNC for m in detail.members) == detail.raid_disks
    if detail.health is Health.HEALTHY and not (whole and detail.serving == detail.running):
        return f"it is called healthy: {detail}"
    return "it is unhealthy without a cause" * (
        bool(detail.problems) == (detail.health is Health.HEALTHY)
    )


def _healthy_means_usable(walk, array, node):
    """Check that reads work and no write hangs while this node reports the array as healthy."""
    write = walk.clients.writing.get((node, array))
    end_s = time.monotonic() + HEALTH_LAG_S * walk.nodes.slowdown
    while True:
        seen = walk.admin.query(node, Verb.DETAIL, ArrayArgs(array.name), ArrayDetail)
        healthy = isinstance(seen, ArrayDetail) and seen.health is Health.HEALTHY
        if not (healthy and node in seen.serving):
            return
        reads = walk.clients.run(walk.clients.sample(node, array.name, array.hot[:1])) is not None
        hangs = write is not None and walk.clients.writing.get((node, array)) is write
        if reads and not hangs:
            walk.report.count("checks of health")
            return
        if time.monotonic() > end_s:
            what = "a write hangs" if reads else "reads fail"
            raise Violation(f"{array.name}: {what} on {node}, which calls it healthy: {seen}")
        time.sleep(0.05)


def _owners_problem(walk, array, detail):
    if not detail.exclusive:
        return ""
    serving = [
        node
        for node in walk.nodes.awake_voters
        if walk.clients.run(walk.clients.sample(node, array.name, ())) is not None
    ]
    if len(serving) > 1 + array.migrating:
        return f"it is exclusive, but {serving} serve it"
    return ""


def _snapshot_content(array, snapshot):
    image = snapshot and snapshot.ready and array.image_of(snapshot.member)
    return image and [array.values_on(image, 0, cell) for cell in array.cells]


def _snapshot_problem(walk, array, snapshot, content):
    """Return a problem unless the snapshot is one point in time, unchanged, and read correctly."""
    name = snapshot.name
    if snapshot.uuid not in array.snapshots:
        if problem := snapshot_problem(array.cells, content, array.splits[name]):
            return f"snapshot {name} is not one point in time: {problem}"
    elif content != array.snapshots[snapshot.uuid]:
        return f"snapshot {name} has changed"
    for node in set(snapshot.readers) & set(walk.nodes.awake):
        read = walk.clients.run(walk.clients.sample(node, name, array.hot))
        if read is not None:
            walk.report.count("snapshot reads")
            if read != [content[cell.number] for cell in array.hot]:
                return f"{node} reads other data from snapshot {name} than its member holds"
    return ""


def unequal_chunks(array, detail):
    """Return the chunks that differ between in-sync members. No I/O or sync may be pending."""
    undefined = {
        offset // CHUNK_BYTES
        for cell in array.cells
        if cell.undefined
        for offset in (cell.offset, cell.offset + CELL_BYTES - 1)
    }
    members, found = _in_sync(array, detail), []
    for chunk in range(detail.array_sectors * SECTOR_BYTES // CHUNK_BYTES):
        rows = ((image, array.row_of(chunk, role)) for image, role in members)
        copies = {i.data(row * CHUNK_BYTES, CHUNK_BYTES) for i, row in rows if row is not None}
        if len(copies) > 1 and chunk not in undefined:
            found.append(chunk)
    return found
