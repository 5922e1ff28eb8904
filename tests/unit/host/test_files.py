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
from mdcluster.host import files
from mdcluster.runtime.journal.store import Store
from mdcluster.tools.mdadm import mdadmconf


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
