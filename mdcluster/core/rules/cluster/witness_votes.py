"""The witness's number of votes, and the steps that change it.

Weighted majorities that differ by one vote always overlap. So a witness is added and removed with
zero votes, and gains or loses one vote per commit.
"""

from dataclasses import replace

from mdcluster.core.model.cluster import ClusterState, Witness


def target_votes(hosts: int, last_man_standing: bool) -> int:
    """Return the witness's share of votes. An odd number of hosts needs no tie-breaker."""
    return hosts - 1 if last_man_standing else 1 - hosts % 2


def next_step(cluster: ClusterState, wanted: Witness | None) -> Witness | None:
    """Return the witness to commit next on the way to `wanted`. `wanted.votes` is ignored."""
    present = cluster.witness
    if present is None or wanted is None or present.id != wanted.id:
        if present is not None and present.votes:
            return replace(present, votes=present.votes - 1)
        return replace(wanted, votes=0) if wanted else None
    hosts = sum(voter.node is not None for voter in cluster.voters)
    target = target_votes(hosts, wanted.last_man_standing)
    return replace(wanted, votes=min(max(target, present.votes - 1), present.votes + 1))


def is_single_step(before: Witness | None, after: Witness | None) -> bool:
    if before is not None and after is not None and before.id == after.id:
        return after.votes >= 0 and abs(after.votes - before.votes) <= 1
    return not any(witness.votes for witness in (before, after) if witness is not None)
