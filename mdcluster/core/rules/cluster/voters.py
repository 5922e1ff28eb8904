"""State transitions of the cluster entry: voters, tombstones, former writers and restarts.

Each change adds or removes at most one vote, so every majority of the old set overlaps every
majority of the new set (Ongaro 2014, section 4.1). The last voter is never removed. No two voters
have the same node UUID.
"""

from dataclasses import replace
from hashlib import blake2b

from mdcluster.core.model import changes
from mdcluster.core.model.cluster import ClusterState, Entry, Tombstone, Voter
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.ids import (
    CLUSTER_KEY,
    NODES_MAX,
    TOMBSTONES_MAX,
    ZERO_VERSION,
    Incarnation,
    NodeId,
)
from mdcluster.core.model.reasons import Code, Refusal, conflict
from mdcluster.core.rules.cluster.witness_votes import is_single_step
from mdcluster.core.rules.failover import remembered


def bootstrap_entry(proposal: ClusterState, names: dict[NodeId, str], seed: str) -> Entry:
    """Return the first cluster entry of a new cluster, with every voter's node UUID filled in.

    `names` maps UUIDs to names, and must cover all voters. `seed` makes the cluster's UUID unique.
    """
    node_by_name = {name: node for node, name in names.items()}
    voters = tuple(Voter(v.name, node_by_name[v.name], v.priority) for v in proposal.voters)
    digits = blake2b(seed.encode(), digest_size=16).hexdigest()
    uuid = "-".join((digits[:8], digits[8:12], digits[12:16], digits[16:20], digits[20:]))
    return Entry(CLUSTER_KEY, ZERO_VERSION, ClusterState(uuid, proposal.name, voters))


def change_voters(state: ClusterState, change: changes.VoterChange) -> ClusterState | Refusal:
    if isinstance(change, changes.AddVoter):
        return _add_voter(state, change)
    if isinstance(change, changes.RemoveVoter):
        return _remove_voter(state, change)
    if isinstance(change, changes.SetWitness):
        return _set_witness(state, change)
    return _record_voter_uuid(state, change)


def _set_witness(state: ClusterState, change: changes.SetWitness) -> ClusterState | Refusal:
    if not is_single_step(state.witness, change.witness):
        return conflict("the witness gains or loses one vote at a time")
    return state if change.witness == state.witness else replace(state, witness=change.witness)


def _add_voter(state: ClusterState, change: changes.AddVoter) -> ClusterState | Refusal:
    present = state.voter_named(change.name)
    if present is not None:
        return _with_voter(state, replace(present, priority=change.priority))
    if len(state.voters) >= NODES_MAX:
        return Refusal(
            Code.LIMIT,
            f"cannot add {change.name}: a cluster can have at most {NODES_MAX} voters",
        )
    voters = (*state.voters, Voter(change.name, None, change.priority))
    return replace(state, voters=voters)


def _remove_voter(state: ClusterState, change: changes.RemoveVoter) -> ClusterState | Refusal:
    if state.voter_named(change.name) is None:
        return state
    if len(state.voters) == 1:
        return conflict(f"cannot remove {change.name}: it is the last voter")
    voters = tuple(v for v in state.voters if v.name != change.name)
    return replace(remembered.without_node(state, change.name), voters=voters)


def _record_voter_uuid(state: ClusterState, change: changes.BindVoter) -> ClusterState | Refusal:
    voter = state.voter_named(change.name)
    if voter is None:
        return Refusal(
            Code.NOT_FOUND, f"cannot bind {change.node}: there is no voter {change.name}"
        )
    if voter.node == change.node:
        return state
    elsewhere = state.voter(change.node)
    if elsewhere is not None:
        return conflict(
            f"cannot bind {change.node} to {change.name}: it is already voter {elsewhere.name}"
        )
    if voter.node is not None and not change.replace:
        return conflict(
            Hint(
                f"{change.name} is bound to {voter.node}; if that node's state directory is "
                "permanently lost, run ",
                mdcadm("--admit", change.name, risky=True),
            )
        )
    if voter.node is not None:
        return _clear_voter_uuid(state, voter)
    return _with_voter(state, replace(voter, node=change.node))


def _clear_voter_uuid(state: ClusterState, voter: Voter) -> ClusterState | Refusal:
    """Clear the voter's node UUID. A later change records the new UUID once the node connects."""
    if sum(v.node is not None for v in state.voters) == 1:
        return conflict(f"cannot re-admit {voter.name}: it is the only voter")
    return _with_voter(state, replace(voter, node=None))


def forget_array(state: ClusterState, change: changes.ForgetArray) -> ClusterState:
    """Add a tombstone that voids the array's entries. A full list drops its oldest tombstone."""
    if any(g.array == change.array and g.version >= change.version for g in state.tombstones):
        return state
    others = (g for g in state.tombstones if g.array != change.array)
    tombstone = Tombstone(change.array, change.version, change.serial)
    return replace(state, tombstones=(*others, tombstone)[-TOMBSTONES_MAX:])


def with_writer(
    cluster: ClusterState, incarnation: Incarnation, finished: Incarnation | None = None
) -> ClusterState:
    """Add `incarnation` to `cluster.writers`. Drop `finished`, whose writes have all landed."""
    others = (one for one in cluster.writers if one not in (incarnation, finished))
    return replace(cluster, writers=(*others, incarnation)[-2 * NODES_MAX :])


def with_restart(cluster: ClusterState, change: changes.SetRestart) -> ClusterState:
    """Record or cancel an announced restart. Ignore a late proposal from an earlier daemon."""
    new = change.restart
    old = cluster.restart_of(new.incarnation)
    if (old is None and not new.window_ms) or (
        old is not None and old.start_number >= new.start_number
    ):
        return cluster
    others = tuple(one for one in cluster.restarts if one is not old)
    if not new.window_ms:
        return replace(cluster, restarts=others)
    # Keep the longer time, as the node's watchdog may still be set for its earlier announcement.
    new = replace(new, window_ms=max(new.window_ms, old.window_ms if old else 0))
    return replace(cluster, restarts=(*others, new)[-2 * NODES_MAX :])


def _with_voter(state: ClusterState, voter: Voter) -> ClusterState:
    if state.voter_named(voter.name) == voter:
        return state
    voters = tuple(voter if v.name == voter.name else v for v in state.voters)
    return replace(state, voters=voters)
