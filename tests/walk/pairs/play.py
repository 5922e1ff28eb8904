"""One case: enter the state, apply the event, let all settle, and check at each stage."""

import random
from enum import StrEnum

from mdcluster.control.verbs import Verb
from tests.walk.copies.cures import Administrator
from tests.walk.pairs import checks
from tests.walk.pairs.events import EVENTS
from tests.walk.pairs.plan import LAYOUTS
from tests.walk.pairs.scene import FOCUS, NEARBY, SNAPSHOT, Scene, require
from tests.walk.pairs.states import STATES
from tests.walk.report import Violation


class Verdict(StrEnum):
    PASSED = "passed"
    REFUSED = "refused"  # The cluster has refused the event, and all checks hold.
    NOT_HELD = "not held"
    FAILED = "failed"


def play(rig, case, seed):
    """Return the verdict of a case that holds. After an exception, the rig is of no further use."""
    log = rig.report.log
    log(f"=== {case}")
    scene = Scene(rig, random.Random(f"{seed} {case}"), LAYOUTS[case.layout])
    scene.set_up()
    tests, results = {}, []
    for name in case.steps:
        log(f"--- {name}")
        if name in STATES:
            tests[name] = STATES[name](scene)
            continue
        for state, holds in () if results else tests.items():
            require(holds(), f"the array is {state}")
        results.append(EVENTS[name].apply(scene))
        scene.finish_writes()
        checks.check_held(scene)
    log("--- settle")
    _settle(scene)
    checks.check_settled(scene)
    log("--- cure")
    _cure(scene)
    scene.tear_down()
    rig.nodes.check_alive()
    rig.nodes.check_logs()
    rig.report.raise_violations()
    return Verdict.PASSED if all(results) else Verdict.REFUSED


def _settle(scene):
    """End the faults, and undo the modes that only an administrator ends."""
    rig = scene.rig
    scene.end_faults()
    rig.release_syncs()

    def runs_normally():
        detail = rig.detail()
        absent = [node for node in rig.nodes.awake if node not in detail.running]
        if not detail.running:
            scene.succeeds(Verb.ACTIVATE if detail.exclusive else Verb.ASSEMBLE, run=True)
        elif absent and not detail.exclusive:
            rig.succeeds(absent[0], Verb.ASSEMBLE, scope="node", run=True)
        elif detail.readonly:
            scene.succeeds(Verb.READWRITE)
        elif detail.exclusive and detail.running[1:]:
            scene.succeeds(Verb.DEACTIVATE)
        elif detail.snapshot:
            scene.succeeds(Verb.REJOIN, array=SNAPSHOT)
        else:
            return set(detail.serving) == set(detail.running)
        return False

    rig.until("the array runs normally", runs_normally)
    scene.await_syncs()


def _cure(scene):
    """The printed cures must lead back to full health, and every node must be able to write."""
    rig = scene.rig
    if rig.detail().health != "healthy":
        if not Administrator(rig, scene.new_disk, scene.rng).restore_health():
            raise Violation(f"no cure: only risky ones are left: {rig.admin.waits()}")
        scene.await_syncs()
        checks.check_settled(scene)
    for node in rig.detail().running:
        if not rig.within(rig.detection_s, lambda n=node: rig.write(n, [NEARBY, FOCUS])[1:]):
            raise Violation(f"no progress: {node} cannot write")
    checks.check_reads(scene)
