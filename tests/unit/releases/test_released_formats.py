"""Stored formats: files of earlier releases open, and newer files are refused and left intact."""

import subprocess
from dataclasses import replace
from pathlib import Path
from uuid import UUID

import pytest

from mdcluster.config.errors import IdentityError
from mdcluster.config.identity import StateLock, load_or_create_identity
from mdcluster.config.settings import parse_settings
from mdcluster.core.messages import Heartbeat
from mdcluster.core.model.array import LeaveRecord
from mdcluster.core.model.cluster import Entry, HardState, Restart
from mdcluster.core.model.features import FLOOR_FEATURE_LEVEL
from mdcluster.core.model.ids import CLUSTER_KEY, Incarnation
from mdcluster.core.timing import digest
from mdcluster.md.kernel.device.takeover_file import TakeoverFile, read_takeover_file
from mdcluster.md.results import DriverError
from mdcluster.md.salvage import has_poison
from mdcluster.members.leave_records import encode_record
from mdcluster.members.nonce_format import Nonce, decode_nonce
from mdcluster.members.records import ENTRY_CODEC
from mdcluster.metadata import cluster_area, rings
from mdcluster.metadata.scan import read_member
from mdcluster.runtime.journal.store import EntryRecord, HardStateRecord, Store
from mdcluster.runtime.loop import CODEC
from tests.cluster.support.images import data_area
from tests.unit.members import kit

FIXTURES = Path(__file__).parents[2] / "fixtures"
LEVELS = {
    "bb6213a": 2,
    "0.3.0": 3,
    "0.4.0": 4,
    "227e223": 4,
    "level-5": 5,
    "fc30869": 5,
    "level-6": 6,
    "aeb0b32d": 6,
    "level-7": 7,
    "a8d0b702": 7,
    "level-8": 8,
    "4af4c283": 8,
    "level-9": 9,
    "f248598c": 9,
    "level-10": 10,
    "4fb6613c": 10,
}


def unpack(release, folder):
    subprocess.run(["tar", "-xof", FIXTURES / release / "stored.tar.xz", "-C", folder], check=True)
    (folder / "state").chmod(0o700)


@pytest.mark.parametrize("release", LEVELS)
def test_everything_that_a_release_stored_opens(release, tmp_path):
    unpack(release, tmp_path)
    with StateLock.acquire(tmp_path / "state") as lock:
        node = load_or_create_identity(lock).node
    store = Store.open(tmp_path / "state", fresh=False)
    store.close()
    assert store.path.read_bytes().startswith(b"mdcjrnl%d " % LEVELS[release])
    cluster, array = (record.entry for record in store.contents.entries.values())
    assert (cluster.state.level, cluster.state.voters[0].node) == (LEVELS[release], str(node))
    assert [member.state for member in array.state.members] == ["in_sync", "in_sync", "faulty"]
    for image in (tmp_path / "images/d0", tmp_path / "images/d1"):
        member = read_member(str(image))
        assert not member.all_problems
        assert str(member.header.cluster_uuid) == cluster.state.uuid
        assert ENTRY_CODEC.decode_as(Entry, member.rings[0].newest("array").payload) == array
        assert data_area(image).rstrip(b"\0") == b"\x5a" * 65536
    vote = (tmp_path / "vote").read_bytes()
    assert CODEC.decode(vote).entries == (cluster, array)
    assert CODEC.encode(CODEC.decode(vote)) == vote
    assert CODEC.decode((tmp_path / "beat").read_bytes()) == Heartbeat(2, 7, 5, ())
    nonce = decode_nonce((tmp_path / "nonce").read_bytes())
    assert nonce == Nonce(UUID(int=1), UUID(int=2), b"n" * 16)
    members = {"sdb": ((8, 16), "d", "/dev/sdb")}
    assert read_takeover_file(tmp_path / "notes") == TakeoverFile("array", 24, False, members)


@pytest.mark.parametrize("release", ["bb6213a", "fc30869", "f248598c"])
def test_a_journal_gets_the_floors_format_with_its_next_entry_and_keeps_its_level(
    tmp_path, release
):
    unpack(release, tmp_path)
    store = Store.open(tmp_path / "state", fresh=False)
    store.append([HardStateRecord(HardState(9, None))])
    assert store.path.read_bytes().startswith(b"mdcjrnl%d " % LEVELS[release])
    old = store.contents.entries[CLUSTER_KEY].entry
    # An older format would drop this optional field without an error.
    state = replace(old.state, restarts=(Restart(Incarnation("node", "boot"), 2, 60_000),))
    new = replace(old, version=old.version.next(9), state=state)
    store.append([EntryRecord(new, old.version)])
    store.close()
    assert store.path.read_bytes().startswith(b"mdcjrnl%d " % FLOOR_FEATURE_LEVEL)
    again = Store.open(tmp_path / "state", fresh=False)
    again.close()
    assert again.contents == store.contents
    assert again.contents.entries[CLUSTER_KEY].entry.state.level == LEVELS[release]
    assert len(again.contents.entries) == 2


def test_an_empty_file_has_the_timing_digest_of_the_first_release():
    expected = "acab7ecde36f7f0b52444b6e02a553b0e55fc760d7dfe2145e80afc45dba3cb6"
    assert digest(parse_settings("").level_2_timing) == expected


def test_timings_that_fit_only_the_old_defaults_stay_valid():
    timing = parse_settings("[timing]\nevict_ms = 1200\n").timing
    assert (timing.evict_ms, timing.io_lease_ms) == (1200, 700)


@pytest.mark.parametrize("folder", ["notes-2", "notes-3"])
def test_the_notes_of_an_array_with_error_gates_open(folder):
    members = {"dm-3": ((8, 16), "d", "/dev/sdb"), "sdc": ((8, 32), "e", "/dev/sdc")}
    expected = TakeoverFile("array", 24, False, members, False, ("dm-3",), ("e",), ("d",))
    path = Path(__file__).parents[2] / "fixtures" / folder / "md_data.json"
    assert read_takeover_file(path) == expected


def test_a_newer_identity_and_newer_notes_are_refused(tmp_path):
    (tmp_path / "node").write_text("mdcluster-node 2 something new\n")
    with StateLock.acquire(tmp_path) as lock, pytest.raises(IdentityError, match="has format 2"):
        load_or_create_identity(lock)
    assert (tmp_path / "node").read_text() == "mdcluster-node 2 something new\n"
    (tmp_path / "notes").write_text('{"format": 4}')
    with pytest.raises(DriverError, match="newer version"):
        read_takeover_file(tmp_path / "notes")


@pytest.mark.parametrize("module", [cluster_area, rings])
async def test_newer_metadata_on_a_member_is_not_overwritten(module, tmp_path, monkeypatch):
    paths = [kit.image(tmp_path, name) for name in "ab"]
    host = kit.Host(tmp_path)
    with monkeypatch.context() as later_release:
        later_release.setattr(module, "VERSION", 2)
        state = await host.create(kit.create_request(*paths))
    before = [Path(path).read_bytes() for path in paths]
    host.gate.open(2, 1000)
    written, failed = await host.write_superblocks(kit.entry(state, term=2))
    assert not written
    assert ["upgrade mdcluster" in why.message for _, why in failed] == [True, True]
    assert [Path(path).read_bytes() for path in paths] == before


def test_leave_record_format_1_is_unchanged():
    """The daemon recognises a leave record by comparing bytes, so the encoding must not change."""
    record = LeaveRecord(str(UUID(int=1)), Incarnation(str(UUID(int=2)), "boot"), 3, clean=True)
    assert encode_record(record) == (FIXTURES / "leave-record-1").read_bytes().ljust(4096, b"\0")


def test_poison_format_1_is_recognised():
    assert has_poison(4096, (FIXTURES / "poison-1").read_bytes())
