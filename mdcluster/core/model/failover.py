"""Failovers: exclusive arrays that move between nodes with their mounts, address and units.

The cluster entry holds the failovers. Field order is part of the protocol. A field named `group`
holds a failover's key; daemons and agents exchange some of these fields by that name.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import ClassVar, Final

from mdcluster.core.model.features import added
from mdcluster.core.model.ids import ArrayId, Incarnation, Text
from mdcluster.core.model.places import GuestFacts, GuestPlace, Move, Share

FAILOVERS_MAX: Final = 32
FAILOVER_ARRAYS_MAX: Final = 8
GUESTS_MAX: Final = 64
CONFIG_BYTES_MAX: Final = 1024
"""The limit on all paths and names of one failover but its guests', so that the cluster entry fits
onto a witness."""
GUEST_ORDER_BYTES_MAX: Final = 4096
"""The limit on the names in `Services.guests`. The pool is limited only by `GUESTS_MAX`."""
CHANGES_MAX: Final = 4
"""The most running failovers that can change at once. Each of them stores two lists of services."""
DETAIL_BYTES_MAX: Final = 240
FAILURES_MAX: Final = 4
"""The most failures that a failover lists."""
_EPOCHS_PER_RESTART: Final = 1 << 40


@dataclass(frozen=True, slots=True)
class Volume:
    array: ArrayId
    mount_point: str = ""  # '' if the units use the device themselves
    mount_options: str = ""


class LayerKind(StrEnum):
    LUKS = "luks"
    LVM = "lvm"


@dataclass(frozen=True, slots=True)
class Layer:
    """A LUKS device or a volume group above the arrays. Each host keeps its own LUKS keys."""

    kind: LayerKind
    name: str

    def __str__(self) -> str:
        return f"{'LUKS device' if self.kind is LayerKind.LUKS else 'volume group'} {self.name}"


@dataclass(frozen=True, slots=True)
class FileSystem:
    name: str  # of its device in /dev/mapper
    mount_point: str
    mount_options: str = ""


@dataclass(frozen=True, slots=True)
class ArrayPart:
    """A mount of one of an array's partitions, or of a further btrfs subvolume on the array."""

    array: ArrayId
    partition: int  # 0 means the whole array
    mount_point: str
    mount_options: str = ""


@dataclass(frozen=True, slots=True)
class Bind:
    source: str  # a path on one of the failover's file systems
    mount_point: str
    mount_options: str = ""


AnyMount = Volume | FileSystem | ArrayPart | Bind


@dataclass(frozen=True, slots=True)
class Services:
    """Everything that a failover's owner starts: the layers (LUKS devices and volume groups), the
    mounts, the addresses, the units and the guests, in that order."""

    volumes: tuple[Volume, ...]  # the first array identifies the failover, and gives it its name
    address: str = ""  # with its prefix length, as in 192.0.2.10/24
    interface: str = ""  # '' means the interface that is already in the address's network
    units: tuple[str, ...] = ()
    layers: tuple[Layer, ...] = added((), since=8)  # the lowest first
    mapped: tuple[FileSystem, ...] = added((), since=8)  # the file systems on the layers
    array_parts: tuple[ArrayPart, ...] = added((), since=9)
    binds: tuple[Bind, ...] = added((), since=9)
    more_addresses: tuple[str, ...] = added((), since=9)  # those after `address`
    guests: tuple[str, ...] = added((), since=9)  # the guests that start first, in this order
    libvirt: bool = added(False, since=10)  # It runs guests, even if `guests` names none.

    @property
    def runs_guests(self) -> bool:
        return self.libvirt or bool(self.guests)

    @property
    def arrays(self) -> tuple[ArrayId, ...]:
        return tuple(volume.array for volume in self.volumes)

    @property
    def addresses(self) -> tuple[str, ...]:
        return (self.address, *self.more_addresses) if self.address else ()

    @property
    def mounts(self) -> tuple[AnyMount, ...]:
        direct = (one for one in self.volumes if one.mount_point)
        return (*direct, *self.mapped, *self.array_parts, *self.binds)

    @property
    def mount_points(self) -> tuple[str, ...]:
        return tuple(one.mount_point for one in self.mounts)


@dataclass(frozen=True, slots=True)
class FailoverConfig:
    services: Services
    nodes: tuple[str, ...] = ()  # the candidates; () means every voter
    preferred: tuple[str, ...] = ()  # best first
    reboots: bool = False  # a host reboots itself if it is fenced or cannot stop the services


class Mode(StrEnum):
    AUTOMATIC = "automatic"
    SUSPENDED = "suspended"  # the writer neither starts, stops nor moves the failover
    STOPPED = "stopped"
    FAILED = "failed"  # stopped after too many failures in a row
    REMOVED = "removed"  # the failover is dropped once it has stopped


class Stage(StrEnum):
    STARTING = "starting"
    RUNNING = "running"
    STOPPING = "stopping"
    RELEASING = "releasing"  # the services are down, and the writer deactivates the arrays


class Cause(StrEnum):
    """Why a failover last left its owner, or is leaving it."""

    CONFIGURED = "configured"  # it has not left one yet, or has long been back on it
    COMMAND = "command"
    DRAINED = "drained"
    SHUTDOWN = "shutdown"
    HOST_LOST = "host_lost"
    STORAGE_LOST = "storage_lost"
    SERVICE_FAILED = "service_failed"


@dataclass(frozen=True, slots=True)
class Ownership:
    owner: Incarnation
    join_epochs: tuple[int, ...]  # the owner's `BitmapSlot.join_epoch` in each array
    stage: Stage
    restarts: int = added(0, since=8)  # `Failover.restarts` when this run began
    revision: int = added(0, since=9)  # how often the services have changed during this run

    @property
    def epoch(self) -> int:
        """A number that tells this run of the services from all others."""
        return self.join_epochs[0] + self.restarts * _EPOCHS_PER_RESTART


@dataclass(frozen=True, slots=True)
class Failure:
    node: str
    detail: str
    # In a failed start, the guests that did not start: bit N stands for `guest_names(failover)[N]`.
    guest_bits: int = added(0, since=10)


class GuestState(StrEnum):
    RUNNING = "running"
    OFF = "off"  # It was shut down on purpose, so it stays off, also on the next owner.
    CRASHED = "crashed"  # It has crashed too often to be restarted again.
    IO_ERROR = "io_error"  # QEMU has paused it.
    UNSTARTED = "unstarted"  # The owner cannot start it.


class GuestSubstate(StrEnum):
    """What reports say in place of a guest's `GuestState`. Only that state decides what is done."""

    # These refine `RUNNING`.
    PAUSED = "paused"
    ASLEEP = "asleep"  # It has suspended itself to RAM.
    UNWATCHED = "unwatched"  # libvirt does not answer, but the guest's QEMU is there.
    ENDED = "ended"  # Its QEMU is gone, and libvirt does not answer, so nobody knows why.
    # These refine `UNSTARTED`, and are no failed start.
    RESTARTING = "restarting"  # It has crashed, and waits for its restart.
    UNRESUMED = "unresumed"  # It has left its host in a migration, but was not resumed.


@dataclass(frozen=True, slots=True)
class GuestNote:
    index: int  # of `guest_names(failover)`
    state: GuestState
    substate: GuestSubstate | None = added(None, since=10)
    crashes: int = added(0, since=10)
    detail: str = added("", since=10)


@dataclass(frozen=True, slots=True)
class Holding:
    """A node besides the owner that has a failover's arrays for its guests, or is getting them."""

    ownership: Ownership  # Its `join_epochs` are empty until the node has all arrays.
    cause: Cause = Cause.COMMAND  # why it stops


class Phase(StrEnum):
    """The steps of a `Migration`. They are only decoded."""

    PREPARING = "preparing"
    OPENING = "opening"
    SENDING = "sending"
    HALTING = "halting"
    SETTLING = "settling"
    SPLIT = "split"
    ENDING = "ending"


@dataclass(frozen=True, slots=True)
class Migration:
    """A move of all guests that an earlier release has stored. The writer ends it at once."""

    peer: Incarnation  # the holder of the arrays that is not the owner
    phase: Phase = Phase.PREPARING
    holding: Ownership | None = None  # the peer's, once it has had all arrays
    cause: Cause = Cause.COMMAND  # why the peer stops


@dataclass(frozen=True, slots=True)
class Failover:
    TAG: ClassVar[str] = "Group"
    SINCE: ClassVar[int] = 7

    config: FailoverConfig
    mode: Mode = Mode.AUTOMATIC
    ownership: Ownership | None = None
    cause: Cause = Cause.CONFIGURED
    former_owner: str = ""  # the node to which `cause` refers
    target: str = ""  # the node that a pending move names
    failures: tuple[Failure, ...] = ()
    problem: str = ""  # why the failover cannot start, serve, stop or move
    has_fault: bool = added(False, since=8)  # `problem` keeps the owner from serving clients
    step: str = added("", since=8)  # a long step of the start; never set together with `problem`
    earlier_failures: int = added(0, since=8)  # those that `failures` no longer lists
    origin: str = added("", since=8)  # the node that a move has left, until the services run
    failed_move: str = added("", since=8)  # why it went back; a drain is then not repeated
    restarts: int = added(0, since=8)  # the runs that have ended with an array still active
    readonly: tuple[int, ...] = added((), since=8)  # the read-only arrays, as indexes of `arrays`
    # The nodes on which the latest start has failed. Unlike `failures`, these do not expire.
    failed_starts: tuple[Failure, ...] = added((), since=9)
    # The services before a change, for as long as the owner may still run any of them.
    former_services: Services | None = added(None, since=9)
    failed_change: str = added("", since=9)  # why the owner has undone the latest change
    guests: tuple[GuestNote, ...] = added((), since=9)  # those that do not simply run
    # The set in the hosts' state directories that has the guests, until they are converted.
    definitions: str = added("", since=9)
    migration: Migration | None = added(None, since=9)
    turn: int = added(0, since=9)  # It rises whenever a holder's `Duty` may have changed.
    moves_cold: bool = added(False, since=9)  # The pending move shuts the guests down.
    # The guests in the guest area, as an owner has last reported them, or None if none has.
    pool: tuple[str, ...] | None = added(None, since=10)
    # Until there is a `pool`, only this node can start the guests, since only its libvirt has them.
    importer: str = added("", since=10)
    places: tuple[GuestPlace, ...] | None = added(None, since=10)  # for each guest of `pool`
    holdings: tuple[Holding, ...] = added((), since=10)
    move: Move | None = added(None, since=10)
    next_owner: str = added("", since=10)  # the node that is to become the owner, without guests

    @property
    def failure_count(self) -> int:
        return self.earlier_failures + len(self.failures)

    @property
    def key(self) -> ArrayId:
        return self.config.services.volumes[0].array

    @property
    def arrays(self) -> tuple[ArrayId, ...]:
        return self.config.services.arrays

    @property
    def held_arrays(self) -> tuple[ArrayId, ...]:
        """The failover's arrays, and those that a change has dropped but the owner may still
        use."""
        former = self.former_services.arrays if self.former_services else ()
        return tuple(dict.fromkeys((*self.arrays, *former)))


# --- between the core and the agent that runs the services on each host ------------------------


class Action(StrEnum):
    RUN = "run"
    STOP = "stop"
    ABORT = "abort"  # drop the address and kill the units at once, since their I/O is held


class Duty(StrEnum):
    """What a node on which a failover's arrays are active may do with the failover's guests.

    `ALONE` lets the node start any guest. With another duty, it starts only those of its `Share`.
    """

    ALONE = "alone"
    SHARE = "share"  # It keeps the guests that it has.
    SEND = "send"
    RECEIVE = "receive"
    YIELD = "yield"  # like `SHARE`, but it also gives up all volumes that only an owner may have


@dataclass(frozen=True, slots=True)
class Order:
    """The core's instruction about one failover to the agent, which runs the services on this host.
    It is valid until the failover's next order.

    `epoch` identifies one run of the services. After `STOP` or `ABORT`, they never run again in
    that epoch.
    """

    group: ArrayId
    epoch: int
    action: Action
    services: Services | None = None  # only for `RUN`; the agent remembers what it has started
    array_names: tuple[str, ...] = ()  # for each of `services.volumes`
    revision: int = 0  # A higher one asks the agent to change the running services.
    guests: tuple[str, ...] = ()  # those that the cluster knows; a start leaves any other one off
    off: tuple[str, ...] = ()  # the guests that a start leaves out
    turn: int = 0  # A higher one asks the agent to change its duty.
    duty: Duty = Duty.ALONE
    peer: str = ""  # the node to which this one is to send guests
    share: Share | None = None  # None if the duty is `ALONE`


class ServiceState(StrEnum):
    STARTING = "starting"
    UP = "up"
    FAILED = "failed"  # a part did not start, or systemd has given up on it; others may still run
    STOPPING = "stopping"
    STUCK = "stuck"  # a stop has failed or timed out; the agent keeps trying
    DOWN = "down"  # nothing is left, and this epoch will never start


@dataclass(frozen=True, slots=True)
class GuestStatus:
    name: str
    state: GuestState
    detail: Text = ""  # the cause of its state, or else of its latest crash
    substate: GuestSubstate | None = added(None, since=10, optional=True)
    crashes: int = added(0, since=10, optional=True)  # the recent ones after which it is restarted

    @property
    def is_live(self) -> bool:
        """Whether the reporting host has the guest's memory, even if the guest is paused."""
        return self.state in (GuestState.RUNNING, GuestState.IO_ERROR)

    @property
    def has_failed_to_start(self) -> bool:
        return self.state is GuestState.UNSTARTED and self.substate is None

    @property
    def is_unwatched(self) -> bool:
        """Whether libvirt does not answer on the guest's host."""
        return self.substate in (GuestSubstate.UNWATCHED, GuestSubstate.ENDED)


@dataclass(frozen=True, slots=True)
class ServiceStatus:
    group: ArrayId
    epoch: int
    state: ServiceState
    detail: Text = ""
    # A step of the start that is known to take long, such as fsck. It is never a failure.
    step: Text = added("", since=8, optional=True)
    # Why clients are not served, if a restart on this host would not help, as without a carrier.
    fault: Text = added("", since=8, optional=True)
    # The agent has finished with the order of this revision. With a `change_error`, it has gone
    # back to the services that it ran before.
    revision: int = added(0, since=9, optional=True)
    change_error: Text = added("", since=9, optional=True)
    guests: tuple[GuestStatus, ...] = added((), since=9, optional=True)
    definitions: str = added("", since=9, optional=True)  # unused; the format keeps it
    # The agent has taken up the duty of this turn. For `SEND`, it has also finished with it.
    turn: int = added(0, since=9, optional=True)
    duty_error: Text = added("", since=9, optional=True)  # why it cannot send or receive
    pool: tuple[str, ...] | None = added(None, since=10, optional=True)  # None if not known yet
    facts: tuple[GuestFacts, ...] | None = added(None, since=10, optional=True)  # as in `pool`

    @property
    def is_unwatched(self) -> bool:
        """Whether the host's agent, or its libvirt, does not answer. It then starts no guest."""
        has_outage = self.state is ServiceState.STARTING and bool(self.detail)
        return has_outage or any(one.is_unwatched for one in self.guests)


@dataclass(frozen=True, slots=True)
class Unfitness:
    """Why a host could not serve a failover's clients now, whether or not it is the owner."""

    group: ArrayId
    detail: Text


class Readiness(StrEnum):
    READY = "ready"
    ABSENT = "absent"  # the node takes no failover, but keeps those that it has
    LEAVING = "leaving"  # the host or its daemon is going down, so its failovers must stop
