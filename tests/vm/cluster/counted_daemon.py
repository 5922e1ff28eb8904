"""`mdclusterd`, counting the work that could grow with the number of arrays.

    python -m tests.vm.cluster.counted_daemon

On SIGUSR2 and at its exit, it prints the counts since the last such line, as a log record.
"""

import atexit
import json
import os
import signal
import sys
from collections import Counter
from threading import Thread

from mdcluster.core.effects import WriteSuperblocks
from mdcluster.core.env import Env
from mdcluster.daemon import main
from mdcluster.members.discovery.scan_turns import ScanTurns

KINDS = ("opens", "ioctls", "threads", "commits", "scans")
_KIND_OF_AUDIT_EVENT = {
    "open": "opens",
    "os.listdir": "opens",
    "os.scandir": "opens",
    "fcntl.ioctl": "ioctls",
}
counts = Counter()
last_written = {}


def audit(event, _):
    if kind := _KIND_OF_AUDIT_EVENT.get(event):
        counts[kind] += 1


def is_checkpoint(state):
    """A sync commits its position periodically, so a slow machine makes more such commits."""
    before, last_written[state.uuid] = last_written.get(state.uuid), state
    if not (before and before.sync and state.sync and before.sync.serial == state.sync.serial):
        return False
    return state.sync.position_sectors > before.sync.position_sectors


def emit(self, *effects, plain=Env.emit):
    states = (one.entry.state for one in effects if isinstance(one, WriteSuperblocks))
    counts["commits"] += sum(not is_checkpoint(state) for state in states)
    plain(self, *effects)


def start(self, plain=Thread.start):
    counts["threads"] += 1
    plain(self)


def scanning(self, plain=ScanTurns.scanning):
    counts["scans"] += 1
    return plain(self)


def report(*_):
    line = json.dumps({"event": "counts", **{kind: counts.pop(kind, 0) for kind in KINDS}})
    os.write(sys.stderr.fileno(), f"{line}\n".encode())


if __name__ == "__main__":
    Env.emit, Thread.start, ScanTurns.scanning = emit, start, scanning
    signal.signal(signal.SIGUSR2, report)
    atexit.register(report)
    sys.addaudithook(audit)
    sys.exit(main.main())
