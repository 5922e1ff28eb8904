"""The end of an epoch: end all faults, repair as the manual says, and verify every array."""

import time

from mdcluster.control.arrays import ArrayDetail, MemberStateName, UnfinishedState
from mdcluster.control.verbs import ArrayArgs, Verb
from mdcluster.core.model.reasons import Code
from mdcluster.core.model.waits import WaitCause
from mdcluster.md.embedded.nbd.protocol import NbdError
from tests.timings import TIMEOUT_S
from tests.walk import checks, faults
from tests.walk.admin import REFUSED
from tests.walk.moves import ArrayView, restore_move
from tests.walk.report import Violation

POLL_S = 0.3
TRY_AGAIN = (Code.BUSY, Code.NO_WRITER, Code.OUTCOME_UNKNOWN, Code.UNAVAILABLE)


def until(walk, what, attempt):
    end_s = time.monotonic() + TIMEOUT_S
    while not (result := attempt()):
        walk.check_running()
        if time.monotonic() > end_s:
            pending = [(command.name, command.waiting) for command in walk.admin.pending]
            raise Violation(
                f"not within {TIMEOUT_S} s: {what}; commands: {pending}; why: {walk.admin.waits()}"
            )
        time.sleep(POLL_S)
    return result


def has_leases(walk):
    def ready(node):
        status = walk.admin.status(node)
        needs_none = node in walk.nodes.topology.spectators or node == walk.nodes.reinstalled
        return status and status.writer and (needs_none or status.io_lease_ms_left)

    return all(map(ready, walk.nodes.daemons))


def settle(walk, rng):
    walk.report.log("--- settle")
    for array in walk.arrays:
        faults.end_outage(array, walk.report)
    faults.revive(walk.nodes, rng, everything=True)
    until(walk, "every node has a lease", lambda: has_leases(walk))
    until(walk, "every command ends", lambda: _repair_nodes(walk) and not walk.admin.pending)
    # Compare the members before healing the arrays, because a full recovery would hide damage.
    for heal in (False, True)[: rng.choice((1, 2, 2))]:
        until(
            walk,
            "the arrays come to rest",
            lambda heal=heal: _repair_and_check_idle(walk, rng, heal),
        )
        for array in walk.arrays:
            _verify(walk, array)
    walk.nodes.check_idle()
    walk.report.count("settles")


def heal_arrays(walk, rng):
    until(walk, "the arrays are whole", lambda: _repair_and_check_idle(walk, rng, heal=True))


def _repair_nodes(walk):
    """Take the node actions from docs/guide/TROUBLESHOOTING.md. Return True if none is needed."""
    waits, nodes = walk.admin.waits(), walk.nodes
    if waits is None:
        return False
    if nodes.reinstalled:
        walk.issue(nodes.awake_voters[0], Verb.ADMIT, {"node": nodes.reinstalled})
        return False
    left = {wait.by[0] for wait in waits if wait.cause == WaitCause.LEFT}
    for node in sorted(left):
        nodes.terminate(node)
        nodes.start(node)
    return not left


def _repair_and_check_idle(walk, rng, heal):
    if not (_repair_nodes(walk) and has_leases(walk)):
        return False
    mended = [_repair_array(walk, array, rng, heal) for array in walk.arrays]
    return all(mended) and all(_detail_if_idle(walk, array) for array in walk.arrays)


def _repair_array(walk, array, rng, heal):
    """Issue the next command that the array needs. Return True if it needs none."""
    node = rng.choice(walk.nodes.awake_voters)
    detail = walk.admin.lookup(array)
    if detail == Code.NOT_FOUND and array.last_handover:
        walk.issue(*restore_move(array, node)[1:], array=array)
    if not isinstance(detail, ArrayDetail):
        return False
    view = ArrayView(walk.nodes, array, detail, rng)
    move = _next_start_move(view, node)
    if not move and detail.exclusive and len(detail.running) > 1:
        _end_migration(walk, view)
        return False
    move = move or (heal and _next_heal_move(view, node))
    if not move:
        return True
    command = walk.issue(*move[1:], array=array)
    if move.verb is Verb.READD and command.outcome == REFUSED and command.code not in TRY_AGAIN:
        walk.issue(node, Verb.REMOVE, move.args, array=array)
    return False


def _end_migration(walk, view):
    """Deactivate one of two owners. The clients disconnect first, or the owner would refuse."""
    array, owner = view.array, view.awake_of(view.detail.running)
    was_quiet, array.quiet = array.quiet, True
    until(walk, f"the I/O to {array.name} ends", lambda: not array.connections)
    walk.issue(*view.move(1, Verb.DEACTIVATE, owner)[1:], array=array)
    array.quiet = was_quiet


def _next_start_move(view, node):
    detail = view.detail
    if not detail.running:
        return view.move(1, Verb.ACTIVATE if detail.exclusive else Verb.ASSEMBLE, node)
    if detail.paused_s or detail.readonly:
        return view.move(1, Verb.RESUME if detail.paused_s else Verb.READWRITE, node)
    return None


def _next_heal_move(view, node):
    """Return the next move towards full redundancy and a bitmap, or None if none is needed."""
    detail, snapshot = view.detail, view.detail.snapshot
    if snapshot:
        if readers := [name for name in snapshot.readers if name in view.nodes.daemons]:
            return view.move(1, Verb.STOP, readers[0], array=snapshot.name)
        # Use force if a reader lost its state: it is listed by its old UUID and cannot stop.
        return view.move(1, Verb.REJOIN, node, array=snapshot.name, force=bool(snapshot.readers))
    if view.faulty:
        return view.move(1, Verb.READD, node, device=view.one_of(view.faulty))
    if not view.fully_redundant and not (view.spares or view.members(MemberStateName.RECOVERING)):
        return view.move(1, Verb.ATTACH, node, device=view.rng.choice(view.free), force=True)
    # A spare would take a failed member's role before a re-add.
    if view.fully_redundant and view.spares:
        return view.move(1, Verb.REMOVE, node, device=view.one_of(view.spares))
    if not detail.bitmap and not detail.sync:
        return view.move(1, Verb.GROW, node, bitmap="internal")
    return None


def _detail_if_idle(walk, array):
    """Return the array's detail if it runs with no sync or wait pending, and None otherwise."""
    detail = walk.admin.detail(array)
    if not detail or not detail.running or detail.sync:
        return None
    if detail.bitmap and detail.bitmap.slots_dirty:
        return None
    waits, lasting = walk.admin.waits(), (WaitCause.UNFINISHED, WaitCause.ABANDONED)
    if waits is None or any(wait.cause not in lasting for wait in waits):
        return None
    is_whole = sum(m.state is MemberStateName.IN_SYNC for m in detail.members) == detail.raid_disks
    if is_whole and detail.unfinished and detail.unfinished.state is UnfinishedState.INTERRUPTED:
        raise Violation(f"{array.name} is whole and idle, but its {detail.unfinished.text}")
    return detail


def _verify(walk, array):
    array.quiet = True
    until(walk, f"the I/O to {array.name} ends", lambda: not array.connections)
    until(walk, f"{array.name} is usable and at rest", lambda: _verified(walk, array))
    array.quiet = False
    walk.report.count("mirror comparisons")


def _verified(walk, array):
    """Verify the array. Return False to retry, as a slow machine can cause an election any time."""
    if not (detail := _detail_if_idle(walk, array)):
        return False
    unequal = checks.unequal_chunks(array, detail)
    if (again := _detail_if_idle(walk, array)) is None or again.events != detail.events:
        return False
    if unequal:
        raise Violation(f"{array.name} is called in sync, but its copies differ: chunks {unequal}")
    checks.check_anytime(walk, array)
    array.migrating &= len(detail.running) > 1
    try:
        for node in detail.running:
            walk.clients.run(walk.clients.verify(node, array))
    except (NbdError, TimeoutError) as error:
        walk.report.log(f"{array.name} on {node}: {error!r}")
        return False
    return _health_agrees(walk, array, detail)


def _health_agrees(walk, array, detail):
    """Return whether the nodes, on which I/O just worked, report no problem but "degraded"."""
    for node in detail.running:
        seen = walk.admin.query(node, Verb.DETAIL, ArrayArgs(array.name), ArrayDetail)
        if not isinstance(seen, ArrayDetail) or any(
            w.cause != WaitCause.DEGRADED for w in seen.problems
        ):
            walk.report.log(f"{array.name} works on {node}, which says {seen}")
            return False
    return True
