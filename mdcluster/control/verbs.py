"""What can be asked of the daemon: each verb and its arguments.

One class for the arguments of each verb (:data:`ARGS`); the data of the answers are in
:mod:`mdcluster.control.arrays` and :mod:`mdcluster.control.status`. All are named tuples: making
a dataclass takes seven times as long, and the client starts anew for each command.

Sizes are in sectors of 512 bytes. Arrays are named as people do: name, UUID or ``/dev/md/NAME``;
devices by path, device UUID, or mdadm's words ``failed``, ``faulty``, ``detached``, ``missing``,
``set-A``, ``set-B``;
nodes by name or UUID.
"""

from enum import StrEnum
from typing import Final, NamedTuple

from mdcluster.control.errors import ProtocolError
from mdcluster.control.protocol import Request
from mdcluster.control.shape import build, plain

MISSING = "missing"
"""In place of a device of ``create``: this role has no member yet."""


class Verb(StrEnum):
    """What can be asked for."""

    STATUS = "status"
    ARRAYS = "arrays"
    DETAIL = "detail"
    MDSTAT = "mdstat"
    WHY = "why"
    WAIT = "wait"
    EVENTS = "events"
    HISTORY = "history"
    CREATE = "create"
    ADOPT = "adopt"
    RELEASE = "release"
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
    ACTION = "action"
    GROW = "grow"
    MANAGE = "manage"
    FAIL = "fail"
    REMOVE = "remove"
    ADD = "add"
    READD = "readd"
    ATTACH = "attach"
    REPLACE = "replace"
    SPLIT = "split"
    REJOIN = "rejoin"
    RESOLVE_FORK = "resolve_fork"
    ERASE = "erase"
    TRANSFER = "transfer"
    FENCE_ACK = "fence_ack"
    ADMIT = "admit"
    CONTINUE_WITHOUT = "continue_without"
    RELOAD = "reload"
    SHUTDOWN = "shutdown"
    MEMBER_IO = "member_io"
    CHECKUP = "checkup"
    DIAGNOSTICS = "diagnostics"
    FENCE_DRILL = "fence_drill"
    SYNC_SPEED = "sync_speed"


# --- arguments ---------------------------------------------------------------------------


class NoArgs(NamedTuple):
    """Nothing to say."""


class ArrayArgs(NamedTuple):
    """For detail and wait. newest: the detail is as the writer has it now, and refused if there is
    none; else it is as this node knows it."""

    array: str
    newest: bool = False


class EventsArgs(NamedTuple):
    """kinds: only these; empty for all."""

    kinds: tuple[str, ...] = ()


class HistoryArgs(NamedTuple):
    """Entries with a higher number than this; 0: from the oldest that is kept."""

    after: int = 0


class CheckupArgs(NamedTuple):
    """That node's daemon examines its configuration, its members and its fence agent."""

    node: str


class DiagnosticsArgs(NamedTuple):
    """file: of that node's part of a support bundle."""

    node: str
    file: str


class CreateArgs(NamedTuple):
    """``None`` for what the daemon is to choose.

    The first ``raid_disks`` of ``devices`` take the roles 0, 1, ... (``missing``: none yet), the
    rest are spares. run: go on where a device looks as if it were in use by something else.
    set_name: what its superblocks call it, if not ``name``.
    """

    proposal: str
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
    run: bool = False
    data_offset_sectors: int | None = None
    set_name: str = ""
    exclusive: bool = False  # and active on the node that is asked
    write_mostly: tuple[str, ...] = ()  # of `devices`


class AdoptArgs(NamedTuple):
    """devices: all active members of a plain md array. name: instead of the one they carry.

    force: take members over that a cluster left behind which is no more.
    """

    proposal: str
    devices: tuple[str, ...]
    name: str | None = None
    force: bool = False


class ReleaseArgs(NamedTuple):
    """The array becomes a plain md array and is forgotten. force: although it is degraded."""

    proposal: str
    array: str
    force: bool = False


class Scope(StrEnum):
    """Where an array is started or stopped. If none is given, `[policy] stop` decides."""

    CLUSTER = "cluster"
    NODE = "node"


class AssembleArgs(NamedTuple):
    """devices: take these only (empty: as found). uuid: refuse if the array has another one.

    run: start even if degraded. force: take members that are out of date. readonly: no application
    may write to it, on any node.
    """

    proposal: str
    array: str
    devices: tuple[str, ...] = ()
    uuid: str | None = None
    force: bool = False
    run: bool = False
    readonly: bool = False
    scope: Scope | None = None
    run_after_wait: bool = False  # as `run`, once members have been missing for degraded_wait_ms


class StopArgs(NamedTuple):
    """The array stops; or is forgotten, as no node finds a member of it any more."""

    proposal: str
    array: str
    scope: Scope | None = None
    force: bool = False  # to forget a snapshot: as in RejoinArgs


class ActivateArgs(NamedTuple):
    """Start an exclusive array on this node. migrate: beside its owner. run: even if degraded."""

    proposal: str
    array: str
    migrate: bool = False
    run: bool = False
    run_after_wait: bool = False  # as in AssembleArgs


class ExclusiveArgs(NamedTuple):
    """For deactivate, exclusive and shared."""

    proposal: str
    array: str


class StillArgs(NamedTuple):
    """For readonly, readwrite, pause and resume: true on every node when it is answered."""

    proposal: str
    array: str


class ActionWord(StrEnum):
    """md's sync_action, as far as a person may set it."""

    CHECK = "check"
    REPAIR = "repair"
    IDLE = "idle"


class ActionArgs(NamedTuple):
    """Begin to compare the members of an array, or end that (``idle``)."""

    proposal: str
    array: str
    action: ActionWord


class GrowArgs(NamedTuple):
    """More or fewer raid devices (``devices`` are added first), or more of each member.

    size_max: as much as the smallest member has. One of raid_disks, size_sectors and size_max.
    """

    proposal: str
    array: str
    raid_disks: int | None = None
    size_sectors: int | None = None
    size_max: bool = False
    devices: tuple[str, ...] = ()
    force: bool = False
    bitmap: str | None = None  # "internal" or "none", instead of any other change
    bitmap_chunk_sectors: int | None = None  # without `bitmap`, it replaces the present bitmap


class MemberArgs(NamedTuple):
    """For fail, remove, add, readd, attach."""

    proposal: str
    array: str
    device: str
    force: bool = False


class ReplaceArgs(NamedTuple):
    """by: the spare that takes the role of the device; any if it is left out."""

    proposal: str
    array: str
    device: str
    by: str | None = None
    force: bool = False


class MemberStep(NamedTuple):
    """verb: fail, remove, add, readd, attach or replace; device and by: as for that verb."""

    verb: Verb
    device: str
    by: str | None = None


class ManageArgs(NamedTuple):
    """Several of these changes of one array, in order; none is begun unless all could be made."""

    proposal: str
    array: str
    steps: tuple[MemberStep, ...]
    force: bool = False
    write_mostly: tuple[str, ...] = ()  # of the devices that are added or re-added
    readwrite: tuple[str, ...] = ()  # of those that are re-added: they lose that flag


class Managed(NamedTuple):
    """The steps that are done; where a word like ``faulty`` was given, each device it meant."""

    done: tuple[MemberStep, ...] = ()


class SplitArgs(NamedTuple):
    """device: by default the last role. force: although no redundancy is left."""

    proposal: str
    array: str
    name: str
    device: str = ""
    force: bool = False


class RejoinArgs(NamedTuple):
    """array: the snapshot. force: although a disconnected node has it assembled."""

    proposal: str
    array: str
    force: bool = False


class ResolveForkArgs(NamedTuple):
    """keep: the path of a member of the half to keep. Without force, the refusal names the loss."""

    proposal: str
    array: str
    keep: str
    force: bool = False


class EraseArgs(NamedTuple):
    """Of a device that no array of the cluster has: its superblocks go, and what the cluster left.

    force: although it is of another cluster.
    """

    proposal: str
    device: str
    force: bool = False


class NodeArgs(NamedTuple):
    """For transfer, fence_ack, fence_drill, admit."""

    proposal: str
    node: str


class ContinueArgs(NamedTuple):
    """For continue_without. force: although some in-sync member cannot be checked."""

    proposal: str
    node: str
    force: bool = False


class ReloadArgs(NamedTuple):
    """Configuration is read again. force: revoke keys even if that may get this node fenced."""

    proposal: str
    force: bool = False


class ShutdownArgs(NamedTuple):
    """Every connected daemon stops. The arrays start again with the daemons."""

    proposal: str


class SyncSpeedArgs(NamedTuple):
    """Overrides `[resync] speed_max_kib` on all voters. 0: no limit. None: as in their files."""

    proposal: str
    speed_max_kib: int | None = None


ChangeArgs = (
    CreateArgs
    | AdoptArgs
    | ReleaseArgs
    | AssembleArgs
    | StopArgs
    | ActivateArgs
    | ExclusiveArgs
    | StillArgs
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
    | ContinueArgs
    | ReloadArgs
    | ShutdownArgs
    | SyncSpeedArgs
)
"""Of verbs that change something: a retry carries the same proposal id."""
Args = NoArgs | ArrayArgs | EventsArgs | HistoryArgs | CheckupArgs | DiagnosticsArgs | ChangeArgs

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
    Verb.ASSEMBLE: AssembleArgs,
    Verb.STOP: StopArgs,
    Verb.ACTIVATE: ActivateArgs,
    Verb.DEACTIVATE: ExclusiveArgs,
    Verb.EXCLUSIVE: ExclusiveArgs,
    Verb.SHARED: ExclusiveArgs,
    Verb.FORGET: StopArgs,
    Verb.READONLY: StillArgs,
    Verb.READWRITE: StillArgs,
    Verb.PAUSE: StillArgs,
    Verb.RESUME: StillArgs,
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
    Verb.CONTINUE_WITHOUT: ContinueArgs,
    Verb.RELOAD: ReloadArgs,
    Verb.SHUTDOWN: ShutdownArgs,
    Verb.MEMBER_IO: NoArgs,
    Verb.CHECKUP: CheckupArgs,
    Verb.DIAGNOSTICS: DiagnosticsArgs,
    Verb.FENCE_DRILL: NodeArgs,
    Verb.SYNC_SPEED: SyncSpeedArgs,
}


PROPOSAL_MAX_BYTES: Final = 128
"""Each array remembers its last 64, and a vote carries those of all arrays."""


def parse_args(request: Request) -> Args:
    """The checked arguments of a request; :class:`ProtocolError` for an unknown verb too."""
    if request.verb not in tuple(Verb):
        raise ProtocolError(f"unknown verb {request.verb[:80]!r}; the verbs are: {', '.join(Verb)}")
    args = build(ARGS[Verb(request.verb)], request.args, request.verb)
    proposal = getattr(args, "proposal", None)
    if proposal == "":
        raise ProtocolError(f"{request.verb}.proposal: expected a unique id")
    if proposal is not None and len(proposal.encode(errors="replace")) > PROPOSAL_MAX_BYTES:
        raise ProtocolError(
            f"{request.verb}.proposal: expected an id of at most {PROPOSAL_MAX_BYTES} bytes"
        )
    return args


_FIRST_DEFAULTS: Final[dict[type, int]] = {
    ArrayArgs: 1,
    EventsArgs: 1,
    HistoryArgs: 1,
    CreateArgs: 12,
    AdoptArgs: 2,
    ReleaseArgs: 1,
    AssembleArgs: 5,
    GrowArgs: 5,
    MemberArgs: 1,
    ReplaceArgs: 2,
    ManageArgs: 1,
    EraseArgs: 1,
}
"""How many optional arguments each class had in the first release. Never changes."""


def request_of(number: int, verb: Verb, args: Args, *, dry_run: bool = False) -> Request:
    """The request that carries these arguments."""
    assert isinstance(args, ARGS[verb]), (verb, args)
    given = plain(args)
    # An older daemon refuses an argument that it does not know: send a new one only if it is used.
    for name, default in list(args._field_defaults.items())[_FIRST_DEFAULTS.get(type(args), 0) :]:
        if getattr(args, name) == default:
            del given[name]
    return Request(number, verb, given, dry_run)
