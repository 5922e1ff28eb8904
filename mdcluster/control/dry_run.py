"""Reply data of `--dry-run`: the steps that each node would take, in order."""

from typing import NamedTuple


class NodePlan(NamedTuple):
    node: str
    steps: tuple[str, ...]


class ChangePlan(NamedTuple):
    """The plan for one change of a dry run. `first` lists the preparations, which may still fail.

    `entry` lists the state differences, and is empty if nothing would change. `commit` names the
    quorum that stores the change. `nodes` lists each node's steps after the commit. `release` says
    when blocked writes resume. `afterwards` lists automatic consequences, such as a recovery.
    """

    change: str
    first: tuple[NodePlan, ...] = ()
    entry: tuple[str, ...] = ()
    commit: str = ""
    nodes: tuple[NodePlan, ...] = ()
    release: str = ""
    afterwards: tuple[str, ...] = ()


class DryRunData(NamedTuple):
    """The result of a dry run. `waits` lists operations that must end before the first change.

    `sync` describes the copying that follows ("recover 251 MiB"). `risks` lists possible losses.
    """

    writer: str
    changes: tuple[ChangePlan, ...]
    waits: tuple[str, ...] = ()
    sync: str = ""
    risks: tuple[str, ...] = ()
