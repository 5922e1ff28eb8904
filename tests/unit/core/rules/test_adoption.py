"""Rules for adopting a plain md array and releasing it, and the tombstones of released arrays."""

from dataclasses import replace

import pytest

from mdcluster.core.model.array import ArrayState, BitmapSlot, MemberState
from mdcluster.core.model.changes import (
    AddRunningNode,
    AdoptArray,
    ArrayChange,
    FailMember,
    ForgetArray,
    ReleaseArray,
    RemoveRunningNode,
    StartArray,
    StopArray,
)
from mdcluster.core.model.cluster import ClusterState, Entry
from mdcluster.core.model.ids import TOMBSTONES_MAX, ZERO_VERSION, ArrayId, CommitVersion
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.quorum.stable_state import tombstone_version, without_released
from mdcluster.core.rules.adoption import EVENT_COUNT_MAX, adoption_problem, stays_shared
from mdcluster.core.rules.arrays import apply_change
from mdcluster.core.rules.cluster.voters import forget_array
from mdcluster.core.rules.statecheck import validate
from tests.unit.members import kit
from tests.unit.members.kit import INCARNATIONS, create_request, state_after

ARRAY = kit.ARRAY
CLUSTER = ClusterState(str(kit.CLUSTER), "lab", ())


def adopt_change(**changes: object) -> AdoptArray:
    """Return a request to adopt a clean two-disk raid1, with `changes` applied to its state."""
    state = replace(state_after(None, create_request("/dev/a", "/dev/b", clean=True)), **changes)  # type: ignore[arg-type]
    return AdoptArray(ARRAY, state, ("/dev/a", "/dev/b"), 20)


def adopted_array() -> ArrayState:
    return state_after(None, adopt_change(), runners=INCARNATIONS)


def refusal(state: ArrayState | None, change: ArrayChange, *, force: bool = False) -> str:
    result = apply_change(state, change, others=(), force=force)
    assert isinstance(result, Refusal)
    return str(result)


def test_an_adopted_array_runs_on_all_nodes_that_verified_it() -> None:
    state = adopted_array()
    assert state.running == INCARNATIONS and [slot.incarnation for slot in state.slots] == list(
        INCARNATIONS
    )
    assert validate(state) == []


@pytest.mark.parametrize(
    ("change", "why"),
    [
        (adopt_change(uuid=ArrayId("other")), "is inconsistent"),
        (replace(adopt_change(), paths=("/dev/a",)), "is inconsistent"),
        (adopt_change(raid_disks=0), "takes 1 to"),
        (
            adopt_change(
                running=INCARNATIONS,
                slots=tuple(map(BitmapSlot, range(3), INCARNATIONS, strict=False)),
            ),
            "the request does not describe a plain md array",
        ),
        (
            adopt_change(released=True, active=False),
            "the request does not describe a plain md array",
        ),
        (replace(adopt_change(), events=EVENT_COUNT_MAX), "implausible"),
        (replace(adopt_change(), events=-1), "implausible"),
    ],
)
def test_adopting_an_invalid_array_is_refused(change: AdoptArray, why: str) -> None:
    assert why in refusal(None, change)
    assert why in str(adoption_problem(change, ()))


def test_names_uuids_and_devices_are_unique() -> None:
    assert "already exists" in refusal(adopted_array(), adopt_change())
    other = replace(adopted_array(), uuid=ArrayId("x"))
    assert "the name is taken" in str(adoption_problem(adopt_change(), (other,)))
    other = replace(other, name="y")
    assert "/dev/a is already a member of array y" in str(
        adoption_problem(adopt_change(), (other,))
    )


def test_an_array_has_as_many_slots_as_its_area() -> None:
    state = state_after(None, adopt_change(slot_count=2), runners=INCARNATIONS[:2])
    assert "all 2 are in use" in refusal(state, AddRunningNode(ARRAY, INCARNATIONS[2]))
    assert validate(replace(state, slot_count=1)) != []
    assert validate(replace(state, slot_count=65)) != []


def test_a_released_array_cannot_start_but_can_fail_members() -> None:
    state = state_after(adopted_array(), ReleaseArray(ARRAY))
    assert (state.released, state.active, state.running, state.slots) == (True, False, (), ())
    assert state_after(state, ReleaseArray(ARRAY)) is state
    assert "is being released" in refusal(state, StartArray(ARRAY))
    assert "is being released" in refusal(state, AddRunningNode(ARRAY, INCARNATIONS[0]))
    assert state_after(state, RemoveRunningNode(ARRAY, INCARNATIONS[0])) is state
    given_up = state_after(state, FailMember(ARRAY, state.members[1].device, "lost"))
    assert [m.device for m in given_up.writable] == [state.members[0].device]
    assert "last copy" in refusal(given_up, FailMember(ARRAY, state.members[0].device, "lost"))


def test_no_spare_takes_over_in_a_released_array() -> None:
    spare = state_after(
        None, create_request("/dev/a", "/dev/b", "/dev/c", clean=True), ReleaseArray(ARRAY)
    )
    failed = state_after(spare, FailMember(ARRAY, spare.members[1].device, "lost"))
    assert [m.state.value for m in failed.members] == ["in_sync", "faulty", "spare"]


def test_a_stopped_array_is_released_as_well() -> None:
    assert state_after(adopted_array(), StopArray(ARRAY), ReleaseArray(ARRAY)).released


def test_only_a_synced_array_is_released() -> None:
    unequal = state_after(None, adopt_change(resync_sectors=0), runners=INCARNATIONS)
    assert "pending resync finishes" in refusal(unequal, ReleaseArray(ARRAY), force=True)
    state = adopted_array()
    dirty = replace(
        state,
        running=INCARNATIONS[1:],
        slots=(BitmapSlot(0, INCARNATIONS[0], True), *state.slots[1:]),
    )
    assert "pending bitmap resync finishes" in refusal(dirty, ReleaseArray(ARRAY), force=True)
    degraded = state_after(state, FailMember(ARRAY, state.members[1].device, "x"))
    assert "1 of 2 members are missing" in refusal(degraded, ReleaseArray(ARRAY))
    forced = apply_change(degraded, ReleaseArray(ARRAY), others=(), force=True)
    assert isinstance(forced, ArrayState) and forced.released


def test_a_dirty_slot_does_not_hide_a_pending_recovery_from_release() -> None:
    state = adopted_array()
    good, other = state.members
    dirty = replace(
        state,
        running=INCARNATIONS[1:],
        slots=(BitmapSlot(0, INCARNATIONS[0], True), *state.slots[1:]),
    )
    recovering = replace(dirty, members=(good, replace(other, state=MemberState.RECOVERING)))
    assert "pending recovery finishes" in refusal(recovering, ReleaseArray(ARRAY), force=True)


def test_a_tombstone_hides_older_entries() -> None:
    cluster = forget_array(CLUSTER, ForgetArray(ARRAY, CommitVersion(3, 8), 5))
    for version, void in (
        (CommitVersion(3, 8), True),
        (CommitVersion(2, 90), True),
        (CommitVersion(3, 10), False),
    ):
        entries = {ARRAY: Entry(ARRAY, version, adopted_array())}
        assert (without_released(entries, cluster) == {}) is void  # type: ignore[arg-type]
    assert tombstone_version(cluster, ARRAY) == CommitVersion(3, 8)
    assert tombstone_version(cluster, "other") == ZERO_VERSION


def test_the_newest_tombstone_wins_and_the_oldest_is_evicted() -> None:
    cluster = forget_array(CLUSTER, ForgetArray(ARRAY, CommitVersion(3, 8), 5))
    assert forget_array(cluster, ForgetArray(ARRAY, CommitVersion(3, 6), 4)) is cluster
    cluster = forget_array(cluster, ForgetArray(ARRAY, CommitVersion(4, 2), 7))
    assert [(gone.version, gone.serial) for gone in cluster.tombstones] == [
        (CommitVersion(4, 2), 7)
    ]
    for number in range(TOMBSTONES_MAX):
        cluster = forget_array(cluster, ForgetArray(ArrayId(str(number)), CommitVersion(4, 4), 0))
    assert len(cluster.tombstones) == TOMBSTONES_MAX
    assert tombstone_version(cluster, ARRAY) == ZERO_VERSION


def commit(seq: int, **changes: bool) -> Entry:
    return Entry(ARRAY, CommitVersion(1, seq), replace(adopt_change().state, **changes))


def test_an_adopted_array_stays_shared_only_if_it_was_shared() -> None:
    plain = adopt_change()
    assert not stays_shared(plain, ()) and stays_shared(replace(plain, clustered=True), ())
    assert stays_shared(plain, (commit(4), commit(2, exclusive=True)))
    assert not stays_shared(plain, (commit(2), commit(4, exclusive=True)))
    assert not stays_shared(plain, (commit(4, released=True),))
