"""The failures that `--detail` derives from the history."""

from dataclasses import replace

from mdcluster.control.history import HistoryEntry
from mdcluster.core.model.array import MemberState
from mdcluster.formatting import format_utc
from mdcluster.handlers._member_failures import RECENT_S, recorded_failures, summarize
from tests.support.largest_array import array


def test_old_failures_show_only_for_a_member_that_is_still_faulty():
    state = array(0)
    plain = replace(state.members[0], io_error=True, site_loss=False, bad_sectors=())
    states = (MemberState.IN_SYNC, MemberState.IN_SYNC, MemberState.FAULTY, MemberState.FAULTY)
    members = tuple(replace(plain, number=n, state=one) for n, one in enumerate(states))
    state = replace(state, members=members, snapshot=None)

    def entry(time_s, text, uuid=state.uuid):
        return HistoryEntry(1, format_utc(time_s), "a", "member_faulty", 1, "", uuid, text=text)

    history = [
        *(entry(5, f"member {number}: old") for number in range(3)),
        entry(20, "member 0: earlier"),
        entry(30, "member 0: latest"),
        entry(40, "member 0: of another array", "other"),
        entry(40, "damaged"),
        entry(40, "member 0: damaged")._replace(time="?"),
    ]
    assert list(summarize(state, recorded_failures(history), RECENT_S + 10)) == [
        (0, "latest", 30, 2),
        (2, "old", 5, 0),
        (3, "an I/O error", 0, 0),
    ]
