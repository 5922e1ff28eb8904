"""Servers that start daemons and tools by forking a process that has imported their modules.

The imports take most of a short-lived program's CPU time. A forked program runs the same module as
`python -m` does, with its own arguments and environment, and becomes a child of the caller.
"""

import ctypes
import gc
import importlib
import json
import os
import runpy
import select
import signal
import socket
import subprocess
import sys
import threading
from functools import cache
from pathlib import Path

from mdcluster.host import linux_calls
from tests.cluster.support import delays
from tests.timings import TIMEOUT_S

REPOSITORY = Path(__file__).parents[3]
DAEMON_MODULES = (
    "encodings.idna",
    "mdcluster.daemon.main",
    "mdcluster.daemon.service",
    "mdcluster.md.embedded.driver",
)
TOOL_MODULES = (
    "mdcluster.tools.mdcadm",
    "mdcluster.tools.commands.changes",
    "mdcluster.tools.commands.reports",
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
            handle = open(linux_calls.pidfd_open(self.pid), "rb")  # noqa: SIM115
        with handle, select.epoll() as ended:
            ended.register(handle, select.EPOLLIN)
            if not ended.poll(timeout):
                raise subprocess.TimeoutExpired(str(self.pid), timeout)
        return self.poll()


def start(command):
    """Run `command` with a pipe as its stderr. Only `[env A=B ...] python -m|-c ...` is forked."""
    if not (request := _request_for(command)):
        return execute(command)
    reader, writer = os.pipe()
    try:
        return ForkedProcess(_fork(request, 1, writer), open(reader, "rb"))
    finally:
        os.close(writer)


def run(command):
    """Like `subprocess.run` with captured text and no input. Fork `command` if `start` would."""
    command = list(map(str, command))
    if not (request := _request_for(command)):
        options = {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True}
        return subprocess.run(command, timeout=TIMEOUT_S, check=False, **options)
    with open(linux_calls.memfd_create("out")) as out, open(linux_calls.memfd_create("err")) as err:
        process = ForkedProcess(_fork(request, out.fileno(), err.fileno()), None)
        try:
            code = process.wait(TIMEOUT_S)
        except subprocess.TimeoutExpired:
            err.seek(0)
            raise subprocess.TimeoutExpired(command, TIMEOUT_S, stderr=err.read()) from None
        finally:
            if process.poll() is None:
                os.kill(process.pid, signal.SIGKILL)
                process.wait(TIMEOUT_S)
        out.seek(0)
        err.seek(0)
        return subprocess.CompletedProcess(command, code, out.read(), err.read())


def _request_for(command):
    """Return the request that forks `command`, or None if it needs a new program."""
    words, env = list(command), dict(os.environ)
    if words[0] == "env":
        del words[0]
        while "=" in words[0]:
            name, _, env[name] = words.pop(0).partition("=")
    other_code = env.get("PYTHONPATH") not in (os.environ.get("PYTHONPATH"), str(REPOSITORY))
    if other_code or words[0] != sys.executable or words[1] not in ("-m", "-c"):
        return None
    return {"option": words[1], "argv": words[2:], "env": env, "cwd": os.getcwd()}


def _fork(request, stdout, stderr):
    """Return the PID of a new child that writes to these descriptors."""
    with _lock:
        server = _server("tool" if request["argv"][0].startswith("mdcluster.tools.") else "daemon")
        # Adopt orphans only during the fork: the orphans of a killed daemon must still go to init.
        _adopt_orphans(True)
        try:
            socket.send_fds(server, [json.dumps(request).encode()], [stdout, stderr])
            return int(server.recv(32))
        finally:
            _adopt_orphans(False)


def execute(command):
    """Like `start`, but always run `command` as a new program."""
    return subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE)


def _adopt_orphans(on):
    assert ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, int(on), 0, 0, 0) == 0


@cache
def _server(kind):
    """Start a fork server once, and return the connection. The server exits with this process."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with theirs:
        subprocess.Popen([sys.executable, "-m", __name__, kind], stdin=theirs, cwd=REPOSITORY)
    return ours


def _serve(connection):
    """Fork a child for each request. Only the children return, with their request and outputs."""
    while True:
        try:
            request, descriptors, _, _ = socket.recv_fds(connection, MESSAGE_MAX_BYTES, 2)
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
            return json.loads(request), descriptors
        os.close(writer)
        os.wait()  # The daemon has now lost its parent, so the test process has adopted it.
        connection.send(os.read(reader, 32))
        os.close(reader)
        for descriptor in descriptors:
            os.close(descriptor)


def _preload(kind):
    for module in DAEMON_MODULES if kind == "daemon" else TOOL_MODULES:
        importlib.import_module(module)
    if kind == "daemon":
        # Each daemon would otherwise compile the codecs of the levels that it passes through.
        features = importlib.import_module("mdcluster.core.model.features")
        for level in (features.FIRST_FEATURE_LEVEL, features.MAX_FEATURE_LEVEL):
            for module in ("mdcluster.runtime.loop", "mdcluster.runtime.journal.store"):
                importlib.import_module(module)._codec(level)


def main():
    kind = sys.argv[1]
    _preload(kind)
    gc.freeze()
    with socket.socket(fileno=os.dup(0)) as connection:
        request, outputs = _serve(connection)
    for target, source in enumerate((os.open(os.devnull, os.O_RDONLY), *outputs)):
        os.dup2(source, target)
        os.close(source)
    os.chdir(request["cwd"])
    os.environ.clear()
    os.environ.update(request["env"])
    sys.argv = request["argv"]
    if kind == "daemon" and "--name" in sys.argv:
        delays.install(sys.argv[sys.argv.index("--name") + 1])
    if request["option"] == "-c":
        exec(sys.argv[0], {"__name__": "__main__"})
    else:
        sys.modules.pop(sys.argv[0], None)
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
