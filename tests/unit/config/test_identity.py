"""The node's identity, which is created once and never replaced, and the state directory's lock."""

import errno
import os
import signal
import subprocess
import sys
import uuid
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mdcluster.config import identity
from mdcluster.config.errors import IdentityError, StateInUseError
from mdcluster.config.identity import (
    IDENTITY_FILE,
    LOCK_FILE,
    StateLock,
    finalize_identity,
    load_or_create_identity,
)
from mdcluster.daemon.main import EXIT_STATE_FULL, EXIT_STATE_UNUSABLE, exit_code
from mdcluster.md.kernel.selftest.record import SelfTestRecord, write_record
from tests.unit.limits import LIMIT_S


def start(state_dir: Path) -> identity.Identity:
    """Load or create the identity as a starting daemon does, then release the lock."""
    with StateLock.acquire(state_dir) as lock:
        found = load_or_create_identity(lock)
        if found.new:
            finalize_identity(lock)
        return found


def test_the_identity_is_created_once_and_kept(tmp_path: Path) -> None:
    state_dir = tmp_path / "a" / "b"
    first = start(state_dir)
    second = start(state_dir)
    assert (first.new, second.new) == (True, False)
    assert first.node == second.node
    assert first.node.version == 4
    assert state_dir.stat().st_mode & 0o777 == 0o700
    assert (state_dir / IDENTITY_FILE).stat().st_mode & 0o777 == 0o600
    assert sorted(os.listdir(state_dir)) == [LOCK_FILE, IDENTITY_FILE]


def test_an_interrupted_first_start_is_resumed(tmp_path: Path) -> None:
    """The identity still counts as new, even if the interrupted start created a journal."""
    with StateLock.acquire(tmp_path) as lock:
        begun = load_or_create_identity(lock)
    (tmp_path / "journal").touch()
    assert start(tmp_path) == begun and begun.new
    assert start(tmp_path) == identity.Identity(begun.node, new=False)


def test_every_changed_byte_is_noticed(tmp_path: Path) -> None:
    start(tmp_path)
    path = tmp_path / IDENTITY_FILE
    good = path.read_bytes()
    for index in range(len(good)):
        bad = good[:index] + bytes([good[index] ^ 1]) + good[index + 1 :]
        path.write_bytes(bad)
        with pytest.raises(IdentityError, match="is damaged"):
            start(tmp_path)
        assert path.read_bytes() == bad


@given(st.one_of(st.binary(max_size=600), st.uuids().map(lambda u: f"{u}\n".encode())))
def test_arbitrary_content_is_refused(data: bytes) -> None:
    with pytest.raises(IdentityError, match=r"restore only that file|the version that wrote it"):
        identity._parse(Path("/s/node"), data)


@given(st.uuids())
def test_a_rendered_identity_reads_back(node: uuid.UUID) -> None:
    assert identity._parse(Path("/s/node"), identity.render_identity(node)) == node


def test_a_lost_identity_is_not_made_again(tmp_path: Path) -> None:
    start(tmp_path)
    (tmp_path / IDENTITY_FILE).unlink()
    (tmp_path / "promise").write_bytes(b"term 7")
    with pytest.raises(IdentityError, match=r"holds state \('promise'\) but no identity"):
        start(tmp_path)
    assert not (tmp_path / IDENTITY_FILE).exists()


def test_a_link_is_not_followed(tmp_path: Path) -> None:
    (tmp_path / IDENTITY_FILE).symlink_to("/etc/hostname")
    with pytest.raises(IdentityError, match="cannot be used"):
        start(tmp_path)


def test_a_full_file_system_leaves_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(_fd: int) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(os, "fsync", full)
    with pytest.raises(IdentityError, match="No space left on device"):
        start(tmp_path)
    monkeypatch.undo()
    assert os.listdir(tmp_path) == [LOCK_FILE]
    assert start(tmp_path).new


def test_the_order_is_file_then_name_then_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls: list[str] = []
    fsync, rename = os.fsync, os.rename

    def spy_fsync(fd: int) -> None:
        calls.append("fsync " + os.readlink(f"/proc/self/fd/{fd}").rpartition("/")[2][:6])
        fsync(fd)

    def spy_rename(old: str, new: str) -> None:
        calls.append("rename")
        rename(old, new)

    monkeypatch.setattr(os, "fsync", spy_fsync)
    monkeypatch.setattr(os, "rename", spy_rename)
    start(tmp_path / "state")
    assert calls[:3] == ["fsync .node-", "rename", "fsync state"]


def test_a_second_daemon_is_refused_with_the_pid(tmp_path: Path) -> None:
    with StateLock.acquire(tmp_path) as lock:
        with pytest.raises(StateInUseError, match=f"in use by pid {os.getpid()};") as caught:
            StateLock.acquire(tmp_path)
        assert caught.value.pid == os.getpid()
        (tmp_path / LOCK_FILE).write_bytes(b"\xff" * 64)
        with pytest.raises(StateInUseError, match="another process") as caught:
            StateLock.acquire(tmp_path)
        assert caught.value.pid == 0
        lock.release()
        lock.release()
    StateLock.acquire(tmp_path).release()


def test_the_lock_ends_with_its_process(tmp_path: Path) -> None:
    code = (
        "import sys; from pathlib import Path; from mdcluster.config.identity import StateLock\n"
        "lock = StateLock.acquire(Path(sys.argv[1])); print('held', flush=True); sys.stdin.read()"
    )
    with subprocess.Popen(
        [sys.executable, "-c", code, str(tmp_path)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as holder:
        assert holder.stdout is not None
        assert holder.stdout.readline() == "held\n"
        with pytest.raises(StateInUseError) as caught:
            StateLock.acquire(tmp_path)
        assert caught.value.pid == holder.pid
        holder.send_signal(signal.SIGKILL)
        holder.wait(timeout=LIMIT_S)
    StateLock.acquire(tmp_path).release()


@pytest.mark.parametrize("name", ["file/below", "nul\0", "file"])
def test_an_unusable_state_directory_is_refused(tmp_path: Path, name: str) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(IdentityError, match="cannot be used"):
        StateLock.acquire(tmp_path / name)


def test_a_full_state_directory_is_tried_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A full disk has its own exit code, so that systemd restarts the daemon."""

    def full(*_: object, **__: object) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, "fsync", full)
    with pytest.raises(IdentityError, match="No space left") as caught:
        start(tmp_path)
    assert exit_code(caught.value) == EXIT_STATE_FULL
    assert exit_code(IdentityError("it is damaged")) == EXIT_STATE_UNUSABLE
    unit = Path(__file__).parents[3].joinpath("daemon/mdclusterd.service").read_text()
    (never,) = (line for line in unit.splitlines() if line.startswith("RestartPreventExitStatus="))
    assert str(EXIT_STATE_FULL) not in never


def test_a_node_gets_its_identity_after_the_self_test_of_its_set_up(tmp_path: Path) -> None:
    write_record(tmp_path, SelfTestRecord("a kernel", None))
    lock = StateLock.acquire(tmp_path)
    try:
        assert load_or_create_identity(lock).new
    finally:
        lock.release()
