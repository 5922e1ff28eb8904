"""The daemons' logs, and the state that explains a failure."""

import json
import re
import signal
from contextlib import suppress

from mdcluster.control.errors import ControlError
from tests.vm.lab import LabError
from tests.vm.lab.kernel_log import MD_STATE
from tests.walk.guests import inside
from tests.walk.report import Violation

EVENTS_MAX = 6
"""How many of a host's last events are shown from each group."""
EVENT_GROUPS = (
    {"apply_failed", "md_hangs", "superblock_failed"},
    {"node_evicted", "fence_started"},
    {"stalled", "node_suspect", "writer_stood_down"},  # These betray an overloaded machine.
)


class DaemonLogs:
    """A copy of each host's log, as NAME.log in the rig's folder."""

    def __init__(self, rig):
        self._rig = rig

    def _path(self, host):
        (path := self._rig.folder / f"{host}.log").touch()
        return path

    def fetch(self):
        """Bring the copies up to date, and return the new text by host."""
        return {host: self.fetch_from(host) for host in self._rig.daemons}

    def fetch_from(self, host):
        daemon = self._rig.daemons[host]
        with self._path(host).open("ab") as copy:
            copy.write(
                new := inside.unpack(daemon.guest.call(inside.read_log, daemon.log, copy.tell()))
            )
        return new.decode(errors="replace")

    def events(self, host, kinds):
        lines = self._path(host).read_text(errors="replace").splitlines()
        found = []
        for line in (one for one in lines if any(kind in one for kind in kinds)):
            with suppress(ValueError):  # The last line may be incomplete.
                found.append(json.loads(line))
        return [record for record in found if record.get("event") in kinds]


def collect(rig, logs):
    """Save each guest's state in the rig's folder, and return the parts that matter most."""
    parts = []
    for host in rig.daemons:
        parts += [f"=== {host}", f"--why:\n{_why(rig, host)}", _blocked_tasks(rig, host)]
        with suppress(LabError, Violation):
            rig.signal_daemon(host, signal.SIGUSR2)
            logs.fetch_from(host)
        for kinds in EVENT_GROUPS:
            parts += map(json.dumps, logs.events(host, kinds)[-EVENTS_MAX:])
    return "\n".join(filter(None, parts))


def _why(rig, host):
    try:
        return rig.why(host) or "nothing waits"
    except (ControlError, LabError) as error:
        return str(error)


def _blocked_tasks(rig, host):
    """Return the stacks of the tasks in state D. The rest of the kernel's state is only saved."""
    guest = rig.lab[host]
    (rig.folder / f"{host}.console").write_text(guest.tail(2000))
    try:
        state = guest.run(f"dmesg; cat /proc/mdstat; {MD_STATE}", check=False).out
    except LabError as error:
        return str(error)
    (rig.folder / f"{host}.kernel").write_text(state)
    tasks = state.split("\nwaits: ")[1:]
    return "\n".join(f"state D: {_on_one_line(task)}" for task in dict.fromkeys(tasks))


def _on_one_line(task):
    functions = re.findall(r"(\S+)\+0x", task)
    return f"{task.splitlines()[0]}: {' < '.join(functions)}"
