"""The table of behaviours that a cluster may use only once it has committed some feature level.

Every gate asks for a feature by name: `cluster.supports(Feature.WITNESS_LOG)`, or
`Feature.WITNESS_LOG.exists_at(level)` where only the level is at hand. A released row never changes
its level, because nodes of different releases must decide alike.

A row above the floor protects connected nodes of the previous release. When the floor reaches it,
delete it with its gates, unless it concerns a node that is not connected. A daemon that is too old
to connect may still run, use the witness and feed its watchdog. Only a committed level proves that
it has ended.

A new field or change needs no row if it is enough to refuse it at lower levels. `features.py`
derives that refusal from the record's declaration.
"""

from enum import Enum, unique


@unique
class Feature(Enum):
    """Each row has the first level with the feature, and says what the feature does."""

    # These rows are not above the floor. Each comment names the risk from a daemon that is cut off.

    # It has no gates, so its md may drop a member and acknowledge writes without it.
    ERROR_GATES = 5, "Members are behind error gates, so a lost host's failed ones need less sync."
    # It expects a renewal at each heartbeat, and would take the writer for dead.
    SKIPPED_WITNESS_RENEWALS = 5, "The writer may skip lease renewals on an unneeded witness."
    # It cannot read a register that describes a log, and would lose the witness.
    WITNESS_LOG = 7, "A witness stores a log, which has room for more arrays than one message."
    # It may feed late, and its host would count as fenced too early.
    TIMED_WATCHDOG_FEEDS = 8, "The kernel kills a daemon that feeds late, so fences are shorter."
    # As the writer, it cannot read a bid, and would lose the witness.
    TIE_BREAK_BIDS = 8, "Two nodes that lose each other bid on the witness for who continues."
    # It cannot read the longer bid. Its own bid would always look fit.
    FITNESS_IN_TIES = 9, "A bid says what its node could not serve, and the fitter side wins."
    # It cannot read a quorum disk of format 2, and would lose the witness.
    REUSED_WITNESS_SLOTS = 10, "A full quorum disk gives out the slots that no node has used."

    # These rows are above the floor.

    SEALED_BUNDLES = 11, "With LUKS, the guest area has the guests' secrets only encrypted."

    def __init__(self, level: int, purpose: str) -> None:
        self.level = level
        self.purpose = purpose

    def exists_at(self, level: int) -> bool:
        """Return whether a cluster or a peer with this feature level has the feature."""
        return level >= self.level
