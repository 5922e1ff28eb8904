"""Fixed command sequences of the walk: a shutdown, a rename, a failover, a fork, a forced start.

Only the last two discard writes and roll the model back. The cluster must settle before and after.
"""

import time
from functools import partial

from mdcluster.control.arrays import MemberStateName
from mdcluster.control.verbs import Verb
from mdcluster.core.model.reasons import Code
from mdcluster.core.model.waits import WaitCause
from mdcluster.md.embedded.nbd.protocol import NbdError
from tests.walk import checks, failover
from tests.walk.admin import DONE, REFUSED
from tests.walk.report import Violation
from tests.walk.settle import TRY_AGAIN, has_leases, heal_arrays, until

VERBS = {Verb.RENAME, Verb.RESOLVE_FORK, Verb.SHUTDOWN, *failover.VERBS}
"""The verbs that only this module issues. They have no move in `moves.py`."""


def shutdown(walk, rng):
    """Stop all daemons with --shutdown, which must lose no data. `settle` restarts them."""
    nodes = walk.nodes
    walk.report.log("--- shutdown")
    for array in walk.arrays:
        _quiesce(walk, array)
    node = rng.choice(nodes.awake_voters)
    until(
        walk,
        "the shutdown is accepted",
        lambda: walk.issue(node, Verb.SHUTDOWN, {}).outcome == DONE,
    )
    for name in sorted(nodes.started):
        nodes.await_exit(name)
    for array in walk.arrays:
        array.quiet = False


def rename(walk, rng):
    """Rename an array and rename it back, since the model knows it by its name."""
    array = rng.choice(walk.arrays)
    walk.report.log(f"--- rename of {array.name}")
    heal_arrays(walk, rng)
    _quiesce(walk, array)
    _retry_until_done(walk, array, Verb.STOP)
    uuid = _detail(walk, array).uuid
    for name in ("renamed", array.name):
        args = {"array": uuid, "name": name}
        until(
            walk,
            f"it is named {name}",
            lambda args=args: walk.issue("a", Verb.RENAME, args).outcome == DONE,
        )
    array.quiet = False


def fail_over(walk, rng):
    """Give an array a failover for a while. The clients go on using it wherever it is."""
    array = rng.choice(walk.arrays)
    walk.report.log(f"--- failover of {array.name}")
    if not until(walk, "a writer answers", lambda: walk.admin.detail(array)).exclusive:
        _quiesce(walk, array)
        _retry_until_done(walk, array, Verb.EXCLUSIVE)
        array.quiet = False
    episode = failover.Episode(walk, array, rng, partial(until, walk))
    episode.run(lambda _node: checks.check_anytime(walk, array))


def fork_and_resolve(walk, rng):
    """Let each of two nodes write alone to its half of an array, then keep one of the halves."""
    # A RAID10 on three disks cannot be split into two halves that each hold all the data.
    array = rng.choice([one for one in walk.arrays if one.level == 1 or one.disks % 2 == 0])
    walk.report.log(f"--- fork {array.name}")
    heal_arrays(walk, rng)
    for one in walk.arrays:
        _quiesce(walk, one)
        if one is not array:
            _retry_until_done(walk, one, Verb.STOP)
    first, second = rng.sample(walk.nodes.topology.voters, 2)
    members = _in_sync(walk, array)
    halves = {first: members[::2], second: members[1::2]}
    for node in halves:
        walk.nodes.kill(node)

    common, models = _model(array), {}
    for node, peer in ((first, second), (second, first)):
        _use_model(array, common)
        _run_alone(walk, array, node, peer, halves[node], rng)
        models[node] = _model(array)

    for node in halves:
        walk.nodes.start(node)
    until(walk, "the nodes meet again", lambda: has_leases(walk))
    idle = until(walk, "the fork is reported", lambda: _reported_fork_node(walk, array, halves))
    used = first if idle == second else second
    _use_model(array, models[used])
    checks.check_anytime(walk, array)
    _expect_refusal(walk, array, Verb.READD, Code.CONFLICT, device=str(rng.choice(halves[idle])))

    kept = rng.choice((used, idle))
    walk.report.log(f"keep the half of {kept}; the array is on that of {used}")
    if kept == idle:
        _retry_until_done(walk, array, Verb.STOP)
    keep = str(rng.choice(halves[kept]))
    _expect_refusal(walk, array, Verb.RESOLVE_FORK, Code.NEEDS_FORCE, keep=keep)
    _retry_until_done(
        walk, array, Verb.RESOLVE_FORK, rng.choice((first, second)), keep=keep, force=True
    )
    _use_model(array, models[kept])
    for one in walk.arrays:
        one.quiet = False


def forced_start(walk, rng):
    """Force a mirror to start from a member restored from backup, then return the newer members."""
    array = rng.choice([one for one in walk.arrays if one.level == 1])
    walk.report.log(f"--- forced start of {array.name}")
    heal_arrays(walk, rng)
    _quiesce(walk, array)
    if _detail(walk, array).exclusive:
        _retry_until_done(walk, array, Verb.SHARED)
    _retry_until_done(walk, array, Verb.STOP)
    stale, model = rng.choice(_in_sync(walk, array)), _model(array)
    backup = until(walk, "a backup", lambda: _steady_content(stale))
    array.hot = rng.sample(array.cells, 4)
    until(walk, "a write that the backup lacks", lambda: _try_write(walk, array, "a"))
    _retry_until_done(walk, array, Verb.STOP)
    until(walk, "the stop reaches the disk", lambda: _steady_content(stale))
    with stale.path.open("r+b") as file:
        file.write(backup)
    hidden = [image for image in array.images if image is not stale]
    for image in hidden:
        image.unmap()
    node = rng.choice(walk.nodes.awake_voters)
    _expect_refusal(walk, array, Verb.ASSEMBLE, Code.PREPARE_FAILED, run=True)
    _retry_until_done(walk, array, Verb.ASSEMBLE, node, run=True, force=True)
    _use_model(array, model)
    array.hot = rng.sample(array.cells, 4)
    until(walk, "a write to the old copy", lambda: _try_write(walk, array, node))
    for image in hidden:
        image.restore()
    array.quiet = False
    walk.report.count("forced starts")


def _steady_content(image):
    """Return the image's content, or None if it changes within half a second."""
    content = image.path.read_bytes()
    time.sleep(0.5)
    return content if content == image.path.read_bytes() else None


def _model(array):
    return [list(cell.writes) for cell in array.cells]


def _use_model(array, model):
    for cell, writes in zip(array.cells, model, strict=True):
        cell.writes = list(writes)


def _detail(walk, array):
    return until(walk, f"the detail of {array.name}", lambda: walk.admin.detail(array))


def _in_sync(walk, array):
    members = (m for m in _detail(walk, array).members if m.state is MemberStateName.IN_SYNC)
    return [array.image_of(member.uuid) for member in sorted(members, key=lambda m: m.role)]


def _quiesce(walk, array):
    array.quiet = True
    until(walk, f"the I/O to {array.name} ends", lambda: not array.connections)


def _retry_until_done(walk, array, verb, node="a", **args):
    def done():
        return walk.issue(node, verb, {"array": array.name, **args}).outcome == DONE

    until(walk, f"{verb} of {array.name} succeeds", done)


def _run_alone(walk, array, node, peer, half, rng):
    hidden = [image for one in walk.arrays for image in one.images if image not in half]
    for image in hidden:
        image.unmap()
    walk.nodes.start(node)
    until(walk, f"{node} answers", lambda: walk.admin.status(node))

    def continued():
        args = {"node": peer, "force": True}
        return walk.issue(node, Verb.CONTINUE_WITHOUT, args).outcome == DONE

    until(walk, f"{node} continues alone", continued)
    array.hot = rng.sample(array.cells, 4)
    until(walk, f"{node} writes to its half", lambda: _try_write(walk, array, node))
    array.quiet = False
    walk.clients.burst(array, 0.5)
    rng.choice((walk.nodes.kill, walk.nodes.terminate))(node)
    walk.nodes.power_off(node)
    _quiesce(walk, array)
    for image in hidden:
        image.restore()


def _try_write(walk, array, node):
    detail = _detail(walk, array)
    if node not in detail.running:
        verb = Verb.ACTIVATE if detail.exclusive else Verb.ASSEMBLE
        walk.issue(node, verb, {"array": array.name, "run": True})
        return False
    try:
        walk.clients.run(walk.clients.verify(node, array))
    except NbdError, TimeoutError:
        return False
    return True


def _reported_fork_node(walk, array, halves):
    """Return the node whose half --why and --detail both report as the unused fork, or None."""
    named = [set(wait.by) for wait in walk.admin.waits() or () if wait.cause == WaitCause.FORK]
    forked = set(_detail(walk, array).forked)
    for node, half in halves.items():
        if named == [{image.device for image in half}] and forked == set(map(str, half)):
            return node
    return None


def _expect_refusal(walk, array, verb, code, **args):
    def answered():
        command = walk.issue("a", verb, {"array": array.name, **args})
        return command.code not in TRY_AGAIN and command

    command = until(walk, f"{verb} is answered", answered)
    if (command.outcome, command.code) != (REFUSED, code):
        raise Violation(f"{command.name}: {command.outcome} {command.code}, not refused as {code}")
