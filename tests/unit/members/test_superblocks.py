"""Tests of building superblocks from committed state, checked by stock mdadm if it is installed."""

import shutil
import subprocess
from dataclasses import replace
from pathlib import Path
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mdcluster.core.model.array import ArrayState, SyncKind
from mdcluster.core.model.changes import (
    AddMember,
    BeginSync,
    Checkpoint,
    EndIncarnation,
    EndSync,
    FailMember,
    RemoveMember,
    ReplaceMember,
    SetRaidDisks,
)
from mdcluster.core.model.ids import CommitVersion
from mdcluster.members.errors import MembersError
from mdcluster.members.superblocks import build_superblock
from mdcluster.metadata.errors import DeviceLocation
from mdcluster.metadata.examine import array_state, device_role
from mdcluster.metadata.superblock import (
    FEATURE_RECOVERY,
    FEATURE_REPLACEMENT,
    MAX_SECTOR,
    ROLE_FAULTY,
    ROLE_SPARE,
    SUPER_OFFSET_BYTES,
    decode,
    encode,
)
from tests.unit.limits import LIMIT_S
from tests.unit.members import kit

VERSION = CommitVersion(3, 8)


def test_a_fresh_mirror_says_what_mdadm_would() -> None:
    state = kit.state_after(None, kit.create_request("/a", "/b"))
    made = build_superblock(state, VERSION, state.members[1], 7)
    assert (made.events, made.utime, made.ctime) == (VERSION.events, 7, kit.NOW_S)
    assert (made.role, made.dev_number, made.has_guard_bit) == (1, 1, True)
    assert made.resync_offset_sectors == 0
    assert made.dev_roles[:3] == (0, 1, ROLE_SPARE) and len(made.dev_roles) == 128
    assert made.device_uuid == UUID(kit.device(1)) and made.set_name == "data"
    assert not build_superblock(state, VERSION, state.members[1], 7, guarded=False).has_guard_bit


def test_failed_and_removed_members_keep_their_numbers_as_faulty() -> None:
    state = kit.state_after(None, kit.create_request("/a", "/b", clean=True))
    state = kit.state_after(state, FailMember(kit.ARRAY, kit.device(1), "EIO"))
    state = kit.state_after(state, RemoveMember(kit.ARRAY, kit.device(1)))
    state = kit.state_after(state, AddMember(kit.ARRAY, kit.new_member("/c", 2, -1)))
    new = state.members[1]
    made = build_superblock(state, VERSION, new, 7)
    assert made.dev_roles[:3] == (0, ROLE_FAULTY, 1)
    assert made.feature_map & FEATURE_RECOVERY and made.recovery_offset_sectors == 0
    assert not build_superblock(state, VERSION, state.members[0], 7).feature_map & FEATURE_RECOVERY


def test_a_replacement_shares_the_role_of_the_member_it_replaces() -> None:
    state = kit.state_after(
        None, kit.create_request("/a", "/b", clean=True), runners=kit.INCARNATIONS
    )
    state = kit.state_after(state, AddMember(kit.ARRAY, kit.new_member("/c", 2, -1)))
    state = kit.state_after(state, ReplaceMember(kit.ARRAY, kit.device(0)))
    made = build_superblock(state, VERSION, state.members[2], 7)
    assert made.dev_roles[:3] == (0, 1, 0) and made.role == 0
    assert made.feature_map & FEATURE_REPLACEMENT and made.feature_map & FEATURE_RECOVERY
    assert (device_role(made), array_state(made)) == ("Replacement device 0", "RA")
    assert (
        not build_superblock(state, VERSION, state.members[0], 7).feature_map & FEATURE_REPLACEMENT
    )
    state = kit.state_after(state, BeginSync(kit.ARRAY, SyncKind.RECOVER))
    state = kit.state_after(state, EndSync(kit.ARRAY, 1))
    made = build_superblock(state, VERSION, state.members[2], 7)
    assert made.dev_roles[:3] == (ROLE_FAULTY, 1, 0)
    assert not made.feature_map & (FEATURE_REPLACEMENT | FEATURE_RECOVERY)


def test_bits_of_dead_lives_do_not_show_as_a_resync_position() -> None:
    state = kit.state_after(
        None, kit.create_request("/a", "/b", clean=True), runners=kit.INCARNATIONS
    )
    state = kit.state_after(state, EndIncarnation(kit.ARRAY, kit.INCARNATIONS[1]))
    state = kit.state_after(state, BeginSync(kit.ARRAY, SyncKind.BITMAP))
    assert build_superblock(state, VERSION, state.members[0], 7).resync_offset_sectors == MAX_SECTOR


@pytest.mark.parametrize(
    ("level", "disks", "position", "expected"),
    [(1, 2, 4096, 4096), (10, 4, 4096, 8192), (10, 3, 3072, 4096), (10, 3, 1024, 1024)],
)
def test_the_position_is_in_mds_own_unit(
    level: int, disks: int, position: int, expected: int
) -> None:
    paths = [f"/{n}" for n in range(disks)]
    state = kit.state_after(
        None,
        kit.create_request(*paths, level=level, raid_disks=disks),
        runners=kit.INCARNATIONS[:1],
    )
    state = kit.state_after(state, BeginSync(kit.ARRAY, SyncKind.RESYNC))
    state = kit.state_after(state, Checkpoint(kit.ARRAY, 1, position))
    assert build_superblock(state, VERSION, state.members[0], 7).resync_offset_sectors == expected


def test_an_id_that_is_no_uuid_is_refused() -> None:
    state = kit.state_after(None, kit.create_request("/a", "/b"))
    with pytest.raises(MembersError, match="not a UUID"):
        build_superblock(replace(state, uuid=type(state.uuid)("a0")), VERSION, state.members[0], 7)


@given(
    st.integers(2, 6),
    st.integers(0, 3),
    st.integers(0, (1 << 32) - 1),
    st.integers(0, (1 << 32) - 1),
)
def test_every_superblock_round_trips(disks: int, spares: int, seq: int, term: int) -> None:
    paths = [f"/{n}" for n in range(disks + spares)]
    state = kit.state_after(None, kit.create_request(*paths, raid_disks=disks))
    for member in state.members:
        made = build_superblock(state, CommitVersion(term, seq), member, 7)
        assert decode(encode(made), DeviceLocation("a disk")) == made
        assert CommitVersion.from_event_count(made.events) == CommitVersion(term, seq)


@pytest.mark.mdadm
@pytest.mark.skipif(shutil.which("mdadm") is None, reason="mdadm is not installed")
def test_mdadm_reads_it_back(tmp_path: Path) -> None:
    path = kit.image(tmp_path, "a")
    state = kit.state_after(None, kit.create_request(path, "/b"))
    said = mdadm_examine(path, state, 0)
    assert f"Events : {VERSION.events}" in said and "Device Role : Active device 0" in said
    assert "correct" in said and "Raid Level : raid1" in said and "State : active" in said
    state = kit.state_after(
        kit.state_after(None, kit.create_request(path, "/b", clean=True)), SPARE
    )
    state = kit.state_after(state, ReplaceMember(kit.ARRAY, kit.device(0)))
    said = mdadm_examine(path, state, 2)
    assert "Device Role : Replacement device 0" in said and "Array State : RA" in said
    state = kit.state_after(
        kit.state_after(None, kit.create_request(path, "/b", clean=True)), SPARE
    )
    said = mdadm_examine(path, kit.state_after(state, SetRaidDisks(kit.ARRAY, 4)), 2)
    assert "Raid Devices : 4" in said and "Array State : AAA." in said


SPARE = AddMember(kit.ARRAY, kit.new_member("/c", 2, -1))


def mdadm_examine(path: str, state: ArrayState, number: int) -> str:
    """Write member `number`'s superblock to `path`, and return the output of `mdadm --examine`."""
    with open(path, "r+b") as file:
        file.seek(SUPER_OFFSET_BYTES)
        file.write(encode(build_superblock(state, VERSION, state.members[number], 7)))
    return subprocess.run(
        ["mdadm", "--examine", path], capture_output=True, text=True, timeout=LIMIT_S, check=True
    ).stdout
