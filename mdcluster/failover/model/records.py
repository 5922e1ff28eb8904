"""The files through which the daemon and the agent talk. They last until the host reboots.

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
from mdcluster.core.model.failover import (
    Action,
    Duty,
    GuestState,
    GuestSubstate,
    Layer,
    ServiceState,
)
from mdcluster.core.model.places import Share
from mdcluster.failover.model import layout
from mdcluster.failover.model.guests import GuestObstacle
from mdcluster.failover.model.restarts import is_within
from mdcluster.host.boot import read_boot_id
from mdcluster.host.files import Sync, replace_file

UNIT_RUN_DIR: Final = Path("/run/mdcluster")
"""The run directory of an agent that systemd starts."""
MAPPER: Final = layout.MAPPER
_RESIDENT_KEY: Final = '"is_resident":'
_STORED_KEY: Final = '"is_home":'
"""The released name of `GuestProgress.is_resident`. JSON escapes quotes, so only a key matches."""


@dataclass(frozen=True, slots=True)
class Blocker:
    """A problem that a check finds, and that would make the start of the services fail."""

    text: str


@dataclass(frozen=True, slots=True)
class Hazard:
    """A problem that a check finds, but that would not keep the services from starting."""

    text: str


Problem = Blocker | Hazard


class VolumeSpec(NamedTuple):
    # An array's name, ARRAY/N for its partition N (or for the whole array again if N is 0),
    # a layer's device in `MAPPER`, or the source of a bind mount.
    array: str
    mount_point: str = ""
    mount_options: str = ""

    @property
    def is_array(self) -> bool:
        return "/" not in self.array

    @property
    def is_mapped(self) -> bool:
        return self.array.startswith(MAPPER)

    @property
    def is_bind(self) -> bool:
        return self.array.startswith("/") and not self.is_mapped


class Spec(NamedTuple):
    """A failover's `Services` as the agent needs them: arrays are given by name instead of by ID,
    and unit names have their suffix."""

    volumes: tuple[VolumeSpec, ...] = ()
    address: str = ""
    interface: str = ""
    units: tuple[str, ...] = ()
    layers: tuple[Layer, ...] = ()
    more_addresses: tuple[str, ...] = ()
    guests: tuple[str, ...] = ()  # those that start first
    libvirt: bool = False

    @property
    def runs_guests(self) -> bool:
        return self.libvirt or bool(self.guests)

    @property
    def arrays(self) -> tuple[str, ...]:
        return tuple(volume.array for volume in self.volumes if volume.is_array)

    @property
    def name(self) -> str:
        return self.volumes[0].array if self.volumes else ""

    @property
    def addresses(self) -> tuple[str, ...]:
        return (self.address, *self.more_addresses) if self.address else ()

    @property
    def mounts(self) -> tuple[VolumeSpec, ...]:
        return tuple(volume for volume in self.volumes if volume.mount_point)

    @property
    def managed(self) -> tuple[str, ...]:
        """The arrays on which the agent may set up mounts or layers (LUKS and LVM).

        If the failover has any layer, these are all of its arrays. Otherwise they are the arrays
        that are mounted, as a whole or by a partition.
        """
        mounted = {one.array.partition("/")[0] for one in self.mounts}
        return tuple(array for array in self.arrays if self.layers or array in mounted)

    def file_system_of(self, path: str) -> VolumeSpec | None:
        """Return the failover's innermost mount that contains `path`. Bind mounts do not count."""
        above = (x for x in self.mounts if not x.is_bind and is_within(path, x.mount_point))
        return max(above, key=lambda one: len(one.mount_point), default=None)

    def holder(self, source: str) -> str:
        """Return the array, partition or /dev/mapper device that stores the data of `source`.

        Both are written as in `VolumeSpec.array`. For the source path of a bind mount, the result
        is the device of the file system around the path. Any other source is returned unchanged.
        """
        found = self.file_system_of(source) if VolumeSpec(source).is_bind else None
        return found.array if found else source


class HostSetup(NamedTuple):
    node: str = ""
    has_systemd: bool = False
    nbd_dir: str = ""  # set only with the embedded driver
    start_program: str = ""
    stop_program: str = ""
    timeout_ms: int = 0
    state_dir: str = ""
    virsh_program: str = ""
    libvirt_root: str = "/"

    @property
    def is_embedded(self) -> bool:
        return bool(self.nbd_dir)

    @property
    def runs_units(self) -> bool:
        return self.has_systemd and not self.start_program


class Assignment(NamedTuple):
    """This host's part of a failover's guests, and its role in a move, as the core has ordered it.

    `duty` says whether the host keeps, sends or receives guests, and `peer` is the node to which it
    sends them. A higher `turn` replaces the earlier assignment.

    The duty `ALONE` has no `share`, and places all guests here. An agent that has lost its order
    has neither, and treats all guests as moving.
    """

    turn: int = 0
    duty: Duty = Duty.ALONE
    peer: str = ""
    share: Share | None = None
    # For `SEND`, the guests that the peer cannot take, or None until the daemon has asked it.
    refusals: tuple[GuestObstacle, ...] | None = ()

    @property
    def is_owner(self) -> bool:
        return self.share.is_owner if self.share else self.duty is Duty.ALONE

    @property
    def may_change(self) -> bool:
        """Whether this host may change the volume groups, and add guests to the pool."""
        return self.share.may_change if self.share else self.duty is Duty.ALONE

    @property
    def is_cold(self) -> bool:
        return self.share is not None and self.share.is_cold

    def is_moving(self, uuid: str) -> bool:
        return uuid in self.share.moving if self.share else self.duty is not Duty.ALONE

    def is_foreign(self, uuid: str) -> bool:
        return not (self.is_placed(uuid) or self.is_moving(uuid))

    def is_placed(self, uuid: str) -> bool:
        """Whether this host, and no other, may start the guest.

        An owner that yields may have a successor already, whose new guests are in no list yet.
        """
        if (share := self.share) is None:
            return self.is_owner
        is_unlisted = uuid not in share.moving and uuid not in share.foreign
        return uuid in share.placed or (
            share.is_owner and is_unlisted and self.duty is not Duty.YIELD
        )


class Job(NamedTuple):
    """The daemon's latest order to the agent for one failover: whether to run, stop or abort it,
    and which services it has."""

    group: str
    epoch: int
    action: Action
    spec: Spec = Spec()
    lock: str = ""  # a file that the agent keeps locked until the services are down
    revision: int = 0  # In `Progress`, it is the latest one with which the agent has finished.
    assignment: Assignment = Assignment()  # Only that in the `Plan` is current.

    def escalated(self, action: Action) -> Job:
        """Return a copy of the job with the more urgent of its own action and `action`.

        `ABORT` is more urgent than `STOP`, and `STOP` than `RUN`. So a stop is never taken back.
        """
        urgency = Action.RUN, Action.STOP, Action.ABORT
        return self._replace(action=max(self.action, action, key=urgency.index))


class Join(NamedTuple):
    """A failover whose arrays this host is getting beside other hosts, until it has a `Job`."""

    group: str
    spec: Spec
    assignment: Assignment


class StoredBundle(NamedTuple):
    uuid: str
    digest: str  # the name of its file in the mailbox; '' if the newest bundle cannot be read


class PoolOrder(NamedTuple):
    """The addition to a `Job` with guests: the bundles that are in the failover's guest area.

    The daemon has read the area after it got the job's assignment of this `turn`. So the bundles
    include the last ones of every earlier holder.
    """

    group: str
    epoch: int
    turn: int = 0
    bundles: tuple[StoredBundle, ...] = ()
    known: tuple[str, ...] = ()  # the guests in the cluster's state; any other one stays off
    off: tuple[str, ...] = ()
    is_import: bool = False  # The failover is new, and takes its guests from this host.
    error: str = ""  # why the guests cannot be taken from the area
    deleted: tuple[str, ...] = ()  # those of `Progress.deleted` that are gone for good


class ListedGuest(NamedTuple):
    name: str
    uuid: str = ""  # empty while it is unknown
    advice: str = ""  # the hook's refusal, if the guest is on another host or is moving


class Plan(NamedTuple):
    """The file in which the daemon tells the agent what to run, and with which settings."""

    setup: HostSetup = HostSetup()
    candidacies: tuple[Spec, ...] = ()  # the failovers that may come to this host
    jobs: tuple[Job, ...] = ()
    reboot_reason: str = ""
    pools: tuple[PoolOrder, ...] = ()
    guests: tuple[ListedGuest, ...] = ()  # those of the failovers that may come to this host
    array_names: tuple[str, ...] = ()  # all of the cluster's, while a failover here has guests
    joins: tuple[Join, ...] = ()
    may_seal: bool = False  # Every node can open sealed bundles.


class Change(NamedTuple):
    """A change of the running services that has begun."""

    revision: int
    former: Spec
    target: Spec
    adopted: tuple[str, ...] = ()  # the mount points that already were as `target` wants them
    error: str = ""  # Once this is set, the change is being undone.


class Trigger(NamedTuple):
    unit: str  # a timer, socket or path unit
    service: str  # It is a template, such as a@.service, if each connection gets an instance.


class Transient(NamedTuple):
    """The mounts and snapshots on a running failover's arrays that the next owner need not set
    up."""

    mount_points: tuple[str, ...] = ()  # The services mount these by themselves.
    devices: tuple[str, ...] = ()  # LVM's snapshots, by their names in `MAPPER`


class GuestProgress(NamedTuple):
    name: str
    state: GuestState = GuestState.UNSTARTED
    detail: str = ""  # An unstarted guest without it is only waiting for its turn.
    crashes: int = 0
    crash_cause: str = ""  # of the latest one
    substate: GuestSubstate | None = None  # as `stalls.py` has noted it for a running guest
    substate_cause: str = ""
    tried_ms: int = 0  # when libvirt was last asked to start it
    is_starting: bool = False  # libvirt may still be working on that request
    is_stopping: bool = False  # The agent has begun to stop it, so its end is no choice of a user.
    # This host has its newest files: in this epoch, they were restored here or it has run here.
    is_resident: bool = False
    is_shadowed: bool = False  # Another guest of this name runs here, and must be left alone.
    uuid: str = ""
    digest: str = ""  # of the bundle that the guest area is to have while the guest is resident
    is_away: bool = False  # It is not placed here, so its state must be learnt anew once it is.
    is_anchored: bool = False
    off_by_ms: int = 0  # A move has asked it to shut down, and kills it at this time.


class PoolMember(NamedTuple):
    name: str
    uuid: str  # empty for a guest that an import has not found
    memory_mib: int = 0


class DutyProgress(NamedTuple):
    turn: int = 0  # the latest one that the agent has confirmed
    error: str = ""
    step: str = ""
    guest: str = ""  # It is set before the migration of this guest to `peer` begins.
    more_guests: tuple[str, ...] = ()  # those that migrate beside `guest`
    peer: str = ""
    held_back: tuple[GuestObstacle, ...] = ()  # The present `SEND` does not try these again.
    unresumed: tuple[str, ...] = ()  # the moving guests that have left, but were not resumed
    is_admitting: bool = False  # There may be copies here that were never resumed.
    admitted: tuple[str, ...] = ()  # the guests of those copies; without any, all guests
    refused: tuple[GuestObstacle, ...] = ()  # the moving guests that this host cannot admit
    is_adding: bool = False  # The hook may have let a new guest start since the last confirmation.

    @property
    def in_transit(self) -> tuple[str, ...]:
        return (self.guest, *self.more_guests) if self.guest else ()

    def has_admitted(self, guest: str) -> bool:
        return self.is_admitting and (guest in self.admitted or not self.admitted)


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
    is_program_unused: bool = False
    triggers: tuple[Trigger, ...] = ()  # set before those units start
    own_mounts: tuple[str, ...] = ()  # the mount points that appeared while the services started
    change: Change | None = None
    change_error: str = ""  # as in `ServiceStatus`
    guests: tuple[GuestProgress, ...] = ()
    duty: DutyProgress = DutyProgress()
    pool: tuple[str, ...] | None = None  # all guests, in starting order; None until they are known
    members: tuple[PoolMember, ...] = ()  # for each guest of `pool`
    deleted: tuple[str, ...] = ()  # the UUIDs that the guest area is to lose
    pool_problems: tuple[str, ...] = ()  # why a guest's newest bundle cannot be made
    editions: tuple[str, ...] | None = None  # of the definitions that add no guest to the pool

    @property
    def uuids(self) -> dict[str, str]:
        """The UUID of each of `guest_names`, or '' while it is unknown."""
        known = {x.name: x.uuid for x in self.members} | {x.name: x.uuid for x in self.guests}
        return {name: known.get(name, "") for name in self.guest_names}

    @property
    def guest_names(self) -> tuple[str, ...]:
        """The names of the guests that this run may start, move and stop."""
        shadowed = {one.name for one in self.guests if one.is_shadowed}
        names = self.job.spec.guests if self.pool is None else self.pool
        return tuple(name for name in names if name not in shadowed)


class Unfit(NamedTuple):
    """A failover's name, and why clients could not reach that failover's addresses on this host."""

    name: str
    detail: str


class Report(NamedTuple):
    """The file in which the agent saves each failover's state, for the daemon and the next
    agent."""

    runs: tuple[Progress, ...] = ()
    is_leaving: bool = False
    unfit: tuple[Unfit, ...] = ()


class Mailbox:
    def __init__(self, run_dir: Path) -> None:
        self.run_dir = run_dir
        self.directory = run_dir / f"failover-{read_boot_id()}"
        self.socket = run_dir / "agent.sock"

    def create(self) -> None:
        self.directory.mkdir(mode=0o700, exist_ok=True)
        for old in {*self.run_dir.glob("failover-????????-*")} - {self.directory}:
            shutil.rmtree(old, ignore_errors=True)

    def plan(self) -> Plan:
        return _parse_plan(self._read("plan") or "{}")

    def report(self) -> Report:
        text = (self._read("report") or "{}").replace(_STORED_KEY, _RESIDENT_KEY)
        return from_json(Report, json.loads(text), "report", strict=False)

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
        except FileNotFoundError, NotADirectoryError, PermissionError:
            return ""

    def _write(self, name: str, value: object) -> None:
        line = json_line(value).replace(_RESIDENT_KEY.encode(), _STORED_KEY.encode())
        replace_file(self.directory / name, line, Sync.NOTHING)


def json_line(value: Any) -> bytes:
    return f"{json.dumps(to_json(value))}\n".encode()


@lru_cache(maxsize=1)
def _parse_plan(text: str) -> Plan:
    return from_json(Plan, json.loads(text), "plan", strict=False)
