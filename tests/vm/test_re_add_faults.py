"""A fault of the storage strikes after a re-add is committed, and before the followers apply it.

The fault concerns a disk, so no host may be fenced. Once it is over, all writes must flow again.
"""

import time
from contextlib import ExitStack, suppress

import pytest

from mdcluster.control.arrays import MemberStateName
from mdcluster.control.verbs import Verb
from tests.cluster.support.images import superblock
from tests.vm.cluster.harness import TIMEOUT_S
from tests.walk.report import Report
from tests.walk.storms import checks
from tests.walk.storms.boxes import BOXES, device_of
from tests.walk.storms.rig import Rig

ARRAY = "r0"
SOURCE, TARGET = BOXES
FAULT_S = 35
"""This exceeds the time for which the writer waits for a follower's apply."""
pytestmark = pytest.mark.kernel("6.1")


@pytest.fixture
def rig(kernel, tmp_path):
    with (tmp_path / "walk.log").open("w") as log:
        report = Report(log, echo=True)
        yield Rig(tmp_path, report, kernel, arrays=1, stretch=1, auto_re_add=False)


def has_role(rig):
    """Whether the source's superblock gives the target its role."""
    with suppress(AssertionError):  # The superblock is being written.
        return superblock(rig.boxes.image(SOURCE, ARRAY)).dev_roles[1] == 1
    return False


def re_add_with_outage(rig, box, faults):
    """Re-add the target, and take `box` from the followers at the commit. Return the writer."""
    checks.until_flowing(rig)
    writer, device = rig.writer(), device_of(TARGET, ARRAY)
    assert rig.ask(writer, Verb.FAIL, ARRAY, device)
    checks.until_flowing(rig)
    assert not has_role(rig)
    # The followers hear of the commit only when the writer has also written it to the target.
    with rig.boxes.slow(TARGET, [writer], writes_ms=1000):
        rig.in_background(rig.ask, writer, Verb.READD, ARRAY, device)
        end_s = time.monotonic() + TIMEOUT_S
        while not has_role(rig):
            assert time.monotonic() < end_s, "the re-add is not committed"
            time.sleep(0.01)
        faults.enter_context(rig.boxes.away(box, [x for x in rig.hosts if x != writer]))
        rig.watch(4)
    return writer


def test_the_member_fails_again_if_the_followers_lose_it(rig):
    with rig:
        with ExitStack() as faults:
            re_add_with_outage(rig, TARGET, faults)
            rig.watch(FAULT_S)
            states = checks.states_by_box(rig.newest_detail(ARRAY))
            assert states == {SOURCE: MemberStateName.IN_SYNC, TARGET: MemberStateName.FAULTY}
            checks.until_flowing(rig)
        checks.settle(rig)
        checks.check_at_end(rig)


def test_all_hosts_wait_if_the_last_copy_is_away(rig):
    with rig:
        with ExitStack() as faults:
            writer = re_add_with_outage(rig, SOURCE, faults)
            faults.enter_context(rig.boxes.away(SOURCE, [writer]))
            rig.watch(FAULT_S)
        checks.settle(rig)
        checks.check_at_end(rig)
