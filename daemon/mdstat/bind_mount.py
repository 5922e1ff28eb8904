"""A bind mount of one file over another that lasts only while the daemon refreshes the file.

A child process makes the mount in the mount namespace of process 1, since a service may have a
private namespace. The child unmounts when the pipe from its parent closes or has been silent for
`KEEPALIVE_TIMEOUT_S`. It first removes any stale mount that a killed child left behind.

The child runs as `python3 bind_mount.py FILE TARGET`. It prints "clear" once stale mounts are gone,
and mounts when it first receives input.
"""

import ctypes
import logging
import os
import select
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

log = logging.getLogger("mdcluster.daemon")

KEEPALIVE_TIMEOUT_S: Final = 10.0
CHILD_TIMEOUT_S: Final = 5.0
RETRY_MIN_S: Final = 1.0
RETRY_MAX_S: Final = 300.0
INIT_MOUNT_NAMESPACE: Final = "/proc/1/ns/mnt"
STALE_MOUNTS_MAX: Final = 16
CLONE_NEWNS: Final = 0x00020000  # linux/sched.h
MS_BIND: Final = 0x1000  # linux/mount.h
MNT_DETACH: Final = 2


class TemporaryBindMount:
    """Mounts `file` over `target`. The methods block, so do not call them from the event loop."""

    def __init__(self, file: Path, target: Path) -> None:
        self.file = file
        self._target = target
        self._child: subprocess.Popen[bytes] | None = None
        self._backoff_s = RETRY_MIN_S
        self._retry_at_s = 0.0
        self._child_started_s = 0.0

    def start_child(self) -> None:
        """Start the child, which removes stale mounts. Call this before opening `target`."""
        command = [sys.executable, "-I", __file__, str(self.file), str(self._target)]
        pipe = subprocess.PIPE
        self._child_started_s = time.monotonic()
        self._child = child = subprocess.Popen(
            command, stdin=pipe, stdout=pipe, stderr=pipe, start_new_session=True
        )
        assert child.stdin is not None and child.stdout is not None
        os.set_blocking(child.stdin.fileno(), False)
        ready = select.poll()  # With many arrays, descriptors exceed the limit of select(2).
        ready.register(child.stdout, select.POLLIN)
        ready.poll(CHILD_TIMEOUT_S * 1000)

    def keep_mounted(self) -> None:
        """Mount the file, or renew the mount for `KEEPALIVE_TIMEOUT_S`. Call after each refresh."""
        if self._child is None and time.monotonic() >= self._retry_at_s:
            self.start_child()
        if self._child is None:
            return
        if self._child.poll() is not None:
            self._on_child_exit(self._child)
            return
        assert self._child.stdin is not None
        with suppress(BlockingIOError, BrokenPipeError):
            os.write(self._child.stdin.fileno(), b"\n")

    def _on_child_exit(self, child: subprocess.Popen[bytes]) -> None:
        assert child.stderr is not None
        # The child ran long enough for its mount to have worked, so reset the backoff.
        if time.monotonic() - self._child_started_s > KEEPALIVE_TIMEOUT_S:
            self._backoff_s = RETRY_MIN_S
        why = child.stderr.read(4096).decode(errors="replace").strip() or "it was killed"
        log.error(
            "%s is no longer bind-mounted over %s; retrying in %g s: %s",
            self.file, self._target, self._backoff_s, why,
        )  # fmt: skip
        self._close_pipes(child)
        self._child = None
        self._retry_at_s = time.monotonic() + self._backoff_s
        self._backoff_s = min(2 * self._backoff_s, RETRY_MAX_S)

    def close(self) -> None:
        """Have the child unmount the file, and wait up to `CHILD_TIMEOUT_S` for it to exit."""
        child, self._child = self._child, None
        if child is None:
            return
        self._close_pipes(child)
        try:
            child.wait(CHILD_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            log.error("%s may still be bound over %s: umount it", self.file, self._target)

    @staticmethod
    def _close_pipes(child: subprocess.Popen[bytes]) -> None:
        for pipe in (child.stdin, child.stdout, child.stderr):
            if pipe is not None:
                with suppress(OSError):
                    pipe.close()


def run_mount_child(file: str, target: str) -> None:
    """Mount `file` over `target` until standard input closes or goes silent. May raise OSError."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    libc = ctypes.CDLL(None, use_errno=True)
    if not os.path.samefile(INIT_MOUNT_NAMESPACE, "/proc/self/ns/mnt"):
        namespace = os.open(INIT_MOUNT_NAMESPACE, os.O_RDONLY | os.O_CLOEXEC)
        _check_errno(libc.setns(namespace, CLONE_NEWNS), f"enter {INIT_MOUNT_NAMESPACE}")
    for _ in range(STALE_MOUNTS_MAX):
        if not is_mounted_over(file, target):
            break
        _check_errno(
            libc.umount2(target.encode(), MNT_DETACH), f"unmount a stale {file} from {target}"
        )
    print("clear", flush=True)
    if not os.read(0, 4096):
        return
    _check_errno(libc.mount(file.encode(), target.encode(), None, MS_BIND, None), "mount --bind")
    try:
        while select.select([0], [], [], KEEPALIVE_TIMEOUT_S)[0]:
            if not os.read(0, 4096):
                return
        raise OSError(f"mdclusterd was unresponsive for {KEEPALIVE_TIMEOUT_S:g} s")
    finally:
        if is_mounted_over(file, target):
            _check_errno(libc.umount2(target.encode(), MNT_DETACH), f"umount {target}")


def _check_errno(result: int, what: str) -> None:
    if result != 0:
        raise OSError(f"{what}: {os.strerror(ctypes.get_errno())}")


def is_mounted_over(file: str, target: str) -> bool:
    """Return whether the top mount on `target` has the name of `file` (proc_pid_mountinfo(5))."""
    with open("/proc/self/mountinfo", encoding="utf-8", errors="surrogateescape") as mounts:
        pairs = [line.split(" ")[3:5] for line in mounts]
    wanted = os.path.realpath(target)
    roots = [_unescape(root) for root, point in pairs if _unescape(point) == wanted]
    top = roots[-1].removesuffix("//deleted") if roots else None
    return top is not None and os.path.basename(top) == os.path.basename(file)


def _unescape(path: str) -> str:
    """Decode the octal escapes that mountinfo uses for white space and backslashes."""
    for code in ("\\040", "\\011", "\\012", "\\134"):
        path = path.replace(code, chr(int(code[1:], 8)))
    return path


if __name__ == "__main__":
    try:
        run_mount_child(sys.argv[1], sys.argv[2])
    except OSError as error:
        sys.exit(str(error))
