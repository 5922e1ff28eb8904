"""Assessment of array and cluster health, on which every health report is based. It does no I/O."""

from collections import defaultdict
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from mdcluster.control.arrays import ArrayDetail, ArrayWord, Health, MdstatArray, Waiting
from mdcluster.control.status import ClusterStatus, NodeRole
from mdcluster.core.cures import DEVICE, Hint, mdcadm, to_start
from mdcluster.core.model import ArrayId, ArrayState, DeviceId, MemberState, NodeId
from mdcluster.core.rules.bad_sectors import in_words, unreadable_in
from mdcluster.core.rules.hints import add_mirror, restore_mirror
from mdcluster.core.rules.sites import indispensable_sites
from mdcluster.core.rules.unowned import is_unowned
from mdcluster.core.view import NodeView
from mdcluster.core.waits import Cause
from mdcluster.core.why import fencing_ends
from mdcluster.requests.views import names_of
from mdcluster.requests.waits import with_cures

PROBLEMS_MAX: Final = 64
"""The most problems in one reply. The worst problems are kept."""
SHARED_AFTER_MS: Final = 500
"""Shorter waits are part of normal operation, and are not sent to other nodes."""
SLOW_MS: Final = 5000
MIGRATION_MS: Final = 900_000
"""A migration that takes this long has probably left a second owner behind by mistake."""

_OF_NODE: Final = frozenset({Cause.WRITER, Cause.LEASE, Cause.HUNG})
"""The causes that affect every array on the reporting node."""
_BLOCKING: Final = _OF_NODE | {
    *(Cause.PATH, Cause.SUSPENDED, Cause.UNRELEASED, Cause.CATCHING_UP),
    *(Cause.LEAVING, Cause.LEFT, Cause.UNKNOWN, Cause.REQUESTS),
}
"""The causes that make I/O wait or fail on the reporting node."""
_DEGRADING: Final = frozenset(
    {Cause.FENCING, Cause.MEMBER, Cause.UNGATED, Cause.FORK, Cause.RUNNER, Cause.RETRY}
    | {Cause.STATE_DIRECTORY, Cause.VOTE, Cause.IO_ERROR}
)
_DEGRADING_IF_SLOW: Final = frozenset(
    {Cause.ANSWER, Cause.APPLY, Cause.QUORUM, Cause.SUPERBLOCKS, Cause.HOLDS, Cause.RELEASE}
)
_ORDER: Final = (Health.BLOCKED, Health.DEGRADED, Health.HEALTHY)

_Finding = tuple[Health, Waiting]


class Condition(NamedTuple):
    """A health rating and its reasons. `serving` names the responsive nodes that run the array."""

    health: Health
    problems: tuple[Waiting, ...] = ()
    serving: tuple[str, ...] = ()


def _is_problem(wait: Waiting) -> bool:
    slow = wait.cause in _DEGRADING_IF_SLOW and wait.since_ms >= SLOW_MS
    slow = slow or (wait.cause == Cause.TWO_OWNERS and wait.since_ms >= MIGRATION_MS)
    return slow or wait.cause in _BLOCKING or wait.cause in _DEGRADING


def worth_sharing(waits: Iterable[Waiting]) -> tuple[Waiting, ...]:
    """Return the waits that other nodes need for their own health assessment."""
    lasting = (w for w in waits if w.since_ms >= SHARED_AFTER_MS and w.cause != Cause.WRITER)
    return tuple(w for w in lasting if _is_problem(w) or w.cause == Cause.SLOW)


class Assessment:
    """A health assessment from this node's waits (`local`) and its peers' (`shared`, by name).

    `absent` has the disks that this node no longer finds, so that no cure relies on them.
    """

    def __init__(
        self,
        view: NodeView,
        local: Iterable[Waiting],
        shared: Mapping[str, Iterable[Waiting]],
        absent: Container[DeviceId] = (),
    ) -> None:
        self._absent = absent
        self._view = view
        self._names = names_of(view)
        self._of_node: list[Waiting] = []
        self._by_subject: defaultdict[str, list[_Finding]] = defaultdict(list)
        local = tuple(local)
        self._slow = [wait for wait in local if wait.cause == Cause.SLOW]
        for wait in filter(_is_problem, local):
            is_mine = wait.cause != Cause.LEASE or wait.subject == view.name
            if wait.cause in _OF_NODE and is_mine:
                self._of_node.append(wait)
            else:
                blocks = wait.cause in _BLOCKING and (is_mine or view.role == "spectator")
                self._add(Health.BLOCKED if blocks else Health.DEGRADED, wait)
        for name, waits in sorted(shared.items()):
            for wait in waits:
                if wait.cause == Cause.SLOW:
                    self._slow.append(wait)
                    continue
                subject = name if wait.cause == Cause.HUNG else wait.subject
                told = wait._replace(subject=subject, reason=f"{wait.reason} (reported by {name})")
                self._add(Health.DEGRADED, told)

    def _add(self, health: Health, wait: Waiting) -> None:
        known = self._by_subject[wait.subject]
        if all(other.key != wait.key for _, other in known):
            known.append((health, wait))

    def of_array(self, state: ArrayState) -> Condition:
        serving = self._serving(state)
        return _condition(self._findings(state, serving), serving)

    def _serving(self, state: ArrayState) -> tuple[str, ...]:
        live = (life for life in state.running if life not in self._view.silent)
        return tuple(sorted(self._name(life.node) for life in live))

    def with_slow_members(
        self, waits: Iterable[Waiting], states: Iterable[ArrayState]
    ) -> tuple[Waiting, ...]:
        """Return the waits, with all nodes' reports of a slow member merged into one entry."""
        found = [wait for wait in waits if wait.cause != Cause.SLOW]
        for state in states if self._slow else ():
            for member in state.in_sync:
                if reports := [wait for wait in self._slow if member.device in wait.by]:
                    found.append(_slow_member(reports, self._serving(state)))
        return tuple(found)

    def of_arrays(self, states: Iterable[ArrayState]) -> dict[ArrayId, Condition]:
        return {state.uuid: self.of_array(state) for state in states}

    def of_cluster(self, status: ClusterStatus, states: Sequence[ArrayState]) -> Condition:
        found = [(Health.BLOCKED, wait) for wait in self._of_node]
        found += [(Health.DEGRADED, wait) for wait in (*_of_peers(status), *status.problems)]
        for state in states:
            condition = self.of_array(state)
            found += [(condition.health, wait) for wait in condition.problems]
        for health, wait in (one for known in self._by_subject.values() for one in known):
            found.append((Health.BLOCKED if wait.cause == Cause.FORK else health, wait))
        return _condition(found)

    def _name(self, node: NodeId) -> str:
        return self._names.get(node, node)

    def _findings(self, state: ArrayState, serving: tuple[str, ...]) -> list[_Finding]:
        view, found = self._view, self._about(state.name)
        is_voter = view.cluster.voter(view.me.node) is not None
        wanted_here = state.is_started_on(view.me.node) if is_voter else state.active
        if state.active or state.sync_only:
            health = Health.BLOCKED if wanted_here or state.sync_only else Health.DEGRADED
            found += [(health, wait) for wait in self._of_node]
        # A problem of a serving node, such as a lost lease, degrades the array.
        for name in serving:
            waits = (wait for _, wait in self._by_subject.get(name, ()))
            found += [(Health.DEGRADED, wait) for wait in waits if wait.cause in _OF_NODE]
        silences = (wait for _, wait in found if wait.cause in (Cause.FENCING, Cause.ANSWER))
        explained = {name for wait in silences for name in wait.by}
        for name in sorted({self._name(x.node) for x in view.silent.intersection(state.running)}):
            if name not in explained:
                text, ends = f"{name} ran it and does not answer", fencing_ends(name)
                found.append(
                    (Health.DEGRADED, Waiting(state.name, text, 0, Cause.ANSWER, (name,), ends))
                )
        absent_here = is_voter and wanted_here and view.me not in state.running
        if state.active and (absent_here or not serving):
            found.append((Health.BLOCKED, _not_served(state, view.name if serving else "")))
        if weakness := _single_point_of_failure(state, view.cluster.level, self._absent):
            found.append((Health.DEGRADED, weakness))
        if unreadable := unreadable_in(state):
            text = f"no member can supply these sectors, so reads fail: {in_words(unreadable)}"
            ends = "you overwrite them: restore the files that use them from a backup"
            found.append(
                (Health.DEGRADED, Waiting(state.name, text, 0, Cause.UNREADABLE, (), ends))
            )
        return found

    def _about(self, array: str) -> list[_Finding]:
        """Return the findings about an array, excluding those about a node of the same name."""
        of_nodes = (Cause.STATE_DIRECTORY, Cause.VOTE)
        return [one for one in self._by_subject.get(array, ()) if one[1].cause not in of_nodes]


def _condition(findings: Iterable[_Finding], serving: tuple[str, ...] = ()) -> Condition:
    """Rate the findings, worst first. Failing requests are listed after their possible causes."""
    ranked = sorted(findings, key=lambda x: (_ORDER.index(x[0]), x[1].cause == Cause.REQUESTS))
    problems = tuple(dict.fromkeys(with_cures(wait) for _, wait in ranked))[:PROBLEMS_MAX]
    return Condition(ranked[0][0] if ranked else Health.HEALTHY, problems, serving)


def _not_served(state: ArrayState, node: str) -> Waiting:
    text = (
        f"is started, but {node} does not serve it" if node else "is started, but no node serves it"
    )
    ends = "the array's other problems are fixed; it then starts automatically"
    return Waiting(state.name, text, 0, Cause.RUNNER, (node,) if node else (), ends)


def _single_point_of_failure(
    state: ArrayState, level: int, absent: Container[DeviceId]
) -> Waiting | None:
    """Return why the array lacks redundancy, or None if it survives losing any member or site."""
    name, by = state.name, tuple[str, ...]()
    if state.degraded:
        text = f"is degraded: {len(state.in_sync)} of {state.raid_disks} members are in sync"
        ends = _until_in_sync(state, level, absent)
    elif state.raid_disks == 1:
        text = "has no mirror"
        ends = Hint("you run ", add_mirror(state))
    elif state.suspect:
        text = f"a member may lack these sectors: {in_words(state.suspect)}"
        ends = Hint("their repair has finished", _before_sync(state, level))
    elif sites := indispensable_sites(state):
        by = tuple(m.device for m in state.in_sync if m.site == sites[0])
        text = f"site {sites[0]} has every copy of some data, which would be lost with it"
        cure = mdcadm(name, "--add", DEVICE, "--replace", by[-1], "--with", DEVICE)
        ends = Hint("you move a copy to a disk at another site: ", cure)
    else:
        return None
    return Waiting(name, text, 0, Cause.DEGRADED, by, ends)


def _until_in_sync(state: ArrayState, level: int, absent: Container[DeviceId]) -> str:
    states = {member.state for member in state.members}
    if state.snapshot is not None and state.degraded == 1:
        return Hint("you run ", mdcadm("--rejoin", state.snapshot.name))
    if MemberState.RECOVERING in states or (state.still and MemberState.SPARE in states):
        return Hint("the recovery has finished", _before_sync(state, level))
    return Hint("you ", restore_mirror(state, absent))


def _before_sync(state: ArrayState, level: int) -> str:
    if state.still:
        arguments = "--resume" if state.paused_s else "--readwrite", state.name
    elif not (state.active or is_unowned(state, level)):
        arguments = to_start(state.name, exclusive=state.exclusive)
    else:
        return ""
    return Hint(", which needs ", mdcadm(*arguments))


def _slow_member(reports: Sequence[Waiting], serving: Sequence[str]) -> Waiting:
    """Merge the reports. If only some nodes see the delay, blame their paths and not the disk."""
    nodes = sorted({wait.by[0] for wait in reports})
    where, ends = ", ".join(nodes), "the disk or the path to it is faster"
    if unaffected := [node for node in serving if node not in nodes]:
        text = f"not on {', '.join(unaffected)}, so the path is slow"
        ends = f"the path from {where} is faster; check its cables, ports and multipath -ll"
    elif len(nodes) > 1:
        text = "every node sees that, so the disk or its storage box is slow"
        ends = "the disk is faster; check the storage box, or replace the disk"
    else:
        text = "no other node runs the array"
    by = (*nodes, reports[0].by[-1])
    return reports[0]._replace(reason=f"{reports[0].reason}; {text}", by=by, ends=ends)


def _of_peers(status: ClusterStatus) -> Iterator[Waiting]:
    for node in (one for one in status.nodes if one.role is not NodeRole.SPECTATOR):
        if not node.alive or node.suspect:
            ends = "its daemon runs and can be reached"
            yield Waiting(node.name, "does not answer", 0, Cause.ANSWER, (node.name,), ends)
        elif not all(link.up for link in node.links):
            ends = "that network is repaired; mdcadm --cluster names the link"
            yield Waiting(node.name, "a link to it is down", 0, Cause.LINK, (node.name,), ends)
    if status.witness and status.witness.warning:
        yield Waiting("witness", status.witness.warning, 0, Cause.WITNESS, (), "that is fixed")


def word_for(word: ArrayWord, condition: Condition) -> ArrayWord:
    """Return "active" instead of "clean" if the array has any problem besides being degraded."""
    troubled = any(wait.cause != Cause.DEGRADED for wait in condition.problems)
    return ArrayWord.ACTIVE if troubled and word is ArrayWord.CLEAN else word


def in_detail(detail: ArrayDetail, condition: Condition) -> ArrayDetail:
    return detail._replace(state=word_for(detail.state, condition), **condition._asdict())


def in_mdstat(array: MdstatArray, condition: Condition | None) -> MdstatArray:
    """Add the health to a row. An unchanged row is returned itself, so its text stays cached."""
    condition = condition or Condition(Health.HEALTHY)
    causes = tuple(dict.fromkeys(str(wait.cause) for wait in condition.problems))
    if (array.health, array.causes) == (condition.health, causes):
        return array
    word = word_for(array.state, condition)
    return array._replace(state=word, health=condition.health, causes=causes)
