"""The journal in the state directory: appends are atomic, and no record is lost silently."""

import errno
import logging
import os
import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mdcluster.core.model.cluster import ClusterState, Entry, HardState, Voter
from mdcluster.core.model.ids import CLUSTER_KEY, ZERO_VERSION, CommitVersion, NodeId
from mdcluster.runtime.journal import store as store_module
from mdcluster.runtime.journal.store import (
    MAGIC,
    NEW_JOURNAL_HEADER,
    EntryRecord,
    HardStateRecord,
    Record,
    StartRecord,
    Store,
    StoreError,
)
from mdcluster.version import VERSION

NODE = NodeId("47f13322-d046-4f80-9f4e-7d71e8235954")


def hard_state_record(term: int, voted_for: NodeId | None = None) -> HardStateRecord:
    return HardStateRecord(HardState(term, voted_for))


def entry(
    term: int, seq: int, on_members: CommitVersion = ZERO_VERSION, name: str = "demo"
) -> EntryRecord:
    state = ClusterState("u", name, (Voter("a", NODE),))
    return EntryRecord(Entry(CLUSTER_KEY, CommitVersion(term, seq), state), on_members)


def write_journal(path: Path, *batches: list[Record]) -> bytes:
    store = Store.open(path, fresh=True)
    for batch in batches:
        store.append(batch)
    store.close()
    return store.path.read_bytes()


def reopened(path: Path) -> Store:
    store = Store.open(path, fresh=False)
    store.close()
    return store


def test_all_records_come_back(tmp_path: Path) -> None:
    write_journal(
        tmp_path,
        [StartRecord(1, 500)],
        [hard_state_record(3, NODE), entry(3, 2)],
        [entry(3, 4, CommitVersion(3, 2)), hard_state_record(4)],
    )
    store = reopened(tmp_path)
    assert store.torn_write_warning == ""
    assert store.contents.hard_state == HardState(4, None)
    assert store.contents.entries[CLUSTER_KEY] == entry(3, 4, CommitVersion(3, 2))
    assert store.contents.versions_on_members == {CLUSTER_KEY: CommitVersion(3, 2)}
    assert (store.contents.start_record.start_count, store.previous_lease_ms) == (1, 500)


def test_the_version_on_members_never_decreases(tmp_path: Path) -> None:
    write_journal(tmp_path, [entry(1, 2, CommitVersion(1, 2))], [entry(1, 4, ZERO_VERSION)])
    assert reopened(tmp_path).contents.versions_on_members == {CLUSTER_KEY: CommitVersion(1, 2)}


def test_a_batch_is_one_sync(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = Store.open(tmp_path, fresh=True)
    store.append([hard_state_record(1)])
    syncs: list[int] = []
    monkeypatch.setattr(os, "fdatasync", syncs.append)
    store.append([hard_state_record(2), entry(2, 2), entry(2, 4), hard_state_record(3)])
    store.close()
    assert len(syncs) == 1


@given(data=st.data())
def test_any_torn_end_is_truncated_and_reported(
    tmp_path_factory: pytest.TempPathFactory, data: st.DataObject
) -> None:
    path = tmp_path_factory.mktemp("state")
    whole = write_journal(path, [hard_state_record(1)], [hard_state_record(2)])
    store = Store.open(path, fresh=False)
    store.append([hard_state_record(3), entry(3, 2)])
    store.close()
    after = store.path.read_bytes()
    cut = data.draw(st.integers(len(whole) + 1, len(after) - 1))
    garbled = bytearray(after[:cut])
    if data.draw(st.booleans()):
        garbled[cut - 1] ^= 0xFF
    store.path.write_bytes(bytes(garbled))
    again = Store.open(path, fresh=False)
    assert again.contents.hard_state == HardState(2, None)
    assert str(len(whole)) in again.torn_write_warning
    assert "discarding" in again.torn_write_warning
    again.append([hard_state_record(5)])
    again.close()
    assert reopened(path).contents.hard_state == HardState(5, None)


def test_damage_in_the_middle_is_refused(tmp_path: Path) -> None:
    first = write_journal(tmp_path, [hard_state_record(1)])
    store = Store.open(tmp_path, fresh=False)
    store.append([hard_state_record(2)])
    store.append([hard_state_record(3)])
    store.close()
    data = bytearray(store.path.read_bytes())
    data[len(first) + 30] ^= 1
    store.path.write_bytes(bytes(data))
    with pytest.raises(StoreError, match=f"damaged at byte {len(first)}.*backup"):
        Store.open(tmp_path, fresh=False)
    assert store.path.read_bytes() == bytes(data)


def test_a_last_record_that_has_rotted_is_refused(tmp_path: Path) -> None:
    """The record was acknowledged. A record torn by a crash would be short or have zero sectors."""
    before = write_journal(tmp_path, [hard_state_record(1)])
    store = Store.open(tmp_path, fresh=False)
    store.append([hard_state_record(2), entry(2, 2)])
    store.close()
    whole = store.path.read_bytes()
    for place in (len(before), len(before) + 25, len(whole) - 1):
        data = bytearray(whole)
        data[place] ^= 1
        store.path.write_bytes(bytes(data))
        with pytest.raises(StoreError, match=f"last record, at byte {len(before)}"):
            Store.open(tmp_path, fresh=False)
        assert store.path.read_bytes() == bytes(data)
    store.path.write_bytes(before + bytes(len(whole) - len(before)))
    assert "discarding" in reopened(tmp_path).torn_write_warning


@pytest.mark.parametrize("content", [b"", b"mdcj", b"something else entirely"])
def test_a_file_that_is_no_journal_is_refused(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "journal").write_bytes(content)
    with pytest.raises(StoreError, match="not an mdcluster journal"):
        Store.open(tmp_path, fresh=False)


@pytest.mark.parametrize(
    ("head", "maker"), [(b"mdcjrnl1", "0.1.0"), (b"mdcjrnl99 7.5.1\n", "7.5.1")]
)
def test_a_journal_of_another_format_is_left_alone_and_both_versions_named(
    tmp_path: Path, head: bytes, maker: str
) -> None:
    other = write_journal(tmp_path, [hard_state_record(7)]).replace(NEW_JOURNAL_HEADER, head, 1)
    (tmp_path / "journal").write_bytes(other)
    text = rf"\(mdcluster {maker}\); this is mdcluster {VERSION}, .*Nothing was changed"
    with pytest.raises(StoreError, match=text):
        Store.open(tmp_path, fresh=False)
    assert (tmp_path / "journal").read_bytes() == other


def test_a_journal_of_the_same_format_is_read_whichever_version_made_it(tmp_path: Path) -> None:
    same = write_journal(tmp_path, [hard_state_record(7)]).replace(
        VERSION.encode(), b"0.1.0.longer", 1
    )
    (tmp_path / "journal").write_bytes(same)
    store = Store.open(tmp_path, fresh=False)
    store.append([hard_state_record(8)])
    store.close()
    assert reopened(tmp_path).contents.hard_state == HardState(8, None)


def test_a_journal_truncated_before_its_hard_state_is_refused(tmp_path: Path) -> None:
    """A new journal appears by rename, so no crash explains this. The node could vote twice."""
    whole = write_journal(tmp_path, [StartRecord(1, 500), hard_state_record(3, NODE)])
    second = whole.index(MAGIC, len(NEW_JOURNAL_HEADER) + 1)
    for end in (
        len(NEW_JOURNAL_HEADER) - 1,
        len(NEW_JOURNAL_HEADER),
        len(NEW_JOURNAL_HEADER) + 7,
        second,
        len(whole) - 1,
    ):
        (tmp_path / "journal").write_bytes(whole[:end])
        with pytest.raises(StoreError, match=r"damaged: it is truncated.*backup"):
            Store.open(tmp_path, fresh=False)


def test_a_journal_that_can_only_be_read_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A restore from a backup may leave the journal read-only."""
    write_journal(tmp_path, [StartRecord(1, 500)])
    real = os.open

    def refusing(path: Path, flags: int, *mode: int) -> int:
        if flags & os.O_RDWR:
            raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(path))
        return real(path, flags, *mode)

    monkeypatch.setattr(os, "open", refusing)
    with pytest.raises(StoreError, match="journal cannot be written: Permission denied"):
        Store.open(tmp_path, fresh=False)


def test_a_missing_journal_is_refused_unless_the_node_is_new(tmp_path: Path) -> None:
    with pytest.raises(StoreError, match="missing, though this node has run before"):
        Store.open(tmp_path, fresh=False)
    assert Store.open(tmp_path, fresh=True).contents.hard_state == HardState(0, None)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (hard_state_record(3), hard_state_record(2)),
        (hard_state_record(3, NODE), hard_state_record(3, NodeId("other"))),
        (hard_state_record(3, NODE), hard_state_record(3)),
        (entry(3, 4), entry(3, 2)),
        (entry(3, 4), entry(3, 4, name="forked")),
        (StartRecord(3, 500), StartRecord(2, 500)),
    ],
)
def test_a_rollback_is_refused_at_append_and_at_load(
    tmp_path: Path, before: Record, after: Record
) -> None:
    data = write_journal(tmp_path, [before])
    store = Store.open(tmp_path, fresh=False)
    with pytest.raises(AssertionError, match="refusing to roll back stored state"):
        store.append([after])
    assert store.path.read_bytes() == data
    forged = store._encode_frame([after])
    store.close()
    store.path.write_bytes(data + forged)
    with pytest.raises(StoreError, match="cannot be used"):
        Store.open(tmp_path, fresh=False)


def test_a_full_disk_leaves_nothing_half_written(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    data = write_journal(tmp_path, [hard_state_record(1)])
    store = Store.open(tmp_path, fresh=False)
    real = os.pwrite

    def full(fd: int, view: memoryview, offset: int) -> int:
        if offset >= len(data) + 10:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return real(fd, view[:10], offset)

    monkeypatch.setattr(os, "pwrite", full)
    with pytest.raises(StoreError, match=r"No space left on device.*free space"):
        store.append([hard_state_record(2)])
    assert store.path.read_bytes() == data
    assert store.contents.hard_state == HardState(1, None)
    monkeypatch.setattr(os, "pwrite", real)
    store.append([hard_state_record(2)])
    store.close()
    assert reopened(tmp_path).contents.hard_state == HardState(2, None)


def test_after_a_failed_sync_all_is_written_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_journal(tmp_path, [hard_state_record(1)])
    inode = (tmp_path / "journal").stat().st_ino
    store = Store.open(tmp_path, fresh=False)

    def fails(fd: int) -> None:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    with monkeypatch.context() as patched:
        patched.setattr(os, "fdatasync", fails)
        with pytest.raises(StoreError, match="Input/output error"):
            store.append([hard_state_record(2)])
    store.append([hard_state_record(3)])
    store.close()
    assert (tmp_path / "journal").stat().st_ino != inode
    assert reopened(tmp_path).contents.hard_state == HardState(3, None)


def test_outdated_records_are_compacted_away(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(store_module, "COMPACT_AFTER_RECORDS", 50)
    store = Store.open(tmp_path, fresh=True)
    for term in range(1, 200):
        store.append([hard_state_record(term), entry(term, 2)])
    store.close()
    assert store.compactions >= 3
    assert store.path.stat().st_size < 50 * 200
    again = reopened(tmp_path)
    assert again.contents.hard_state == HardState(199, None)
    assert again.contents.entries[CLUSTER_KEY].entry.version == CommitVersion(199, 2)


def test_a_crash_during_compaction_leaves_the_old_journal(tmp_path: Path) -> None:
    write_journal(tmp_path, [hard_state_record(7)])
    (tmp_path / ".journal.new").write_bytes(NEW_JOURNAL_HEADER + b"half")
    assert reopened(tmp_path).contents.hard_state == HardState(7, None)
    assert not (tmp_path / ".journal.new").exists()


def test_a_failed_compaction_does_not_fail_the_append(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    monkeypatch.setattr(store_module, "COMPACT_AFTER_RECORDS", 3)
    store = Store.open(tmp_path, fresh=True)
    store.append([hard_state_record(1)])

    attempts = []

    def no_space(path: str, *args: object) -> None:
        attempts.append(path)
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with monkeypatch.context() as patched:
        patched.setattr(os, "rename", no_space)
        for term in range(2, 8):
            store.append([hard_state_record(term)])
    store.close()
    assert attempts
    assert reopened(tmp_path).contents.hard_state == HardState(7, None)


def test_a_first_start_on_a_full_file_system_names_the_cause(tmp_path, monkeypatch):
    def no_space(*_):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, "rename", no_space)
    with pytest.raises(StoreError, match="No space left"):
        Store.open(tmp_path, fresh=True).append([hard_state_record(1)])


def test_a_journal_that_cannot_be_compacted_stays_readable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without a free inode, appends to the old file succeed but no new file can be created."""
    monkeypatch.setattr(store_module, "COMPACT_AFTER_BYTES", 500)
    monkeypatch.setattr(store_module, "FILE_MAX_BYTES", 8000)
    store = Store.open(tmp_path, fresh=True)
    store.append([hard_state_record(1)])
    (tmp_path / ".journal.new").mkdir()
    with pytest.raises(StoreError, match="neither votes nor acknowledges until it can"):
        for term in range(2, 400):
            store.append([hard_state_record(term)])
    term = store.contents.hard_state.term
    (tmp_path / ".journal.new").rmdir()
    assert reopened(tmp_path).contents.hard_state.term == term
    store.append([hard_state_record(term + 1)])
    store.close()
    assert reopened(tmp_path).contents.hard_state.term == term + 1


def test_an_unreadable_journal_recommends_admit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_journal(tmp_path, [hard_state_record(7)])

    def lost(*_: object, **__: object) -> bytes:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    monkeypatch.setattr(store_module, "read_bounded", lost)
    with pytest.raises(StoreError, match=r"Input/output error\..*mdcadm --admit"):
        Store.open(tmp_path, fresh=False)


FULL_DISK = """
import os, sys
from contextlib import suppress
from pathlib import Path
from mdcluster.core.model.cluster import HardState
from mdcluster.runtime.journal import store

def fill(base):
    with (base / "filler").open("ab", buffering=0) as file, suppress(OSError):
        while file.write(bytes(4096)):
            pass

base = Path(sys.argv[1])
journal = store.Store.open(base, fresh=True)
journal.append([store.StartRecord(1, 1)])
for term in range(1, 3 * store.COMPACT_AFTER_RECORDS):
    fill(base)
    journal.append([store.HardStateRecord(HardState(term, None))])
assert journal.compactions >= 3
assert store.Store.open(base, fresh=False).contents.hard_state.term == term
"""


@pytest.mark.extended
@pytest.mark.skipif(os.geteuid() != 0, reason="mounts take root")
def test_the_reserve_lasts_through_compactions_on_a_full_disk(tmp_path):
    script = 'mount -t tmpfs -o size=8m none "$0" && exec "$@" "$0"'
    command = ["unshare", "--mount", "sh", "-c", script, tmp_path, sys.executable, "-c", FULL_DISK]
    subprocess.run(command, check=True)
