"""Rules of `--replace`, which copies a member to a spare while the member stays in use."""

from dataclasses import replace

import pytest

from mdcluster.core.model.array import ArrayState, Member, MemberState, SyncKind
from mdcluster.core.model.changes import (
    AddMember,
    Checkpoint,
    EndSync,
    FailMember,
    ReplaceMember,
    SetRaidDisks,
)
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.rules.arrays import apply_change
from mdcluster.core.rules.geometry import needs_sync
from mdcluster.core.rules.statecheck import validate
from tests.unit.core.samples import (
    ARRAY,
    MIB_SECTORS,
    A,
    B,
    C,
    D,
    apply_changes,
    begin_sync,
    new_member,
    refusal,
    running_array,
)


def member(state: ArrayState, device: DeviceId) -> Member:
    found = state.member(device)
    assert found is not None
    return found


def replacing(level: int = 1, raid_disks: int = 2) -> ArrayState:
    """Return an array whose spare is replacing member B and is half recovered."""
    state = running_array(level=level, raid_disks=raid_disks, spares=1)
    state = begin_sync(apply_changes(state, ReplaceMember(ARRAY, B)), SyncKind.RECOVER)
    return apply_changes(state, Checkpoint(ARRAY, 1, 32 * MIB_SECTORS))


def fail(device: DeviceId) -> FailMember:
    return FailMember(ARRAY, device, "told to")


@pytest.mark.parametrize(("level", "disks", "spare"), [(1, 2, C), (10, 3, D), (10, 4, "dev-e")])
def test_a_spare_takes_the_role_when_it_is_complete(
    level: int, disks: int, spare: DeviceId
) -> None:
    state = replacing(level, disks)
    assert state.degraded == 0
    one = member(state, spare)
    assert (one.role, one.state, one.replacement) == (1, MemberState.RECOVERING, True)
    assert (
        one.recovery_sectors == 32 * MIB_SECTORS and member(state, B).state is MemberState.IN_SYNC
    )
    state = apply_changes(state, EndSync(ARRAY, 1))
    one, old = member(state, spare), member(state, B)
    assert (one.role, one.state, one.replacement) == (1, MemberState.IN_SYNC, False)
    assert (old.role, old.state, old.bitmap_covered) == (-1, MemberState.FAULTY, False)
    assert state.degraded == 0 and needs_sync(state) is None


def test_a_repeated_replace_changes_nothing() -> None:
    state = replacing()
    for again in (ReplaceMember(ARRAY, B), ReplaceMember(ARRAY, B, C)):
        assert apply_change(state, again, others=()) is state


def test_the_named_spare_is_used() -> None:
    state = apply_changes(running_array(spares=2), ReplaceMember(ARRAY, A, D))
    assert member(state, D).role == 0 and member(state, C).state is MemberState.SPARE
    both = apply_changes(state, ReplaceMember(ARRAY, B, C))
    assert [m.device for m in both.members if m.replacement] == [C, D]
    both = apply_changes(begin_sync(both, SyncKind.RECOVER), EndSync(ARRAY, 1))
    assert [m.device for m in both.in_sync] == [C, D]


def test_a_replacement_takes_over_the_role_when_the_old_member_fails() -> None:
    state = apply_changes(replacing(), fail(B))
    heir = member(state, C)
    assert (heir.role, heir.replacement, heir.recovery_sectors) == (1, False, 32 * MIB_SECTORS)
    assert state.degraded == 1 and state.sync is not None
    state = apply_changes(state, EndSync(ARRAY, 1))
    assert state.degraded == 0 and member(state, C).state is MemberState.IN_SYNC


def test_a_replacement_that_fails_leaves_the_old_one_in_use() -> None:
    state = apply_changes(replacing(), fail(C))
    assert member(state, B).state is MemberState.IN_SYNC and state.sync is None
    gone = member(state, C)
    assert (gone.role, gone.replacement, gone.bitmap_covered) == (-1, False, False)
    assert (
        apply_changes(state, AddMember(ARRAY, new_member(D)), ReplaceMember(ARRAY, B)).degraded == 0
    )


def test_the_other_member_is_not_the_last_copy_while_the_old_one_is_there() -> None:
    state = apply_changes(replacing(), fail(A))
    assert member(state, B).state is MemberState.IN_SYNC and state.degraded == 1
    assert "last copy" in refusal(state, fail(B))
    state = apply_changes(state, EndSync(ARRAY, 1))
    assert [m.device for m in state.in_sync] == [C]


@pytest.mark.parametrize(
    ("state", "change", "words"),
    [
        (
            running_array(),
            ReplaceMember(ARRAY, A),
            "there is no spare; run mdcadm md0 --add-spare DEVICE",
        ),
        (running_array(spares=1), ReplaceMember(ARRAY, D), "No such device"),
        (running_array(spares=1), ReplaceMember(ARRAY, C), "it is spare, only a member in sync"),
        (running_array(spares=1), ReplaceMember(ARRAY, A, B), "dev-b is not a spare of this array"),
        (replacing(), ReplaceMember(ARRAY, B, A), "dev-c is already replacing it"),
        (replacing(), ReplaceMember(ARRAY, C), "it is recovering, only a member in sync"),
        (
            apply_changes(running_array(spares=1), ReplaceMember(ARRAY, A)),
            SetRaidDisks(ARRAY, 3),
            "a member is being replaced",
        ),
    ],
)
def test_invalid_replacements_are_refused(
    state: ArrayState, change: ReplaceMember | SetRaidDisks, words: str
) -> None:
    assert words in refusal(state, change)


def test_validation_finds_inconsistent_replacements() -> None:
    state = apply_changes(running_array(spares=1), ReplaceMember(ARRAY, B))
    assert validate(state) == []

    def broken(device: DeviceId, **facts: object) -> ArrayState:
        members = tuple(
            replace(m, **facts) if m.device == device else m  # type: ignore[arg-type]
            for m in state.members
        )
        return replace(state, members=members)

    assert validate(broken(C, replacement=False)) == ["role 1 occurs twice"]
    for states in (
        broken(B, role=-1, state=MemberState.FAULTY),
        broken(C, state=MemberState.IN_SYNC),
        broken(C, bitmap_covered=True),
        broken(A, replacement=True),
    ):
        assert any("replace" in problem for problem in validate(states))
