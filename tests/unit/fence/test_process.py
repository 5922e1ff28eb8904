"""Fencing by a process's lock file, which confirms only when the process has certainly ended."""

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import pytest

from mdcluster.core.effects import NEVER, Fence
from mdcluster.core.events import Fenced, FencePending
from mdcluster.core.model.ids import Incarnation, NodeId
from mdcluster.fence.chain import FenceChain
from mdcluster.fence.process import (
    LOCK_FILE_LINES_KEPT,
    LockError,
    ProcessFence,
    ProcessLock,
    confirm_by_lock,
    is_only_daemon,
    why_lock_unseen,
)
from mdcluster.fence.provider import Confirmed, NotConfirmed
from tests.unit.limits import LIMIT_S

NODE = NodeId("47f13322-d046-4f80-9f4e-7d71e8235954")


def incarnation(boot_id: str) -> Incarnation:
    return Incarnation(NODE, boot_id)


def fence_request(boot_id: str) -> Fence:
    return Fence(incarnation(boot_id), "n", 5, NEVER)


def test_a_incarnation_that_holds_its_lock_is_not_over(tmp_path: Path) -> None:
    lock = ProcessLock.acquire(tmp_path, incarnation("one"))
    said = confirm_by_lock(tmp_path, incarnation("one"))
    assert isinstance(said, NotConfirmed)
    assert "is still alive" in said.why
    lock.release()
    assert isinstance(confirm_by_lock(tmp_path, incarnation("one")), Confirmed)


def test_no_other_user_can_hold_the_lock(tmp_path: Path) -> None:
    """Read access suffices for flock(2), so any reader could keep the daemon from starting."""
    lock = ProcessLock.acquire(tmp_path, incarnation("one"))
    assert lock.path.stat().st_mode & 0o077 == 0
    lock.release()


def test_a_later_incarnation_proves_the_end_of_an_earlier_one_and_no_more(tmp_path: Path) -> None:
    ProcessLock.acquire(tmp_path, incarnation("one")).release()
    held = ProcessLock.acquire(tmp_path, incarnation("two"))
    assert isinstance(confirm_by_lock(tmp_path, incarnation("one")), Confirmed)
    assert isinstance(confirm_by_lock(tmp_path, incarnation("two")), NotConfirmed)
    said = confirm_by_lock(tmp_path, incarnation("never seen"))
    assert isinstance(said, NotConfirmed)
    assert "does not name" in said.why
    held.release()
    assert isinstance(confirm_by_lock(tmp_path, incarnation("two")), Confirmed)
    assert isinstance(confirm_by_lock(tmp_path, incarnation("never seen")), NotConfirmed)


def test_the_daemons_of_other_nodes_are_seen(tmp_path: Path) -> None:
    other = NodeId("57f13322-d046-4f80-9f4e-7d71e8235954")
    assert is_only_daemon(tmp_path / "none", NODE)
    held = ProcessLock.acquire(tmp_path, incarnation("one"))
    assert is_only_daemon(tmp_path, NODE)
    assert not is_only_daemon(tmp_path, other)
    held.release()
    assert is_only_daemon(tmp_path, other)


def test_no_file_confirms_nothing(tmp_path: Path) -> None:
    said = confirm_by_lock(tmp_path, incarnation("one"))
    assert isinstance(said, NotConfirmed)
    assert "no process lock" in said.why


@pytest.mark.parametrize("node", ["../../etc/passwd", "", "47f13322"])
def test_a_node_id_that_is_not_a_uuid_is_refused(tmp_path: Path, node: str) -> None:
    assert isinstance(confirm_by_lock(tmp_path, Incarnation(NodeId(node), "one")), NotConfirmed)
    with pytest.raises(LockError, match="not a node UUID"):
        ProcessLock.acquire(tmp_path, Incarnation(NodeId(node), "one"))


def test_a_lock_that_is_not_a_regular_file_confirms_nothing(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / f"{NODE}.lock")
    assert isinstance(confirm_by_lock(tmp_path, incarnation("one")), NotConfirmed)


def test_a_second_holder_is_refused(tmp_path: Path) -> None:
    lock = ProcessLock.acquire(tmp_path, incarnation("one"))
    with pytest.raises(LockError, match="another daemon"):
        ProcessLock.acquire(tmp_path, incarnation("two"))
    lock.release()


def test_many_lives_keep_the_file_small_and_the_last_ones_known(tmp_path: Path) -> None:
    for number in range(5 * LOCK_FILE_LINES_KEPT):
        ProcessLock.acquire(tmp_path, incarnation(f"b{number}")).release()
    assert (tmp_path / f"{NODE}.lock").stat().st_size < 100 * 3 * LOCK_FILE_LINES_KEPT
    assert isinstance(
        confirm_by_lock(
            tmp_path, incarnation(f"b{5 * LOCK_FILE_LINES_KEPT - LOCK_FILE_LINES_KEPT}")
        ),
        Confirmed,
    )


def test_a_killed_process_has_released_its_lock(tmp_path: Path) -> None:
    code = (
        "import sys, pathlib; from mdcluster.core.model.ids import Incarnation;"
        "from mdcluster.fence.process import ProcessLock;"
        f"lock = ProcessLock.acquire(pathlib.Path(sys.argv[1]), Incarnation('{NODE}', 'one'));"
        "print('held', flush=True); sys.stdin.read()"
    )
    with subprocess.Popen(
        [sys.executable, "-c", code, str(tmp_path)], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"held\n"
        assert isinstance(confirm_by_lock(tmp_path, incarnation("one")), NotConfirmed)
        process.kill()
        process.wait(LIMIT_S)
    assert isinstance(confirm_by_lock(tmp_path, incarnation("one")), Confirmed)


class HangingProvider:
    """A provider that never answers."""

    name = "slow"
    deadline_s = 0.01

    async def fence(self, ask: Fence) -> Confirmed | NotConfirmed:
        await asyncio.Event().wait()
        raise AssertionError("not reached")


async def test_the_chain_goes_on_after_a_deadline(tmp_path: Path) -> None:
    ProcessLock.acquire(tmp_path, incarnation("one")).release()
    said = await FenceChain([HangingProvider(), ProcessFence(tmp_path)]).fence(fence_request("one"))
    assert isinstance(said, Fenced)
    assert said.how.startswith("process: ")
    assert said.last_request_ms == 5


async def test_the_chain_says_what_each_waits_for(tmp_path: Path) -> None:
    said = await FenceChain([HangingProvider(), ProcessFence(tmp_path)]).fence(fence_request("one"))
    assert isinstance(said, FencePending)
    assert "slow: no answer" in said.why
    assert "process: there is no process lock" in said.why
    assert "--fence-ack" not in said.why  # `--why` gives that advice once, as the cure.


def test_the_lock_lasts_as_long_as_the_address_space(tmp_path):
    """The files of a dying process may be closed before its AIO has ended."""
    lock = ProcessLock.acquire(tmp_path, incarnation("one"))
    with open(os.devnull) as null:
        for fd in map(int, os.listdir("/proc/self/fd")):
            if os.path.realpath(f"/proc/self/fd/{fd}") == str(lock.path):
                os.dup2(null.fileno(), fd)
    assert isinstance(confirm_by_lock(tmp_path, incarnation("one")), NotConfirmed)
    lock.release()
    assert isinstance(confirm_by_lock(tmp_path, incarnation("one")), Confirmed)


def test_only_a_visible_lock_of_that_incarnation_can_fence(tmp_path: Path) -> None:
    ProcessLock.acquire(tmp_path, incarnation("one")).release()
    assert why_lock_unseen(tmp_path, incarnation("one")) is None
    assert why_lock_unseen(tmp_path, incarnation("moved to another host"))
    assert why_lock_unseen(tmp_path / "other", incarnation("one"))
