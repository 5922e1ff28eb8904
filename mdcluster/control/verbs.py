"""The verbs (request types) of the control socket, and their arguments.

`ARGS` maps each verb to its argument class. The classes are named tuples because a dataclass takes
seven times as long to define, and the client starts anew for each command.

Sizes are in 512-byte sectors. An array is given by name, UUID or `/dev/md/NAME`, and a node by name
or UUID. A device is given by path, by UUID, or by one of mdadm's keywords: `failed`, `faulty`,
`detached`, `missing`, `set-A` or `set-B`.

`accept_risk` names the arrays or addresses for which a refusal `needs_acceptance` is overridden.
"""

from enum import StrEnum
from typing import Final

from mdcluster.control.errors import ProtocolError
from mdcluster.control.json_records import from_json, to_json
from mdcluster.control.named_tuples import NamedTuple
from mdcluster.control.protocol import Request

MISSING = "missing"
"""mdadm's placeholder in the device list of `--create`, which leaves a role vacant."""


class Verb(StrEnum):
    STATUS = "status"
    ARRAYS = "arrays"
    DETAIL = "detail"
    MDSTAT = "mdstat"
    WHY = "why"  # lists the reasons why something is stuck
    WAIT = "wait"
    EVENTS = "events"
    HISTORY = "history"
    CREATE = "create"
    ADOPT = "adopt"
    RELEASE = "release"
    RENAME = "rename"
    ASSEMBLE = "assemble"
    STOP = "stop"
    ACTIVATE = "activate"
    DEACTIVATE = "deactivate"
    EXCLUSIVE = "exclusive"
    SHARED = "shared"
    FORGET = "forget"
    READONLY = "readonly"
    READWRITE = "readwrite"
    PAUSE = "pause"
    RESUME = "resume"
    ACTION = "action"  # mdadm's --action: start or cancel a check or repair
    GROW = "grow"
    MANAGE = "manage"
    FAIL = "fail"
    REMOVE = "remove"
    ADD = "add"
    READD = "readd"
    ATTACH = "attach"  # re-adds a device if possible, and otherwise adds it
    REPLACE = "replace"
    SPLIT = "split"
    REJOIN = "rejoin"
    RESOLVE_FORK = "resolve_fork"
    ERASE = "erase"
    TRANSFER = "transfer"  # moves the writer role to another node
    FENCE_ACK = "fence_ack"
    ADMIT = "admit"
    CONTINUE_WITHOUT = "continue_without"
    RELOAD = "reload"
    SHUTDOWN = "shutdown"
    EVACUATE = "evacuate"  # migrates the guests of a host that is shutting down
    MEMBER_IO = "member_io"
    CHECKUP = "checkup"
    DIAGNOSTICS = "diagnostics"
    FENCE_DRILL = "fence_drill"
    SYNC_SPEED = "sync_speed"
    SYNC_BUDGET = "sync_budget"
    STORAGE_TEST = "storage_test"
    MONITORS = "monitors"
    FAILOVER = "failover"
    FAILOVER_MOVE = "failover_move"
    FAILOVER_SUSPEND = "failover_suspend"
    FAILOVER_RESUME = "failover_resume"
    FAILOVER_STOP = "failover_stop"
    FAILOVER_REMOVE = "failover_remove"
    GUEST_STOP = "guest_stop"
    GUEST_START = "guest_start"
    DRAIN = "drain"
    UNDRAIN = "undrain"
    WHAT_IF = "what_if"
    CLEAR_FAILURES = "clear_failures"


class NoArgs(NamedTuple):
    """Arguments of a verb that takes none."""


class ArrayArgs(NamedTuple):
    """Arguments of `detail` and `wait`."""

    array: str
    newest: bool = False  # True gets `detail` from the writer, and fails if there is none.


class EventsArgs(NamedTuple):
    """Subscribes to the listed kinds of events, or to all kinds if `kinds` is empty."""

    kinds: tuple[str, ...] = ()


class HistoryArgs(NamedTuple):
    """Requests the recorded events numbered above `after`. 0 starts at the oldest event."""

    after: int = 0


class CheckupArgs(NamedTuple):
    """Asks the daemon on `node` to check its configuration, its members and its fence agent."""

    node: str
    fencing_only: bool = False  # True lets it skip the checks that do not concern fencing.


class DiagnosticsArgs(NamedTuple):
    node: str
    file: str


class StorageTestArgs(NamedTuple):
    node: str
    step: str  # JSON in a format that is private to `mdcadm --test-storage`


class MonitorsArgs(NamedTuple):
    report: str = ""  # JSON in a format that is private to `mdcadm --monitor`
    collect: bool = False  # True returns the reports of all nodes.


class WhatIfArgs(NamedTuple):
    """Asks what single losses would do to the arrays that are in use."""

    name: str = ""  # only the losses of this node or site
    array: str = ""  # only this array


class CreateArgs(NamedTuple):
    """Creates an array. The first `raid_disks` of `devices` take the roles 0, 1, ... and the rest
    become spares. The daemon chooses a value for each field that is None."""

    proposal: str  # a unique ID for this request
    name: str
    level: int
    raid_disks: int
    devices: tuple[str, ...]
    spare_disks: int = 0
    layout: int | None = None
    chunk_sectors: int | None = None
    size_sectors: int | None = None
    bitmap: str = "internal"
    bitmap_chunk_sectors: int | None = None
    uuid: str | None = None
    assume_clean: bool = False
    force: bool = False
    run: bool = False  # mdadm's --run: accept devices that hold other data
    data_offset_sectors: int | None = None
    set_name: str = ""  # the name for the superblocks, if not `name`
    exclusive: bool = False  # True runs the array on one node at a time, at first on this node.
    write_mostly: tuple[str, ...] = ()  # the subset of `devices` to mark write-mostly
    protected_cache: tuple[str, ...] = ()  # the devices whose write cache survives a power cut


class AdoptArgs(NamedTuple):
    """Converts a plain md array to a cluster array. `devices` must list all its active members."""

    proposal: str  # a unique ID for this request
    devices: tuple[str, ...]
    name: str | None = None  # overrides the name in the superblocks
    force: bool = False  # True accepts members of a defunct cluster.
    clone: bool = False  # True makes a new array `name` of storage snapshots of cluster members.
    protected_cache: tuple[str, ...] = ()  # the devices whose write cache survives a power cut
    exclusive: bool | None = None  # None keeps the mode; a plain array counts as exclusive.


class ReleaseArgs(NamedTuple):
    """Converts a cluster array back to a plain md array. `force` accepts a degraded array."""

    proposal: str  # a unique ID for this request
    array: str
    force: bool = False
    accept_risk: tuple[str, ...] = ()  # the array, if plain md may return wrong data


class RenameArgs(NamedTuple):
    """Gives a stopped array another name."""

    proposal: str  # a unique ID for this request
    array: str
    name: str
    set_name: str = ""  # the name for the superblocks, if not `name`


class Scope(StrEnum):
    """Where an array is started or stopped. If none is given, `[policy] stop` decides."""

    CLUSTER = "cluster"
    NODE = "node"


class AssembleArgs(NamedTuple):
    """Starts an array from the listed `devices`, or from all members found if the list is empty."""

    proposal: str  # a unique ID for this request
    array: str
    devices: tuple[str, ...] = ()
    uuid: str | None = None  # the UUID that the array must have
    force: bool = False  # True accepts out-of-date members.
    run: bool = False  # mdadm's --run: start the array even if it is degraded
    readonly: bool = False  # True makes the array read-only on all nodes.
    scope: Scope | None = None
    run_after_wait: bool = False  # Start degraded after waiting `degraded_wait_ms` for members.


class StopArgs(NamedTuple):
    """Arguments of `stop`, and of `forget`, which drops an array whose members are all lost."""

    proposal: str  # a unique ID for this request
    array: str
    scope: Scope | None = None
    force: bool = False  # True drops a snapshot even if a disconnected node has it assembled.


class ActivateArgs(NamedTuple):
    """Starts an exclusive array, which runs on one node at a time."""

    proposal: str  # a unique ID for this request
    array: str
    migrate: bool = False  # True lets the array also keep running on its present node.
    run: bool = False  # mdadm's --run: start the array even if it is degraded
    run_after_wait: bool = False  # Start degraded after waiting `degraded_wait_ms` for members.


class ExclusiveArgs(NamedTuple):
    proposal: str  # a unique ID for this request
    array: str


class ArrayModeArgs(NamedTuple):
    proposal: str  # a unique ID for this request
    array: str


class SyncActionName(StrEnum):
    CHECK = "check"
    REPAIR = "repair"
    IDLE = "idle"


class ActionArgs(NamedTuple):
    """Starts a check or repair of an array, or cancels one if `action` is `idle`."""

    proposal: str  # a unique ID for this request
    array: str
    action: SyncActionName
    trust: str = ""  # the member whose data a repair keeps, instead of the majority's
    listed_only: bool = False  # True repairs only the mismatches that `detail` lists.
    until_s: int = 0  # the Unix time at which a check is postponed; 0 for never
    resume: bool = False  # True continues the unfinished check.


class GrowArgs(NamedTuple):
    """Changes one of `raid_disks`, the size used on each member, or the bitmap."""

    proposal: str  # a unique ID for this request
    array: str
    raid_disks: int | None = None
    size_sectors: int | None = None
    size_max: bool = False  # mdadm's --size=max: use the smallest member's size
    devices: tuple[str, ...] = ()  # the devices to add before `raid_disks` changes
    force: bool = False
    bitmap: str | None = None  # "internal" or "none"; cannot be combined with another change
    bitmap_chunk_sectors: int | None = None  # Given alone, it recreates the existing bitmap.
    accept_risk: tuple[str, ...] = ()  # the array, to shrink it or to add a risky disk
    protected_cache: tuple[str, ...] = ()  # the devices whose write cache survives a power cut


class MemberArgs(NamedTuple):
    proposal: str  # a unique ID for this request
    array: str
    device: str
    force: bool = False
    accept_risk: tuple[str, ...] = ()  # the array, for larger blocks or a disk with newer data


class ReplaceArgs(NamedTuple):
    proposal: str  # a unique ID for this request
    array: str
    device: str
    by: str | None = None  # the spare that replaces `device`; None means any spare
    force: bool = False


class MemberStep(NamedTuple):
    """One step of `ManageArgs`: a fail, remove, add, readd, attach or replace of `device`."""

    verb: Verb
    device: str
    by: str | None = None  # the spare to use if `verb` is replace


class ManageArgs(NamedTuple):
    """Changes several members of one array, in order. No step starts unless all are valid."""

    proposal: str  # a unique ID for this request
    array: str
    steps: tuple[MemberStep, ...]
    force: bool = False
    write_mostly: tuple[str, ...] = ()  # added or re-added devices to mark write-mostly
    readwrite: tuple[str, ...] = ()  # re-added devices whose write-mostly flag is cleared
    accept_risk: tuple[str, ...] = ()  # the array, for larger blocks or a disk with newer data
    protected_cache: tuple[str, ...] = ()  # the devices whose write cache survives a power cut
    volatile_cache: tuple[str, ...] = ()  # the members for which that declaration is withdrawn


class ManageResult(NamedTuple):
    """The completed steps of a `ManageArgs` request. Keywords such as `failed` are expanded."""

    done: tuple[MemberStep, ...] = ()


class SplitArgs(NamedTuple):
    """Splits the member `device` (default: the one with the highest role) off as a snapshot.
    `force` allows the split even if it leaves no redundancy."""

    proposal: str  # a unique ID for this request
    array: str
    name: str
    device: str = ""
    force: bool = False


class RejoinArgs(NamedTuple):
    """Returns a snapshot's disk to its array."""

    proposal: str  # a unique ID for this request
    array: str
    force: bool = False  # True proceeds even if a disconnected node reads the snapshot.


class ResolveForkArgs(NamedTuple):
    """Ends a split brain. Without `force`, it only describes the data that would be lost."""

    proposal: str  # a unique ID for this request
    array: str
    keep: str  # the path of a disk in the copy of the array that survives
    force: bool = False


class EraseArgs(NamedTuple):
    """Erases the superblocks and cluster metadata of a device that no running array uses."""

    proposal: str  # a unique ID for this request
    device: str
    force: bool = False  # True also accepts a member of another cluster.
    accept_risk: tuple[str, ...] = ()  # the array, if this may be its best surviving copy


class NodeArgs(NamedTuple):
    proposal: str  # a unique ID for this request
    node: str
    force: bool = False  # True lets `drain` stop services that no other node could start.
    cold: bool = False  # True lets `drain` shut guests down instead of migrating them.


class ContinueWithoutArgs(NamedTuple):
    """Lets this node run without its only peer."""

    proposal: str  # a unique ID for this request
    node: str
    force: bool = False  # True proceeds even if this node's state may be out of date.


class ReloadArgs(NamedTuple):
    """Reloads the configuration. `force` revokes node keys even if this node may then be fenced."""

    proposal: str  # a unique ID for this request
    force: bool = False


class ShutdownArgs(NamedTuple):
    """Stops every connected daemon. The arrays start again when the daemons do."""

    proposal: str  # a unique ID for this request


class SyncSpeedArgs(NamedTuple):
    """Overrides `[resync] speed_max_kib` on all voters. 0 is unlimited; None ends the override."""

    proposal: str  # a unique ID for this request
    speed_max_kib: int | None = None


class SyncBudgetArgs(NamedTuple):
    """Sets the limits that the syncs of all arrays share. 0 is unlimited; None keeps a limit."""

    proposal: str  # a unique ID for this request
    total_speed_kib: int | None = None
    syncs_max: int | None = None
    parallel: bool | None = None  # True lets arrays that share a disk sync at the same time.


class FailoverArgs(NamedTuple):
    """Sets up or changes an array's failover. None keeps a setting; an empty value clears it."""

    proposal: str  # a unique ID for this request
    array: str
    mount: str | None = None
    mount_options: str | None = None
    units: tuple[str, ...] | None = None
    address: str | None = None  # with its prefix length; commas separate several
    interface: str | None = None
    prefer: tuple[str, ...] | None = None  # nodes, best first
    candidates: tuple[str, ...] | None = None  # () means every voter
    with_arrays: tuple[str, ...] | None = None  # each is ARRAY or ARRAY:DIRECTORY
    reboot: bool | None = None  # True lets a fenced or stuck host reboot itself.
    force: bool = False  # True accepts candidates that are down.
    drop_mounts: tuple[str, ...] = ()  # mount points that the failover no longer has
    guests: tuple[str, ...] | None = None  # libvirt's domains that start first, in this order
    accept_risk: tuple[str, ...] = ()  # the array despite findings, or an address that is in use
    libvirt: bool | None = None  # True protects the arrays' guests, even if `guests` names none.


class FailoverMoveArgs(NamedTuple):
    proposal: str  # a unique ID for this request
    array: str
    node: str
    force: bool = False  # end the other users of its mounts and arrays, and try an unfit node
    cold: bool = False  # shut its guests down instead of migrating them
    guests: tuple[str, ...] | None = None  # None moves all guests and the owner's role.
    owner_only: bool = False  # True makes `node` the owner, and moves no guest.


class GuestArgs(NamedTuple):
    """Starts or shuts down one guest of the failover of `array`, on the node that has it."""

    proposal: str  # a unique ID for this request
    array: str
    guest: str
    force: bool = False  # True lets `guest_stop` turn the guest off at once.


ChangeArgs = (
    CreateArgs
    | AdoptArgs
    | ReleaseArgs
    | RenameArgs
    | AssembleArgs
    | StopArgs
    | ActivateArgs
    | ExclusiveArgs
    | ArrayModeArgs
    | ActionArgs
    | GrowArgs
    | MemberArgs
    | ReplaceArgs
    | ManageArgs
    | SplitArgs
    | RejoinArgs
    | ResolveForkArgs
    | EraseArgs
    | NodeArgs
    | ContinueWithoutArgs
    | ReloadArgs
    | ShutdownArgs
    | SyncSpeedArgs
    | SyncBudgetArgs
    | FailoverArgs
    | FailoverMoveArgs
    | GuestArgs
)
"""Arguments of the requests that change something. A retry must repeat the ID in `proposal`."""
Args = (
    NoArgs
    | ArrayArgs
    | EventsArgs
    | HistoryArgs
    | CheckupArgs
    | DiagnosticsArgs
    | StorageTestArgs
    | MonitorsArgs
    | WhatIfArgs
    | ChangeArgs
)

ARGS: dict[Verb, type[Args]] = {
    Verb.STATUS: NoArgs,
    Verb.ARRAYS: NoArgs,
    Verb.DETAIL: ArrayArgs,
    Verb.MDSTAT: NoArgs,
    Verb.WHY: NoArgs,
    Verb.WAIT: ArrayArgs,
    Verb.EVENTS: EventsArgs,
    Verb.HISTORY: HistoryArgs,
    Verb.CREATE: CreateArgs,
    Verb.ADOPT: AdoptArgs,
    Verb.RELEASE: ReleaseArgs,
    Verb.RENAME: RenameArgs,
    Verb.ASSEMBLE: AssembleArgs,
    Verb.STOP: StopArgs,
    Verb.ACTIVATE: ActivateArgs,
    Verb.DEACTIVATE: ExclusiveArgs,
    Verb.EXCLUSIVE: ExclusiveArgs,
    Verb.SHARED: ExclusiveArgs,
    Verb.FORGET: StopArgs,
    Verb.READONLY: ArrayModeArgs,
    Verb.READWRITE: ArrayModeArgs,
    Verb.PAUSE: ArrayModeArgs,
    Verb.RESUME: ArrayModeArgs,
    Verb.ACTION: ActionArgs,
    Verb.GROW: GrowArgs,
    Verb.FAIL: MemberArgs,
    Verb.REMOVE: MemberArgs,
    Verb.ADD: MemberArgs,
    Verb.READD: MemberArgs,
    Verb.ATTACH: MemberArgs,
    Verb.REPLACE: ReplaceArgs,
    Verb.MANAGE: ManageArgs,
    Verb.SPLIT: SplitArgs,
    Verb.REJOIN: RejoinArgs,
    Verb.RESOLVE_FORK: ResolveForkArgs,
    Verb.ERASE: EraseArgs,
    Verb.TRANSFER: NodeArgs,
    Verb.FENCE_ACK: NodeArgs,
    Verb.ADMIT: NodeArgs,
    Verb.CONTINUE_WITHOUT: ContinueWithoutArgs,
    Verb.RELOAD: ReloadArgs,
    Verb.SHUTDOWN: ShutdownArgs,
    Verb.EVACUATE: NoArgs,
    Verb.MEMBER_IO: NoArgs,
    Verb.CHECKUP: CheckupArgs,
    Verb.DIAGNOSTICS: DiagnosticsArgs,
    Verb.FENCE_DRILL: NodeArgs,
    Verb.SYNC_SPEED: SyncSpeedArgs,
    Verb.SYNC_BUDGET: SyncBudgetArgs,
    Verb.STORAGE_TEST: StorageTestArgs,
    Verb.MONITORS: MonitorsArgs,
    Verb.FAILOVER: FailoverArgs,
    Verb.FAILOVER_MOVE: FailoverMoveArgs,
    Verb.FAILOVER_SUSPEND: ArrayModeArgs,
    Verb.FAILOVER_RESUME: ArrayModeArgs,
    Verb.FAILOVER_STOP: ArrayModeArgs,
    Verb.FAILOVER_REMOVE: ArrayModeArgs,
    Verb.GUEST_STOP: GuestArgs,
    Verb.GUEST_START: GuestArgs,
    Verb.DRAIN: NodeArgs,
    Verb.UNDRAIN: NodeArgs,
    Verb.CLEAR_FAILURES: NodeArgs,
    Verb.WHAT_IF: WhatIfArgs,
}


PROPOSAL_MAX_BYTES: Final = 128
"""Proposal IDs must be short: each array stores its last 64, and a vote carries every array."""


def parse_args(request: Request) -> Args:
    """Return a request's arguments. Raise ProtocolError for bad arguments or an unknown verb."""
    if request.verb not in tuple(Verb):
        raise ProtocolError(f"unknown verb {request.verb[:80]!r}; the verbs are: {', '.join(Verb)}")
    args = from_json(ARGS[Verb(request.verb)], request.args, request.verb)
    proposal = getattr(args, "proposal", None)
    if proposal == "":
        raise ProtocolError(f"{request.verb}.proposal: expected a unique id")
    if proposal is not None and len(proposal.encode(errors="replace")) > PROPOSAL_MAX_BYTES:
        raise ProtocolError(
            f"{request.verb}.proposal: expected an id of at most {PROPOSAL_MAX_BYTES} bytes"
        )
    return args


def build_request(number: int, verb: Verb, args: Args, *, dry_run: bool = False) -> Request:
    assert isinstance(args, ARGS[verb]), (verb, args)
    given = to_json(args)
    # The previous release refuses an unknown argument, so omit every argument at its default.
    for name, default in args._field_defaults.items():
        if getattr(args, name) == default:
            del given[name]
    return Request(number, verb, given, dry_run)
