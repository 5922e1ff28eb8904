"""Whatever takes an array's data from its disks heeds the trust and the votes on them."""

import json
from dataclasses import replace

import pytest

from mdcluster.core.model import changes
from mdcluster.core.model.array import Mismatch, SyncKind
from mdcluster.core.rules.copies.reads import sync_sources
from mdcluster.errors import RequestError
from mdcluster.members.adoption import plan_adoption, read_plain_member
from mdcluster.members.discovery.device_scan import scan_device
from mdcluster.requests.stale import roles_to_recover
from mdcluster.tools.mdcinspect import main
from tests.unit.members.kit import ARRAY, INCARNATIONS, device, entry, state_after
from tests.unit.tools.committed import create_committed_array


@pytest.fixture(params=["trust", "vote"])
def array(request, tmp_path):
    """The first member begins with damage, and the others with data."""
    made = create_committed_array(tmp_path, 3, raid_disks=3)
    for member, data in zip(made.state.members, (b"oops", b"data", b"data"), strict=True):
        made.patch(member.number, member.data_offset_sectors * 512, data)
    if request.param == "trust":
        made.commit(changes.BeginSync(ARRAY, SyncKind.REPAIR, trusted=device(1)))
    else:
        made.commit(changes.BeginSync(ARRAY, SyncKind.CHECK))
        found = (Mismatch(0, 1, ((1, 2), (0,))),)
        made.commit(changes.EndSync(ARRAY, made.state.sync.serial, (), mismatches=found))
    return made


def test_the_resync_of_a_forced_adoption_copies_the_best_member(array):
    change = plan_adoption([read_plain_member(path, True) for path in array.paths], None)
    state = state_after(None, change, runners=INCARNATIONS)
    assert sync_sources(state) == {device(1)}
    state = state_after(state, changes.BeginSync(ARRAY, SyncKind.RESYNC))
    assert state_after(state, changes.EndSync(ARRAY, state.sync.serial, ())).lasting_trust is None


@pytest.mark.parametrize("is_known", [True, False])
def test_a_new_array_recovers_the_damaged_member(array, is_known):
    scans = [replace(scan_device(path), last_commit=entry(array.state)) for path in array.paths]
    name, old = array.state.name, array.state if is_known else None
    recovered = roles_to_recover(name, scans, [(0, 1, 2)], old, assume_clean=False)
    assert recovered & {0, 1} == {0}
    assert not roles_to_recover(name, [scans[0], None], [(0, 1)], old, assume_clean=False)


def test_a_new_raid10_is_refused_if_the_damaged_member_must_be_its_source(array):
    scans, orders = [*map(scan_device, array.paths[:2]), None], [(0, 1), (2, 0), (1, 2)]
    with pytest.raises(RequestError, match=f"preferred {array.paths[1]} to {array.paths[0]}"):
        roles_to_recover(array.state.name, scans, orders, array.state, assume_clean=False)
    assert not roles_to_recover(array.state.name, scans, orders, array.state, assume_clean=True)


@pytest.mark.parametrize(("count", "data"), [(3, b"data"), (1, b"oops")])
def test_an_extracted_image_has_the_best_named_copy(array, tmp_path, count, data):
    assert main(["extract", f"--output={tmp_path}/out", *array.paths[:count]]) == 0
    assert (tmp_path / "out").read_bytes()[:4] == data


def test_the_source_of_a_pending_resync_wins_a_comparison(array, capsys):
    array.commit(changes.EndIncarnation(ARRAY, array.state.running[-1]))
    main(["--json", "compare", *array.paths])
    members = json.loads(capsys.readouterr().out)["compare"][0]["members"]
    assert [one["device"] for one in members if one["word"] == "wins"] == [array.paths[1]]
