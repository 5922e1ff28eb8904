"""Each cure in `cure_cases.py` must leave the array healthy and its data intact."""

import pytest

from tests.cluster.support import cure_cases
from tests.cluster.support.cure_cases import CASES, assert_healthy
from tests.cluster.support.images import superblock

pytestmark = pytest.mark.cluster


IN_CI = {
    cure_cases.nodes_are_cut_off_or_down,
    cure_cases.a_node_is_silent,
    cure_cases.the_last_copy_is_bad,
    cure_cases.files_differ,
    cure_cases.a_daemon_does_not_start,
    cure_cases.a_change_waits,
    cure_cases.state_directories_are_outdated_or_lost,
    cure_cases.a_member_is_out_of_reach,
    cure_cases.a_release_waits_and_only_disks_are_left,
    cure_cases.a_sync_does_not_advance,
}
MARKED_CASES = [pytest.param(x, marks=() if x in IN_CI else pytest.mark.soak) for x in CASES]


@pytest.mark.parametrize("case", MARKED_CASES, ids=lambda case: case.__name__)
def test_the_cure_works_and_keeps_the_data(admin, case):
    case(admin)
    assert_healthy(admin)
    copies = [m.path for m in admin.cluster.detail("r").members if m.state == "in_sync"]
    assert len(copies) == 2
    for leg in (leg for leg in admin.legs if str(leg) in copies):
        offset = superblock(leg).data_offset_sectors * 512
        assert leg.read_bytes()[offset:].startswith(b"\7" * (4 << 20))
