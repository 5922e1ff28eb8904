"""Reply data of `--dry-run`: the steps that each node would take, in order."""

from mdcluster.control.named_tuples import NamedTuple


class NodePlan(NamedTuple):
    node: str
    steps: tuple[str, ...]


class ChangePlan(NamedTuple):
    change: str
    first: tuple[NodePlan, ...] = ()  # preparations before the commit, which may fail
    entry: tuple[str, ...] = ()  # the changes to the replicated state, if any
    commit: str = ""  # describes the quorum that would store the change
    nodes: tuple[NodePlan, ...] = ()  # each node's steps after the commit
    release: str = ""  # says when blocked writes would resume
    afterwards: tuple[str, ...] = ()  # automatic consequences, such as a recovery


class DryRunData(NamedTuple):
    writer: str
    changes: tuple[ChangePlan, ...]
    waits: tuple[str, ...] = ()  # operations that must end before the first change
    sync: str = ""  # the copying that would follow, such as "recover 251 MiB"
    risks: tuple[str, ...] = ()  # the losses that the changes could cause
    moves: tuple[str, ...] = ()  # the failovers' expected moves, such as "move data to beta"
