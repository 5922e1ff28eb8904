"""The records that explain why an operation is waiting, for `mdcadm --why`."""

from dataclasses import dataclass
from enum import StrEnum

DISK_WAIT_END = "the disk answers, or is set faulty if the array can spare it"


class WaitCause(StrEnum):
    """The kind of a wait. Programs should use this value instead of parsing the text."""

    WRITER = "writer"  # there is no writer
    LEASE = "lease"  # a node has no I/O lease, or a spectator has no read lease
    REFUSED = "refused"  # two nodes refuse to connect to each other
    CLUSTERIPS = "clusterips"  # clusterips differs between nodes, or lists too many voters
    TIMING = "timing"  # changed timings are not in force yet
    VOTE = "vote"  # a node may not vote, because its UUID is not the one recorded for its name
    QUORUM = "quorum"  # a change is not stored by enough voters yet
    PREPARE = "prepare"  # a prepare or probe round is in progress
    SUPERBLOCKS = "superblocks"  # a commit is being written to the members
    APPLY = "apply"  # a node that runs the array has not applied a commit
    ANSWER = "answer"  # a node that runs the array has not answered the current writer
    FENCING = "fencing"  # a node is silent, and not known to be dead
    MEMBER = "member"  # a node cannot use a member
    PATH = "path"  # a member's I/O is failing on this node, and its error gate retries it
    NVME = "nvme"  # a member's NVMe disk is inaccessible on all paths, or has been deleted
    IO_ERROR = "io_error"  # a member with the last copy of some data has refused requests lately
    REQUESTS = "requests"  # requests of applications have lately failed or stalled on a node
    SLOW = "slow"  # a member answers much more slowly than it used to, and than its mirrors
    UNGATED = "ungated"  # a member has no error gate yet
    FORK = "fork"  # split brain: two halves of an array were each used without the other
    CLONE = "clone"  # a node sees a second disk with the UUID of a member
    NOT_RUNNING = "runner"  # the array is not running on a node where it should
    TWO_OWNERS = "two_owners"  # a single-node array runs on two nodes during a live migration
    RELEASE = "release"  # an array is being converted to plain md
    SUSPENDING = "holds"  # a sync waits for nodes to suspend their writes
    SUSPENDED = "suspended"  # a suspended range has not moved for a long time
    CHANGE = "change"  # a sync waits until a more urgent change to the array is committed
    SPEED_LIMIT = "pace"  # a sync is throttled to its speed limit
    QUEUED = "queued"  # a sync waits until other syncs leave room for it in the budget
    SYNC = "pass"  # a sync is queued, or is in a step other than copying
    RETRY = "retry"  # a sync has failed and will be retried
    UNFINISHED = "unfinished"  # a check or repair is interrupted or postponed, and will continue
    ABANDONED = "abandoned"  # a check or repair cannot continue
    HUNG = "md_hangs"  # md on this host no longer responds
    CATCHING_UP = "catching_up"  # a restarted daemon has not applied an array's latest commit
    UNKNOWN = "unknown"  # md runs a cluster array for which this node has no entry
    LEAVING = "leaving"  # this node is stopping an array locally
    LEFT = "left"  # this node has stopped an array locally, while the cluster keeps it started
    PAUSED = "paused"
    READONLY = "readonly"
    STATE_DIRECTORY = "state_directory"  # a node cannot write its state directory
    GUEST = "guest"  # a guest of a running failover has crashed, is paused, or cannot start
    CRASHING = "crashing"  # a monitor in a node's daemon crashes each time it is started again
    WRITES_BLOCKED = "unreleased"  # writes wait until all nodes apply an array start or a failure
    FAILOVER = "failover"  # a fault keeps the services of a failover from serving or stopping
    MOVING = "moving"  # a failover is starting or stopping, or is waiting to leave its node
    MAINTENANCE = "maintenance"  # a command has stopped or suspended a failover, or drained a node
    # The remaining causes appear only in health reports, never as waits.
    DEGRADED = "degraded"
    UNREADABLE = "unreadable"
    LINK = "link"  # a network link to a node is down
    WITNESS = "witness"
    FORECAST = "forecast"  # a loss would do more harm than the configuration promises
    UNCHECKED = "unchecked"  # a node that has just started has not finished its checks of itself


@dataclass(frozen=True, slots=True)
class Wait:
    key: str  # the UUID of an array or a node, or `CLUSTER_KEY`
    cause: WaitCause
    text: str
    blocked_by: tuple[str, ...]  # node names and device UUIDs
    ends_when: str  # completes the sentence "this ends when ..."
    age_ms: int = 0  # how long the wait has lasted; 0 if unknown
