"""The table of behaviours that a cluster may use only from some feature level on.

Every gate asks for a feature by name: `cluster.supports(Feature.OLD_COPIES)`, or
`Feature.OLD_COPIES.exists_at(level)` where only the level is at hand. A released row never changes
its level, because nodes of different releases must decide alike.

A new field or change needs no row if it is enough to refuse it at lower levels. `features.py`
derives that refusal from the record's declaration.
"""

from enum import Enum, unique


@unique
class Feature(Enum):
    """Each row has the first level with the feature, and says what the feature does."""

    PINGS = 3, "Peers measure their round trips. Older peers would log a ping as malformed."
    UNIQUE_SUSPEND_SERIALS = 3, "Every request to suspend a range gets a new serial."
    CHECK_BEFORE_STOP = 3, "All nodes confirm that an array is unused before any node stops it."
    CHECK_START_TIMES = 3, "A commit holds the start time of a check, which schedules need."
    WITNESS = 3, "A quorum disk or etcd can vote."

    MANY_ARRAYS = 4, "A cluster can have more arrays and tombstones than one message holds."
    IO_ERROR_FLAG = 4, "A failure records that an I/O error caused it, for automatic re-adds."

    SITES = 5, "Members have sites and can be write-mostly, and arrays survive a site's loss."
    RE_ADD_RECORDS = 5, "Failed members and spares record what a later re-add must know."
    BAD_SECTORS = 5, "A failure lists the member's bad sectors."
    OLD_COPIES = 5, "The state records the outdated members that a forced start has accepted."
    CRASH_DETAILS = 5, "A node's end records the failures it missed, and if it may have lost bits."
    UNOWNED_SYNCS = 5, "An exclusive array without an owner is started for its syncs."
    SKIPPED_WITNESS_RENEWALS = 5, "The writer may skip lease renewals on an unneeded witness."
    ERROR_GATES = 5, "Members are behind error gates. Earlier releases cannot take those over."
    LEAVE_RECORDS = 5, "A node that stops without a quorum records that it has left its arrays."
    BLOCK_SIZES = 5, "The state records an array's logical block size, which every start keeps."
    REMOTE_CALLS = 5, "A daemon runs control verbs for its peers."
    CLUSTER_SHUTDOWN = 5, "One command stops all daemons."

    MISMATCH_LISTS = 6, "The state lists the ranges in which the copies differ."
    LASTING_UNREADABLE_LIST = 6, "Unreadable ranges outlast a shrink; a repair frees a full list."
    FORMER_WRITERS = 6, "The cluster lists the writers whose metadata writes may still land."
    ANNOUNCED_RESTARTS = 6, "A daemon announces a restart during which its arrays keep running."
    REFRESH_REQUESTS = 6, "With many arrays, nodes ask the writer to refresh the ones they write."

    FAILOVER = 7, "Services follow an exclusive array to another node."
    LASTING_SCRUBS = 7, "A requested check or repair outlasts its interruptions."
    STUCK_SYNC_MARKS = 7, "The state marks a stuck sync, so that writers do not pass it around."
    WITNESS_LOG = 7, "A witness stores a log, which has room for more arrays than one message."

    LASTING_TRUST = 8, "A trusted member stays trusted after its repair, while copies may differ."
    TIMED_WATCHDOG_FEEDS = 8, "The kernel kills a daemon that feeds late, so fences are shorter."
    TIE_BREAK_BIDS = 8, "Two nodes that lose each other bid on the witness for who continues."
    FAILOVER_RETRIES = 8, "A failover tries for longer, and records more about its failures."
    FORECAST = 8, "Nodes check themselves and exchange the facts that a forecast needs."

    FITNESS_IN_TIES = 9, "A bid says what its node could not serve, and the fitter side wins."
    REMEMBERED_FAILURES = 9, "The state lists failed starts and fences until one has succeeded."
    LIVE_CHANGES = 9, "The services of a failover can change while it runs."
    WHOLE_STACKS = 9, "A failover has bind mounts, partitions, timers and several addresses."
    GUESTS = 9, "A failover runs libvirt's guests, and migrates them."

    def __init__(self, level: int, purpose: str) -> None:
        self.level = level
        self.purpose = purpose

    def exists_at(self, level: int) -> bool:
        """Return whether a cluster or a peer with this feature level has the feature."""
        return level >= self.level
