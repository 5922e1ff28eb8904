"""A server of `fork_server.py`. Its arguments are its kind and the PID of the run's first process.

For each connection to the socket on its stdin, it forks a *keeper*, which forks the program. The
keeper sends the program's PID and exit code, and reaps it once the client hangs up.
"""

import atexit
import gc
import json
import os
import runpy
import select
import shutil
import signal
import socket
import sys
from contextlib import suppress
from importlib import import_module

from mdcluster.host import linux_calls
from tests.cluster.support import delays, fork_server

MESSAGE_MAX_BYTES = 1 << 17
AGENT_MODULE = "mdcluster.daemon.failover_agent"
DAEMON_MODULES = (
    "encodings.idna",
    "resource",
    "tomllib._re",
    "mdcluster.daemon.main",
    "mdcluster.daemon.service",
    "mdcluster.md.embedded.driver",
    AGENT_MODULE,
)
TOOL_MODULES = (
    "mdcluster.tools.mdcadm",
    "mdcluster.tools.commands.changes",
    "mdcluster.tools.commands.reports",
)


def preload_daemon():
    for module in DAEMON_MODULES:
        import_module(module)
    # Each daemon would otherwise compile the codecs of the levels that it passes through.
    features = import_module("mdcluster.core.model.features")
    for level in (
        features.FIRST_FEATURE_LEVEL,
        features.FLOOR_FEATURE_LEVEL,
        features.MAX_FEATURE_LEVEL,
    ):
        for module in ("mdcluster.runtime.loop", "mdcluster.runtime.journal.store"):
            import_module(module)._codec(level)


def preload_tool():
    for module in TOOL_MODULES:
        import_module(module)
    for action in import_module("mdcluster.tools.cli.actions").ACTIONS.values():
        action.load_function()


def complete_records():
    """Generate the classes of `named_tuples.py` now, or each program would do it again."""
    for record in tuple.__subclasses__():
        getattr(record, "_fields", None)


def fork_agent(launcher):
    """Replace `Launcher._launch`, since a new interpreter costs more than most tests."""
    command = [sys.executable, "-m", AGENT_MODULE, launcher.mailbox.run_dir]
    with launcher._log.open("ab") as log:
        output = log.fileno()
        launcher._child = fork_server.fork(command, output, output, has_own_session=True)


def serve(listener, owner):
    """Return a connection in each keeper. The server exits when the process `owner` has ended."""
    with listener, open(linux_calls.pidfd_open(owner), "rb") as ended:
        while ended not in select.select([listener, ended], [], [])[0]:
            connection, _ = listener.accept()
            if not os.fork():
                return connection
            connection.close()
        shutil.rmtree(os.path.dirname(listener.getsockname()), ignore_errors=True)
    os._exit(0)


def keep(connection):
    """Return the request and the outputs in the program. The keeper does not return."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    request, outputs, _, _ = socket.recv_fds(connection, MESSAGE_MAX_BYTES, 2)
    if not request:
        os._exit(0)
    if not (pid := os.fork()):
        connection.close()
        return json.loads(request), outputs
    for output in outputs:
        os.close(output)
    with suppress(ConnectionError):
        connection.send(b"%d" % pid)
        end = os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
        connection.send(b"%d" % (end.si_status * (1 if end.si_code == os.CLD_EXITED else -1)))
        connection.recv(1)
    os.waitpid(pid, 0)
    os._exit(0)


def become(request, outputs):
    signal.signal(signal.SIGINT, signal.default_int_handler)
    if request["has_own_session"]:
        os.setsid()
    for target, source in enumerate(outputs, 1):
        os.dup2(source, target)
        os.close(source)
    os.chdir(request["cwd"])
    os.environ.clear()
    os.environ.update(request["env"])
    sys.argv = request["argv"]


def run(option):
    if option == "-c":
        exec(sys.argv[0], {"__name__": "__main__"})
    else:
        sys.modules.pop(sys.argv[0], None)
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)


def exit_at_once(codes):
    """Skip the freeing of all objects, which takes longer than most commands."""
    if codes and isinstance(codes[0], int):
        with suppress(OSError, ValueError):  # Python's own flush reports this.
            sys.stdout.flush()
            sys.stderr.flush()
            os._exit(codes[0])


def main():
    kind, owner = sys.argv[1:]
    atexit.register(exit_at_once, codes := [])  # It must run after those of the preloaded modules.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    listener = socket.socket(fileno=os.dup(0))
    with open(os.devnull) as nothing:
        os.dup2(nothing.fileno(), 0)
    gc.disable()
    if kind == "daemon":
        preload_daemon()
        launcher = import_module("mdcluster.handlers.failover.launcher").Launcher
        launcher.launch_as_shipped, launcher._launch = launcher._launch, fork_agent
    else:
        preload_tool()
    complete_records()
    gc.freeze()
    gc.enable()
    request, outputs = keep(serve(listener, int(owner)))
    become(request, outputs)
    if kind == "daemon" and "--name" in sys.argv:
        delays.install(sys.argv[sys.argv.index("--name") + 1])
    try:
        run(request["option"])
    except SystemExit as end:
        codes.append(end.code)
        raise


if __name__ == "__main__":
    main()
