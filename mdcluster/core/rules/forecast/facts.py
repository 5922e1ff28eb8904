"""The inputs of a forecast: the committed state, and what each node has found out by itself."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from mdcluster.core.events import NodeSpec
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.failover import Failover, Unfitness
from mdcluster.core.model.ids import ArrayId, DeviceId, Text
from mdcluster.core.timing import Timing

FACTS_EXPIRE_MS: Final = 180_000
"""Nodes renew their facts about once a minute, so this allows for two missed renewals."""


class Flaw(StrEnum):
    UNREACHABLE = "unreachable"
    TWIN = "twin"  # a second disk has the member's identity, so the node cannot start the array
    OLD_COPY = "old_copy"  # the node sees a clone in place of the member
    READ_ONLY = "read_only"  # the node cannot write to the member, so the whole start fails
    UNRESERVABLE = "unreservable"  # the node can use the member, but cannot preempt a key on it


@dataclass(frozen=True, slots=True)
class MemberDefect:
    device: DeviceId
    flaw: Flaw
    detail: Text = ""


class Provider(StrEnum):
    RESERVATION = "reservation"
    AGENT = "agent"
    WATCHDOG = "watchdog"
    PROCESS = "process"


@dataclass(frozen=True, slots=True)
class FenceDefect:
    target: str  # the node that cannot be fenced; '' means every node
    detail: Text
    was_seen: bool = False  # the defect showed in a real fence, not in a check


@dataclass(frozen=True, slots=True)
class FenceMethod:
    """A method that a node is configured to use, whether or not it works."""

    provider: Provider
    # The time from the start of a preemption or power-off until the fence is confirmed.
    action_ms: int = 0
    defects: tuple[FenceDefect, ...] = ()


class Remedy(StrEnum):
    RECORD = "record"  # `--failover` with `--mount=auto` records what runs
    BY_HAND = "by_hand"  # the detail says what to do


@dataclass(frozen=True, slots=True)
class Difference:
    """Something, such as a mount, that a failover uses on its owner, but would lack on the
    next owner because the failover's stored settings do not provide it."""

    group: ArrayId
    detail: Text
    remedy: Remedy
    missing_arrays: tuple[ArrayId, ...] = ()  # these would have to move with it
    prevents_start: bool = False


@dataclass(frozen=True, slots=True)
class NodeFacts:
    """One node's settings, and the defects that its checks have found.
    The forecast assumes that everything else on the node works."""

    age_ms: int = 0
    fencing: tuple[FenceMethod, ...] = ()
    members: tuple[MemberDefect, ...] = ()
    witness_problem: Text = ""
    agent_problem: Text = ""  # why the node takes no failover at all
    unfit: tuple[Unfitness, ...] = ()  # as in `ServicesObserved`: the writer tries this node last
    failing: tuple[Unfitness, ...] = ()  # the writer would try this node, and the start would fail
    journal_problem: Text = ""  # why the node could store no vote and no commit
    driver_problem: Text = ""  # why the node could start no array, whatever its members
    unheard: tuple[str, ...] = ()  # the voters to which the node has no working link
    has_cable: bool = False  # its cluster network can lose its carrier, which loopback cannot
    on_cable: tuple[ArrayId, ...] = ()  # the failovers whose address depends on the same cable
    differences: tuple[Difference, ...] = ()  # of the failovers that the node runs
    has_programs: bool | None = None  # it has a `start_program`; None if its daemon does not say
    memory_mib: int = 0  # what it has for the guests of all failovers; 0 if unknown


@dataclass(frozen=True, slots=True)
class Situation:
    """Everything from which a forecast predicts what the loss of a host, disk or link would do to
    the arrays. Nodes go by their names."""

    cluster: ClusterState
    arrays: Mapping[ArrayId, ArrayState]
    specs: tuple[NodeSpec, ...]
    timing: Timing
    writer: str
    alive: frozenset[str]  # the nodes that the writer hears, and the writer
    facts: Mapping[str, NodeFacts]  # a live node without an entry counts as having expired facts
    # The remaining fields are those of `NodeConfig`.
    path_retry_ms: int | None
    degraded_wait_ms: int
    arrays_outlive_daemon: bool


def difference_of(situation: Situation, failover: Failover) -> Difference | None:
    """Return the first difference that the failover's owner has found between what it runs and the
    failover's stored settings. Return None if no difference is known."""
    voter = situation.cluster.voter(failover.ownership.owner.node) if failover.ownership else None
    facts = situation.facts.get(voter.name) if voter else None
    return next((x for x in (facts.differences if facts else ()) if x.group == failover.key), None)
