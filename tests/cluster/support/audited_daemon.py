"""mdclusterd, recording what it touches: `python -m tests.cluster.support.audited_daemon`.

The directory $MDCLUSTER_FAULTS gets these files:

* `accesses` has a JSON line [mode, path] for each change to a file, and for each program that runs.
* `facts` has the node's latest facts for the forecast.

While the file `deaf` exists there, the daemon ignores all frames of the node that it names.
"""

import json
import os
import sys
from contextlib import suppress
from pathlib import Path

from mdcluster.control.json_records import to_json
from mdcluster.daemon import main
from mdcluster.daemon.trials.finder import FactFinder
from mdcluster.fence import provider
from mdcluster.handlers.failover.launcher import Launcher
from mdcluster.mesh.mesh import Mesh
from tests.cluster.support.faulty_daemon_env import FAULTS_ENV_VAR

FOLDER = Path(os.environ[FAULTS_ENV_VAR])
LOG = os.open(FOLDER / "accesses", os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
PATH_EVENTS = {
    "os.rename": ("rename", 0),
    "os.remove": ("remove", 0),
    "os.rmdir": ("remove", 0),
    "os.mkdir": ("create", 0),
    "os.link": ("create", 1),
    "os.symlink": ("create", 1),
    "os.truncate": ("write", 0),
    "socket.bind": ("bind", 1),
    "os.exec": ("run", 0),
    "os.system": ("run", 0),
}
"""The mode of each audit event, and the index of the argument that has its path."""


def record(mode, target):
    if isinstance(target, tuple):  # This is a network address.
        return
    if isinstance(target, int):
        target = os.readlink(f"/proc/self/fd/{target}")
        if not target.startswith("/"):  # This is a pipe or a socket.
            return
    if not (path := os.fsdecode(target)).startswith((str(FOLDER), os.devnull)):
        os.write(LOG, f"{json.dumps([mode, path])}\n".encode())


def audit(event, arguments):
    if event == "open":
        path, _, flags = arguments
        if flags & (os.O_WRONLY | os.O_RDWR) and not isinstance(path, int):
            record("create" if flags & os.O_CREAT else "open", path)
    elif event in ("subprocess.Popen", "os.posix_spawn"):
        # chrt only lowers the priority of the program that follows it.
        program, words = arguments[:2]
        record("run", words[-1] if Path(program).name == "chrt" else program)
    elif event in PATH_EVENTS:
        mode, index = PATH_EVENTS[event]
        record(mode, arguments[index])


def recording_writes(write):
    """Python audits no write to a file that is open already, as the journal is."""

    def recorded(fd, *arguments):
        record("write", fd)
        return write(fd, *arguments)

    return recorded


def facts(self, plain=FactFinder.facts):
    if found := plain(self):
        (new := FOLDER / "facts.new").write_text(json.dumps(to_json(found)))
        new.rename(FOLDER / "facts")
    return found


def received(self, session, frame, plain=Mesh.received):
    with suppress(FileNotFoundError):
        if (FOLDER / "deaf").read_text() == session.link.peer.spec.name:
            return
    plain(self, session, frame)


if __name__ == "__main__":
    sys.dont_write_bytecode = True
    FactFinder.facts, Mesh.received = facts, received
    Launcher._launch = Launcher.launch_as_shipped  # The audit must see how an agent starts.
    os.pwrite, os.pwritev = recording_writes(os.pwrite), recording_writes(os.pwritev)
    provider.RESTART_GRACE_MS = 0  # No killed daemon comes back, so a fence need not wait for it.
    sys.addaudithook(audit)
    sys.exit(main.main())
