"""Limits on the number of arrays, voters and members in a cluster.

Only growth is refused, so a cluster at a limit can still fail over and resync. The limits count
objects, not bytes, because changes that cannot be refused also add bitmap slots and proposal IDs.
"""

from collections.abc import Sequence

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.feature_table import Feature
from mdcluster.core.model.ids import ARRAYS_PER_MESSAGE_MAX, MEMBERS_MAX, NODES_MAX
from mdcluster.core.model.reasons import Code, Refusal

ARRAYS_TIMES_VOTERS_MAX = ARRAYS_PER_MESSAGE_MAX * NODES_MAX
"""Limit on arrays times voters, which is the number of acknowledgements a new writer collects."""
CLUSTER_MEMBERS_MAX = ARRAYS_PER_MESSAGE_MAX * MEMBERS_MAX
"""Limit on the members of all arrays together, so that one reply to mdcadm can list them all."""


def array_limit_refusal(cluster: ClusterState, arrays: int) -> Refusal | None:
    if cluster.witness is not None and (why := witness_limit_refusal(cluster, arrays)):
        return why
    return voter_limit_refusal(len(cluster.voters), arrays)


def witness_limit_refusal(cluster: ClusterState, arrays: int) -> Refusal | None:
    if arrays <= ARRAYS_PER_MESSAGE_MAX or cluster.supports(Feature.WITNESS_LOG):
        return None
    cause = (
        f"a cluster with a witness can have at most {ARRAYS_PER_MESSAGE_MAX} arrays below feature "
        f"level {Feature.WITNESS_LOG.level}"
    )
    return Refusal(Code.LIMIT, cause, "upgrade and start mdclusterd on all nodes")


def voter_limit_refusal(voters: int, arrays: int) -> Refusal | None:
    if arrays <= ARRAYS_PER_MESSAGE_MAX or voters * arrays <= ARRAYS_TIMES_VOTERS_MAX:
        return None
    cause = (
        f"a cluster of {voters} voters can have at most {ARRAYS_TIMES_VOTERS_MAX // voters} arrays"
    )
    return Refusal(Code.LIMIT, cause, "remove a voter or release arrays first")


def member_limit_refusal(arrays: Sequence[ArrayState]) -> Refusal | None:
    if sum(len(state.members) for state in arrays) <= CLUSTER_MEMBERS_MAX:
        return None
    cause = f"the arrays of a cluster can have at most {CLUSTER_MEMBERS_MAX} members together"
    return Refusal(Code.LIMIT, cause, "remove faulty members or spares first")
