"""The rule that a check or repair is completed after any interruption, or says why it is not."""

import time

from mdcluster.control.arrays import UnfinishedState
from mdcluster.control.verbs import Verb
from tests.walk import faults
from tests.walk.admin import DONE
from tests.walk.moves import ArrayView
from tests.walk.report import Violation
from tests.walk.settle import heal_arrays, settle, until


def interrupt_a_scrub(walk, rng):
    """Begin a slow check or repair on a settled cluster, interrupt it, and require its result."""
    array, action = rng.choice(walk.arrays), rng.choice(("check", "check", "repair"))
    walk.report.log(f"--- interrupted {action} of {array.name}")

    def detail():
        return until(walk, "a writer answers", lambda: walk.admin.detail(array))

    def done(verb, **args):
        return walk.issue(rng.choice(walk.nodes.awake_voters), verb, args).outcome == DONE

    heal_arrays(walk, rng)
    before = detail()
    time.sleep(1)  # Results are told apart by the second in which they began.
    until(walk, "syncs are slow", lambda: done(Verb.SYNC_BUDGET, total_speed_kib=512))
    until(
        walk,
        "it starts",
        lambda: done(Verb.ACTION, array=array.name, action=action) or detail().sync,
    )
    was_begun = (sync := detail().sync) and sync.kind == action
    window = {"array": array.name, "action": "check", "resume": True}
    if action == "check" and rng.random() < 0.4:
        done(Verb.ACTION, **window, until_s=1)
    view, array.quiet = ArrayView(walk.nodes, array, before, rng), True
    for verb in rng.sample((Verb.PAUSE, Verb.READONLY, Verb.STOP, Verb.FAIL), rng.randrange(3)):
        time.sleep(rng.random())
        more = {"device": view.one_of(view.in_sync)} if verb is Verb.FAIL else {}
        done(verb, array=array.name, **more)
    array.quiet = False
    if walk.may_inject_fault(rng):
        faults.inject_node_fault(walk, rng)
        time.sleep(rng.random())
        faults.revive(walk.nodes, rng, everything=True)
    until(walk, "syncs are fast", lambda: done(Verb.SYNC_BUDGET, total_speed_kib=0))
    settle(walk, rng)
    if (
        action == "check"
        and (work := detail().unfinished)
        and work.state is UnfinishedState.POSTPONED
    ):
        until(walk, "it continues", lambda: done(Verb.ACTION, **window) or not detail().unfinished)
    heal_arrays(walk, rng)
    after = detail()
    is_done = after.last_check != before.last_check and after.last_check.kind == action
    is_abandoned = after.unfinished and after.unfinished.state is UnfinishedState.ABANDONED
    had_majority = action == "repair" and array.level == 1 and before.raid_disks > 2
    if was_begun and not (is_done or (is_abandoned and had_majority)):
        raise Violation(f"{array.name}: the {action} was dropped: {after}")
    walk.report.count("interrupted scrubs")
