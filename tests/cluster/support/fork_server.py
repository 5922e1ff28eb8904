"""Starts daemons, agents and tools by forking a server that has imported their modules.

The imports take most of a short-lived program's CPU time. A forked program runs the same module as
`python -m` does, with its own arguments and environment. It is no child of the caller.

All processes of a test run share the servers: one for daemons and one for tools, of each release.
A server starts on first use, and ends with the run. Its code is in `fork_server_main.py`.
"""

import atexit
import fcntl
import hashlib
import json
import os
import select
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import weakref
from pathlib import Path

from mdcluster.host import linux_calls
from tests.timings import TIMEOUT_S

REPOSITORY = Path(__file__).parents[3]
ENV_VAR = "MDCLUSTER_TEST_FORK_SERVERS"
"""Holds the PID of the run's first process and, after a colon, the folder of the sockets."""


class ForkedProcess:
    """The part of `subprocess.Popen` that the tests use. The PID is not reused before `poll` has
    returned the exit code."""

    def __init__(self, connection):
        self.stdout = self.stderr = None
        self._connection, self._lock = connection, threading.Lock()
        self._numbers = []  # The server sends the PID, and later the exit code.
        weakref.finalize(self, connection.close)

    def _has_received(self, count, timeout_s):
        readable = select.poll()
        readable.register(self._connection, select.POLLIN)
        while len(self._numbers) < count and readable.poll(timeout_s * 1000):
            with self._lock:
                if len(self._numbers) < 2 and readable.poll(0):
                    self._numbers.append(int(self._connection.recv(32)))
                if len(self._numbers) == 2:
                    self._connection.shutdown(socket.SHUT_RDWR)
        return len(self._numbers) >= count

    @property
    def pid(self):
        assert self._has_received(1, TIMEOUT_S), "the fork server does not answer"
        return self._numbers[0]

    @property
    def returncode(self):
        return self._numbers[1] if len(self._numbers) == 2 else None

    def poll(self):
        self._has_received(2, 0)
        return self.returncode

    def wait(self, timeout=TIMEOUT_S):
        if not self._has_received(2, timeout):
            raise subprocess.TimeoutExpired(str(self.pid), timeout)
        return self.returncode

    def send_signal(self, number):
        if self.poll() is None:
            os.kill(self.pid, number)

    def kill(self):
        self.send_signal(signal.SIGKILL)


def share_with_children():
    """Let this process and its later children use the same servers. Return the value of ENV_VAR."""
    if ENV_VAR not in os.environ:
        folder = tempfile.mkdtemp(prefix="forks-")
        atexit.register(shutil.rmtree, folder, ignore_errors=True)
        os.environ[ENV_VAR] = f"{os.getpid()}:{folder}"
    return os.environ[ENV_VAR]


def start(command):
    """Run `command` with a pipe as its stderr. Only `[env A=B ...] python -m|-c ...` is forked."""
    if not _request_for(command):
        return execute(command)
    reader, writer = os.pipe()
    try:
        process = fork(command, 1, writer)
    finally:
        os.close(writer)
    process.stderr = open(reader, "rb")  # noqa: SIM115
    return process


def run(command):
    """Like `subprocess.run` with captured text and no input. Fork `command` if `start` would."""
    command = list(map(str, command))
    if not _request_for(command):
        options = {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True}
        return subprocess.run(command, timeout=TIMEOUT_S, check=False, **options)
    with open(linux_calls.memfd_create("out")) as out, open(linux_calls.memfd_create("err")) as err:
        process = fork(command, out.fileno(), err.fileno())
        try:
            code = process.wait()
        except subprocess.TimeoutExpired:
            err.seek(0)
            raise subprocess.TimeoutExpired(command, TIMEOUT_S, stderr=err.read()) from None
        finally:
            process.kill()
            process.wait()
        out.seek(0)
        err.seek(0)
        return subprocess.CompletedProcess(command, code, out.read(), err.read())


def execute(command):
    """Like `start`, but always run `command` as a new program."""
    return subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE)


def fork(command, stdout, stderr, *, has_own_session=False):
    """Start a process that writes to these descriptors. This does not wait for the server."""
    share_with_children()
    request = _request_for(command) | {"has_own_session": has_own_session}
    kind = "tool" if request["argv"][0].startswith("mdcluster.tools.") else "daemon"
    connection = _connect(kind, request["release"])
    socket.send_fds(connection, [json.dumps(request).encode()], [stdout, stderr])
    return ForkedProcess(connection)


def _request_for(command):
    """Return the request that forks `command`, or None if it needs a new program."""
    words, env = list(map(str, command)), dict(os.environ)
    if words[0] == "env":
        del words[0]
        while "=" in words[0]:
            name, _, env[name] = words.pop(0).partition("=")
    if words[1:3] == ["-P", "-m"]:
        del words[1]
    if words[0] != sys.executable or words[1] not in ("-m", "-c"):
        return None
    path = env.get("PYTHONPATH", "")
    release = path if path and Path(path, "mdcluster/daemon").is_dir() else ""
    if release and not Path(release, "mdcluster/daemon/failover_agent.py").exists():
        return None  # The server does not know the modules of this release.
    return {
        "option": words[1],
        "argv": words[2:],
        "env": env,
        "cwd": os.getcwd(),
        "release": release,
    }


def _connect(kind, release):
    """Return a connection to the server of `kind`. `release` is the folder of other code, or ''."""
    owner, folder = share_with_children().split(":", 1)
    path = f"{folder}/{kind}-{hashlib.sha256(release.encode()).hexdigest()[:12]}"
    lock = os.open(folder, os.O_RDONLY)
    try:
        fcntl.flock(lock, fcntl.LOCK_SH if os.path.exists(path) else fcntl.LOCK_EX)
        if not os.path.exists(path):
            _start_server(path, [kind, owner], release)
    finally:
        os.close(lock)
    connection = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    connection.connect(path)
    return connection


def _start_server(path, arguments, release):
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(path)
        listener.listen(socket.SOMAXCONN)
        os.posix_spawn(
            sys.executable,
            [sys.executable, "-P", "-m", f"{__name__}_main", *arguments],
            os.environ | {"PYTHONPATH": f"{release or REPOSITORY}:{REPOSITORY}"},
            file_actions=[(os.POSIX_SPAWN_DUP2, listener.fileno(), 0)],
        )
