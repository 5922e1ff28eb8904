"""Size and time limits on reading files, which may turn out to be pipes or devices."""

import os
import threading
from pathlib import Path

import pytest

from mdcluster.config.clusterips import load_cluster_file
from mdcluster.config.errors import ConfigError
from mdcluster.config.identity import StateLock, load_or_create_identity
from mdcluster.config.settings import load_settings
from mdcluster.errors import MdclusterError
from mdcluster.host import files, mdadmconf
from mdcluster.runtime.journal.store import Store


def test_no_more_is_read_than_was_asked_for(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_bytes(b"x" * 100_000)
    assert files.read_bounded(path, 100_000) == path.read_bytes()
    assert files.read_bounded(path, 10) == b"x" * 11
    assert files.read_bounded("/dev/zero", 1 << 20) == bytes((1 << 20) + 1)
    assert files.read_bounded(os.devnull, 10) == b""


def test_a_pipe_is_read_to_its_end(tmp_path: Path) -> None:
    """`--config=<(...)` passes a pipe, which the writing process may open after the reader."""
    path = tmp_path / "pipe"
    os.mkfifo(path)
    writer = threading.Thread(target=path.write_bytes, args=(b"y" * 200_000,))
    writer.start()
    assert files.read_bounded(path, 1 << 20) == b"y" * 200_000
    writer.join()


def test_reading_a_pipe_without_a_writer_times_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(files, "READ_TIMEOUT_S", 0.01)
    with StateLock.acquire(tmp_path) as lock:
        for name in ("node", "journal"):
            os.mkfifo(tmp_path / name)
        with pytest.raises(ConfigError, match="read timed out after "):
            load_or_create_identity(lock)
    for read in (load_cluster_file, load_settings, mdadmconf.load_monitor_conf):
        with pytest.raises(MdclusterError, match="cannot be read: read timed out"):
            read(str(tmp_path / "node"))
    with pytest.raises(MdclusterError, match="cannot be read: read timed out"):
        Store.open(tmp_path, fresh=False)


@pytest.mark.parametrize(
    ("sync", "synced"),
    [
        (files.Sync.NOTHING, []),
        (files.Sync.CONTENTS, ["file.new"]),
        (files.Sync.ALL, ["file.new", "folder"]),
    ],
)
def test_a_replacement_syncs_only_what_its_caller_asks_for(tmp_path, monkeypatch, sync, synced):
    (folder := tmp_path / "folder").mkdir()
    seen = []
    monkeypatch.setattr(os, "fsync", lambda fd: seen.append(Path(f"/dev/fd/{fd}").resolve().name))
    files.replace_file(folder / "file", b"new", sync, mode=0o640)
    assert seen == synced
    assert [(x.read_bytes(), x.stat().st_mode & 0o777) for x in folder.iterdir()] == [
        (b"new", 0o640)
    ]


def test_a_replacement_follows_no_link(tmp_path):
    (other := tmp_path / "other").write_text("kept")
    for name in ("file", "file.new"):
        (tmp_path / name).symlink_to(other)
    files.replace_file(tmp_path / "file", b"new", files.Sync.NOTHING)
    assert (other.read_text(), (tmp_path / "file").read_text()) == ("kept", "new")


def test_a_failed_replacement_leaves_only_the_old_file(tmp_path, monkeypatch):
    def full(_):
        raise OSError("no space")

    (path := tmp_path / "file").write_text("old")
    monkeypatch.setattr(os, "fsync", full)
    with pytest.raises(OSError, match="no space"):
        files.replace_file(path, b"new", files.Sync.ALL)
    assert [x.read_text() for x in tmp_path.iterdir()] == ["old"]
