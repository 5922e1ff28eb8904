"""The files through which the daemon and the agent talk. They outlast both, but not a reboot.

Each file has one writer. After an upgrade the two may be different releases, so a new field needs
a default.
"""

import json
import shutil
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Any, Final, NamedTuple

from mdcluster.control.json_records import from_json, to_json
from mdcluster.core.model._failover import Action, Layer, ServiceState

UNIT_RUN_DIR: Final = Path("/run/mdcluster")
"""The run directory of an agent that systemd starts."""
MAPPER: Final = "/dev/mapper/"
FATAL_KEY: Final = "only_fatal"
"""A check with this key leaves out each `Hazard`."""
CLAIMS_KEY: Final = "claims"
"""The only key of the question whether another host answers for an address, and of its answer."""
USERS_KEY: Final = "users"
"""The only key of the question for a group's other users, and of its answer."""


@dataclass(frozen=True, slots=True)
class Hazard:
    """A finding of the check that would not keep the services from starting."""

    text: str


Problem = str | Hazard
"""A finding of the check. A plain text would keep the services from starting."""


class Volume(NamedTuple):
    # An array's name, or a layer's device in `MAPPER`. An agent that knows no layers refuses
    # the latter, instead of starting the units without their mounts.
    array: str
    mount_point: str = ""
    mount_options: str = ""

    @property
    def is_array(self) -> bool:
        return not self.array.startswith(MAPPER)


class Spec(NamedTuple):
    """A group's `Services`, with the names that they have on a host."""

    volumes: tuple[Volume, ...] = ()
    address: str = ""
    interface: str = ""
    units: tuple[str, ...] = ()
    layers: tuple[Layer, ...] = ()

    @property
    def arrays(self) -> tuple[str, ...]:
        return tuple(volume.array for volume in self.volumes if volume.is_array)

    @property
    def name(self) -> str:
        return self.volumes[0].array if self.volumes else ""


class HostSetup(NamedTuple):
    node: str = ""
    has_systemd: bool = False
    nbd_dir: str = ""  # set only with the embedded driver
    start_program: str = ""
    stop_program: str = ""
    timeout_ms: int = 0

    @property
    def is_embedded(self) -> bool:
        return bool(self.nbd_dir)

    @property
    def runs_units(self) -> bool:
        return self.has_systemd and not self.start_program


class Job(NamedTuple):
    """A group's latest order."""

    group: str
    epoch: int
    action: Action
    spec: Spec = Spec()
    lock: str = ""  # a file that the agent keeps locked until the services are down

    def escalated(self, action: Action) -> "Job":
        """Return the job with the more urgent action, so that a stop is never taken back."""
        urgency = Action.RUN, Action.STOP, Action.ABORT
        return self._replace(action=max(self.action, action, key=urgency.index))


class Plan(NamedTuple):
    """The daemon's file."""

    setup: HostSetup = HostSetup()
    candidacies: tuple[Spec, ...] = ()  # the groups that may come to this host
    jobs: tuple[Job, ...] = ()
    reboot_reason: str = ""


class Progress(NamedTuple):
    job: Job
    setup: HostSetup
    state: ServiceState = ServiceState.STARTING
    detail: str = ""
    devices: tuple[str, ...] = ()  # set before the first part starts; without them, none has
    is_started: bool = False  # the start has ended, and is not repeated
    start_error: str = ""
    step: str = ""  # as in `ServiceStatus`
    fault: str = ""
    # The start program has certainly not run in this epoch, so the stop program is not needed.
    # The default is the safe value for the file of an agent that does not know this field.
    is_program_unused: bool = False


class Unfit(NamedTuple):
    """Why this host could not serve a group's clients."""

    name: str
    detail: str


class Report(NamedTuple):
    """The agent's file."""

    runs: tuple[Progress, ...] = ()
    is_leaving: bool = False
    unfit: tuple[Unfit, ...] = ()


class Mailbox:
    def __init__(self, run_dir: Path) -> None:
        boot_id = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
        self.run_dir = run_dir
        self.directory = run_dir / f"failover-{boot_id}"
        self.socket = run_dir / "agent.sock"

    def create(self) -> None:
        self.directory.mkdir(mode=0o700, exist_ok=True)
        for old in {*self.run_dir.glob("failover-????????-*")} - {self.directory}:
            shutil.rmtree(old, ignore_errors=True)

    def plan(self) -> Plan:
        return _parse_plan(self._read("plan") or "{}")

    def report(self) -> Report:
        return from_json(Report, json.loads(self._read("report") or "{}"), "report", strict=False)

    def lease_ms(self) -> int:
        return int(self._read("lease") or 0)

    def write(self, record: Plan | Report) -> None:
        self._write("plan" if isinstance(record, Plan) else "report", record)

    def write_lease(self, until_ms: int) -> None:
        self._write("lease", until_ms)

    def revoke_lease(self) -> None:
        (self.directory / "lease").unlink(missing_ok=True)

    def _read(self, name: str) -> str:
        try:
            return (self.directory / name).read_text()
        except (FileNotFoundError, NotADirectoryError, PermissionError):
            return ""

    def _write(self, name: str, value: object) -> None:
        staged = self.directory / f"{name}.new"
        staged.write_bytes(json_line(value))
        staged.replace(self.directory / name)


def json_line(value: Any) -> bytes:
    return f"{json.dumps(to_json(value))}\n".encode()


@lru_cache(maxsize=1)
def _parse_plan(text: str) -> Plan:
    return from_json(Plan, json.loads(text), "plan", strict=False)
