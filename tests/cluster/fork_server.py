"""A server that starts daemons by forking a process that has already imported their modules.

The imports take most of a short-lived daemon's CPU time. A forked daemon runs the same module as
`python -m` does, with its own arguments and environment, and becomes a child of the caller.
"""

import ctypes
import gc
import importlib
import json
import os
import runpy
import select
import socket
import subprocess
import sys
import threading
from functools import cache
from pathlib import Path

REPOSITORY = Path(__file__).parents[2]
PRELOADED = (
    "mdcluster.daemon.main",
    "mdcluster.daemon.service",
    "mdcluster.md.embedded.driver",
)
PR_SET_CHILD_SUBREAPER = 36
MESSAGE_MAX_BYTES = 1 << 17

_lock = threading.Lock()


class ForkedProcess:
    """The part of `subprocess.Popen` that the harness uses."""

    def __init__(self, pid, stderr):
        self.pid, self.stderr, self.returncode = pid, stderr, None
        self._reaping = threading.Lock()

    def poll(self):
        with self._reaping:
            if self.returncode is None:
                pid, status = os.waitpid(self.pid, os.WNOHANG)
                self.returncode = os.waitstatus_to_exitcode(status) if pid else None
        return self.returncode

    def wait(self, timeout):
        with self._reaping:
            if self.returncode is not None:
                return self.returncode
            handle = open(os.pidfd_open(self.pid), "rb")  # noqa: SIM115
        with handle, select.epoll() as ended:
            ended.register(handle, select.EPOLLIN)
            if not ended.poll(timeout):
                raise subprocess.TimeoutExpired(str(self.pid), timeout)
        return self.poll()


def start(command):
    """Run `command` with a pipe as its stderr. Only `[env A=B ...] python -m MODULE` is forked."""
    words, env = list(command), dict(os.environ)
    if words[0] == "env":
        del words[0]
        while "=" in words[0]:
            name, _, env[name] = words.pop(0).partition("=")
    other_code = env.get("PYTHONPATH") not in (os.environ.get("PYTHONPATH"), str(REPOSITORY))
    if other_code or words[:2] != [sys.executable, "-m"]:
        return execute(command)
    reader, writer = os.pipe()
    request = json.dumps({"argv": words[2:], "env": env, "cwd": os.getcwd()}).encode()
    with _lock:
        server = _server()
        # Adopt orphans only during the fork: the orphans of a killed daemon must still go to init.
        _adopt_orphans(True)
        try:
            socket.send_fds(server, [request], [writer])
            pid = int(server.recv(32))
        finally:
            _adopt_orphans(False)
            os.close(writer)
    return ForkedProcess(pid, open(reader, "rb"))


def execute(command):
    """Like `start`, but always run `command` as a new program."""
    return subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE)


def _adopt_orphans(on):
    assert ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, int(on), 0, 0, 0) == 0


@cache
def _server():
    """Start the fork server once, and return the connection. The server exits with this process."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with theirs:
        subprocess.Popen([sys.executable, "-m", __name__], stdin=theirs, cwd=REPOSITORY)
    return ours


def _serve(connection):
    """Fork a daemon for each request. Only the daemons return, with their request and stderr."""
    while True:
        try:
            request, descriptors, _, _ = socket.recv_fds(connection, MESSAGE_MAX_BYTES, 1)
        except KeyboardInterrupt:
            sys.exit()
        if not request:
            sys.exit()
        reader, writer = os.pipe()
        if not os.fork():
            if pid := os.fork():
                os.write(writer, b"%d" % pid)
                os._exit(0)
            os.close(reader)
            os.close(writer)
            return json.loads(request), descriptors[0]
        os.close(writer)
        os.wait()  # The daemon has now lost its parent, so the test process has adopted it.
        connection.send(os.read(reader, 32))
        os.close(reader)
        os.close(descriptors[0])


def main():
    for module in PRELOADED:
        importlib.import_module(module)
    gc.freeze()
    with socket.socket(fileno=os.dup(0)) as connection:
        request, stderr = _serve(connection)
    for source, target in ((os.open(os.devnull, os.O_RDONLY), 0), (stderr, 2)):
        os.dup2(source, target)
        os.close(source)
    os.chdir(request["cwd"])
    os.environ.clear()
    os.environ.update(request["env"])
    sys.argv = request["argv"]
    sys.modules.pop(sys.argv[0], None)
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
