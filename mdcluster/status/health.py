"""Rating of arrays and the cluster as healthy, degraded or blocked, for all health reports."""

from collections import defaultdict
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from mdcluster.control.arrays import (
    ArrayDetail,
    ArrayStateName,
    Health,
    MdstatArray,
    SyncInfo,
    SyncState,
    WaitInfo,
)
from mdcluster.control.status import ClusterStatus, NodeInfo, NodeRole
from mdcluster.core.model.array import ArrayState, MemberState
from mdcluster.core.model.cures import DEVICE, Hint, cures_of, mdcadm, start_arguments
from mdcluster.core.model.ids import ArrayId, DeviceId, NodeId
from mdcluster.core.model.waits import WaitCause
from mdcluster.core.rules.copies import overwritten
from mdcluster.core.rules.copies.records import Copies
from mdcluster.core.rules.copies.returns import Return, failed_by_errors
from mdcluster.core.rules.geometry import survives_without
from mdcluster.core.rules.hints import (
    absent_members_text,
    add_mirror_command,
    restore_mirror_hint,
    with_syncs_allowed,
)
from mdcluster.core.rules.site_placement import mirrors_at_one_site, site_conflict, sites_of
from mdcluster.core.rules.snapshots import assignable_roles
from mdcluster.core.rules.sync.bad_sectors import format_ranges, unreadable_ranges
from mdcluster.core.rules.sync.unowned import is_unowned
from mdcluster.core.view import NodeView
from mdcluster.core.writer.auto_re_add import first_re_add_delay_ms
from mdcluster.core.writer.waits import fencing_hint, restarted_node_texts
from mdcluster.status.failover.cures import adapt_wait
from mdcluster.status.views import array_states, connected_nodes, node_names
from mdcluster.status.wait_ages import with_cures

PROBLEMS_MAX: Final = 64
"""The limit on health problems in one reply. The least severe are dropped."""
SHARE_WAIT_AFTER_MS: Final = 500
"""A wait is sent to other nodes only after this time, since brief waits are normal."""
WAIT_DEGRADES_AFTER_MS: Final = 5000
LIVE_MIGRATION_MAX_MS: Final = 900_000
"""After this time, an exclusive array that is still active on two nodes counts as a problem."""
_MOVE_MAX_MS: Final = 60_000
"""After this time, a failover that still starts, stops or cannot move counts as a problem."""

_NODE_WIDE_CAUSES: Final = frozenset({WaitCause.WRITER, WaitCause.LEASE, WaitCause.HUNG})
"""The causes of waits that affect every array on the waiting node."""
_BLOCKING_CAUSES: Final = _NODE_WIDE_CAUSES | {
    *(WaitCause.PATH, WaitCause.SUSPENDED, WaitCause.WRITES_BLOCKED, WaitCause.CATCHING_UP),
    *(WaitCause.LEAVING, WaitCause.LEFT, WaitCause.UNKNOWN, WaitCause.REQUESTS),
    WaitCause.FAILOVER,
}
"""The causes of waits during which I/O stalls or fails on the waiting node."""
_DEGRADING_CAUSES: Final = frozenset(
    {
        WaitCause.FENCING,
        WaitCause.MEMBER,
        WaitCause.UNGATED,
        WaitCause.FORK,
        WaitCause.NOT_RUNNING,
        WaitCause.RETRY,
        WaitCause.GUEST,
    }
    | {WaitCause.STATE_DIRECTORY, WaitCause.VOTE, WaitCause.IO_ERROR, WaitCause.CRASHING}
)
_DEGRADING_CAUSES_IF_LONG: Final = frozenset(
    {
        WaitCause.ANSWER,
        WaitCause.APPLY,
        WaitCause.QUORUM,
        WaitCause.SUPERBLOCKS,
        WaitCause.SUSPENDING,
        WaitCause.RELEASE,
    }
)
_WORST_FIRST: Final = (Health.BLOCKED, Health.DEGRADED, Health.HEALTHY)

_Finding = tuple[Health, WaitInfo]


class HealthReport(NamedTuple):
    """A health rating and its reasons. `serving` names the responsive nodes that run the array."""

    health: Health
    problems: tuple[WaitInfo, ...] = ()
    serving: tuple[str, ...] = ()
    sync_is_queued: bool = False


def _is_problem(wait: WaitInfo) -> bool:
    slow = wait.cause in _DEGRADING_CAUSES_IF_LONG and wait.since_ms >= WAIT_DEGRADES_AFTER_MS
    slow = slow or (wait.cause == WaitCause.TWO_OWNERS and wait.since_ms >= LIVE_MIGRATION_MAX_MS)
    slow = slow or (wait.cause == WaitCause.MOVING and wait.since_ms >= _MOVE_MAX_MS)
    return slow or wait.cause in _BLOCKING_CAUSES or wait.cause in _DEGRADING_CAUSES


def waits_to_share(waits: Iterable[WaitInfo]) -> tuple[WaitInfo, ...]:
    """Return the waits that other nodes need in order to report on their arrays."""
    # Each node sees these itself.
    known = WaitCause.WRITER, WaitCause.FAILOVER, WaitCause.MOVING, WaitCause.GUEST
    lasting = (w for w in waits if w.since_ms >= SHARE_WAIT_AFTER_MS and w.cause not in known)
    return tuple(
        w for w in lasting if _is_problem(w) or w.cause in (WaitCause.SLOW, WaitCause.QUEUED)
    )


def without_own_fencing(waits: Iterable[WaitInfo], name: str) -> tuple[WaitInfo, ...]:
    """Replace the advice to declare the node `name` fenced, for the reports on that node."""
    cure = mdcadm("--fence-ack", name, risky=True)
    ends = (
        "a writer has heard from this node, or has confirmed its restart; if it lasts, see --why "
        "on another node"
    )
    return tuple(
        wait._replace(ends=ends, cures=()) if cure in (wait.cures or cures_of(wait.ends)) else wait
        for wait in waits
    )


class HealthAssessment:
    """Rates health from this node's waits (`local`) and from `peer_waits` (by node name).

    No recommended command uses the `missing_disks`, which this node no longer finds.
    A member without an entry in `paths` is named only by its number.
    """

    def __init__(
        self,
        view: NodeView,
        local: Iterable[WaitInfo],
        peer_waits: Mapping[str, Iterable[WaitInfo]],
        missing_disks: Container[DeviceId] = (),
        paths: Mapping[DeviceId, str] | None = None,
    ) -> None:
        self._missing_disks, self._paths = missing_disks, paths or {}
        self._view = view
        self._names = node_names(view)
        self._node_wide_waits: list[WaitInfo] = []
        self._findings_by_name: defaultdict[str, list[_Finding]] = defaultdict(list)
        local = tuple(local)
        self._slow_member_waits = [wait for wait in local if wait.cause == WaitCause.SLOW]
        self._queued_arrays = {wait.subject for wait in local if wait.cause == WaitCause.QUEUED}
        for wait in filter(_is_problem, local):
            is_mine = wait.cause != WaitCause.LEASE or wait.subject == view.name
            if wait.cause in _NODE_WIDE_CAUSES and is_mine:
                self._node_wide_waits.append(wait)
            elif wait.cause == WaitCause.CATCHING_UP and self._is_steady(wait.subject):
                # Only changes wait, which is normal for a moment after a restart.
                if wait.since_ms >= WAIT_DEGRADES_AFTER_MS:
                    self._add_finding(Health.DEGRADED, wait)
            else:
                blocks = wait.cause in _BLOCKING_CAUSES and (is_mine or view.role == "spectator")
                self._add_finding(Health.BLOCKED if blocks else Health.DEGRADED, wait)
        for name, waits in sorted(peer_waits.items()):
            for wait in waits:
                if wait.cause == WaitCause.SLOW:
                    self._slow_member_waits.append(wait)
                    continue
                if wait.cause == WaitCause.QUEUED:
                    self._queued_arrays.add(wait.subject)
                    continue
                subject = name if wait.cause == WaitCause.HUNG else wait.subject
                reported = wait._replace(
                    subject=subject, reason=f"{wait.reason} (reported by {name})"
                )
                self._add_finding(Health.DEGRADED, reported)

    def _is_steady(self, name: str) -> bool:
        steady = self._view.steady_arrays
        return any(x.name == name and x.uuid in steady for x in array_states(self._view))

    def _add_finding(self, health: Health, wait: WaitInfo) -> None:
        if self._is_maintenance(wait):
            return
        known = self._findings_by_name[wait.subject]
        if all(other.key != wait.key for _, other in known):
            known.append((health, wait))

    def _is_maintenance(self, wait: WaitInfo) -> bool:
        """Return whether a drained node misses a disk of an array that only other nodes run.
        That happens to a drained writer, since the writer reads and writes all members."""
        is_about_disk = wait.cause in (WaitCause.MEMBER, WaitCause.SUPERBLOCKS)
        if not (is_about_disk and wait.by[1:] and wait.by[0] in self._view.cluster.drained):
            return False
        states = (state for state in array_states(self._view) if state.name == wait.subject)
        users = {self._node_name(one.node) for state in states for one in state.running}
        return bool(users) and wait.by[0] not in users

    def rate_array(self, state: ArrayState) -> HealthReport:
        serving = self._serving_nodes(state)
        report = self._rate(self._findings(state, serving), serving)
        return report._replace(sync_is_queued=True) if state.name in self._queued_arrays else report

    def rate_snapshot(self, name: str) -> HealthReport:
        return self._rate(self._findings_about(name))

    def _serving_nodes(self, state: ArrayState) -> tuple[str, ...]:
        view = self._view
        live = [incarnation.node for incarnation in state.running if incarnation not in view.silent]
        if view.writer in (None, view.me.node) or view.all_suspended:
            # `silent` omits a node whose removal is stored here, but lacks a quorum.
            live = [node for node in live if node in connected_nodes(view)]
        return tuple(sorted(map(self._node_name, live)))

    def with_slow_members(
        self, waits: Iterable[WaitInfo], states: Iterable[ArrayState]
    ) -> tuple[WaitInfo, ...]:
        """Return `waits`, with all nodes' reports of the same slow member merged into one wait."""
        found = [wait for wait in waits if wait.cause != WaitCause.SLOW]
        for state in states if self._slow_member_waits else ():
            for member in state.in_sync:
                if reports := [
                    wait for wait in self._slow_member_waits if member.device in wait.by
                ]:
                    found.append(_merge_slow_member_waits(reports, self._serving_nodes(state)))
        return tuple(found)

    def rate_arrays(self, states: Iterable[ArrayState]) -> dict[ArrayId, HealthReport]:
        return {state.uuid: self.rate_array(state) for state in states}

    def rate_cluster(self, status: ClusterStatus, states: Sequence[ArrayState]) -> HealthReport:
        found = [(Health.BLOCKED, wait) for wait in self._node_wide_waits]
        problems = (*self._peer_problems(status), *status.problems)
        found += [(Health.DEGRADED, wait) for wait in problems]
        for state in states:
            report = self.rate_array(state)
            found += [(report.health, wait) for wait in report.problems]
        for health, wait in (one for known in self._findings_by_name.values() for one in known):
            found.append((Health.BLOCKED if wait.cause == WaitCause.FORK else health, wait))
        return self._rate(found)

    def _rate(self, findings: Iterable[_Finding], serving: tuple[str, ...] = ()) -> HealthReport:
        """Rate by the worst problem. List failing I/O after the problems that may cause it."""
        ranked = sorted(
            findings, key=lambda x: (_WORST_FIRST.index(x[0]), x[1].cause == WaitCause.REQUESTS)
        )
        if not ranked:
            return HealthReport(Health.HEALTHY, (), serving)
        adapted = (adapt_wait(with_cures(wait), self._view) for _, wait in ranked)
        waits = without_own_fencing(adapted, self._view.name)
        return HealthReport(ranked[0][0], tuple(dict.fromkeys(waits))[:PROBLEMS_MAX], serving)

    def _peer_problems(self, status: ClusterStatus) -> Iterator[WaitInfo]:
        for node in status.nodes:
            name = node.name
            if node.role is NodeRole.SPECTATOR or name == status.node:
                continue
            if not node.alive or node.suspect:
                text, ends = self._why_unheard(node)
                yield WaitInfo(name, text, 0, WaitCause.ANSWER, (name,), ends)
            elif down := [link.remote for link in node.links if not link.up]:
                text = f"a link to it is down: from {status.node} to {' and '.join(down)}"
                ends = "that network is repaired"
                yield WaitInfo(name, text, 0, WaitCause.LINK, (name,), ends)
        if warning := status.witness and status.witness.warning:
            yield WaitInfo("witness", warning, 0, WaitCause.WITNESS, (), "that is fixed")

    def _why_unheard(self, node: NodeInfo) -> tuple[str, str]:
        """Return the reason and the end of the problem of an absent or suspect node."""
        if any(self._node_name(x.node) == node.name for x in self._view.replaced):
            return restarted_node_texts("the node")[0], "the writer has fenced it"
        if node.alive and node.state == "fenced":
            return "the node is connected, but fenced", "it has restarted"
        if node.alive:  # A new writer suspects every node until that node's first answer.
            return "the node is connected, but has not answered the writer", "it answers"
        if node.name in map(self._node_name, self._view.up):
            return "the node is connected, but with a new identity", "that identity is admitted"
        notes = {"stopped": ", and runs no array", "fenced": ", and is fenced"}
        text = "the node does not answer" + notes.get(node.state, "")
        return text, "its daemon runs and can be reached"

    def _node_name(self, node: NodeId) -> str:
        return self._names.get(node, node)

    def _findings(self, state: ArrayState, serving: tuple[str, ...]) -> list[_Finding]:
        view, found = self._view, self._findings_about(state.name)
        is_voter = view.cluster.voter(view.me.node) is not None
        wanted_here = state.is_started_on(view.me.node) if is_voter else state.active
        if state.active or state.sync_only:
            health = Health.BLOCKED if wanted_here or state.sync_only else Health.DEGRADED
            found += [(health, wait) for wait in self._node_wide_waits]
        # A problem of any node that runs the array, such as a lost I/O lease, degrades the array.
        for name in serving:
            waits = (wait for _, wait in self._findings_by_name.get(name, ()))
            found += [(Health.DEGRADED, wait) for wait in waits if wait.cause in _NODE_WIDE_CAUSES]
        silences = (
            wait for _, wait in found if wait.cause in (WaitCause.FENCING, WaitCause.ANSWER)
        )
        explained = {name for wait in silences for name in wait.by}
        silent = {self._node_name(x.node): x for x in state.running if x in view.silent}
        for name in sorted(silent.keys() - explained):
            text, ends = f"{name} does not answer, and is not fenced yet", fencing_hint(name)
            if silent[name] in view.replaced:
                text, ends = restarted_node_texts(name)
            wait = WaitInfo(state.name, text, 0, WaitCause.ANSWER, (name,), ends)
            found.append((Health.DEGRADED, wait))
        absent_here = is_voter and wanted_here and view.me not in state.running
        if state.active and (absent_here or not serving):
            found.append((Health.BLOCKED, _not_running_wait(state, view.name if serving else "")))
        found += [(Health.DEGRADED, wait) for wait in self._redundancy_problems(state)]
        if unreadable := unreadable_ranges(state):
            text = f"no member can supply these sectors, so reads fail: {format_ranges(unreadable)}"
            ends = "you overwrite them: restore the files that use them from a backup"
            wait = WaitInfo(state.name, text, 0, WaitCause.UNREADABLE, (), ends)
            found.append((Health.DEGRADED, wait))
        return found

    def _redundancy_problems(self, state: ArrayState) -> list[WaitInfo]:
        weakness = _single_point_of_failure(state, self._view, self._missing_disks, self._paths)
        if weakness is None:
            return []
        findings = self._findings_about(state.snapshot.name) if state.snapshot else ()
        damage = [
            wait
            for _, wait in findings
            if any(map(state.is_snapshot_member, map(DeviceId, wait.by)))
        ]
        if damage and state.degraded == 1:  # `--rejoin` would be refused.
            weakness = weakness._replace(ends="the snapshot's disk has rejoined, or is replaced")
        if state.degraded and self._lacks_source(state):
            weakness = weakness._replace(ends="the last copy is usable again, and gets a mirror")
        return [*damage, weakness]

    def _lacks_source(self, state: ArrayState) -> bool:
        """Return whether a last copy has a problem without a harmless cure, so no sync can run."""
        waits = (with_cures(wait) for _, wait in self._findings_about(state.name))
        faults = (wait for wait in waits if wait.cures or wait.cause == WaitCause.PATH)
        grave = (wait for wait in faults if all(cure.risky for cure in wait.cures))
        return not survives_without(state, *(DeviceId(one) for wait in grave for one in wait.by))

    def _findings_about(self, array: str) -> list[_Finding]:
        """Return the problems of an array, excluding those of a node with the same name."""
        of_nodes = (WaitCause.STATE_DIRECTORY, WaitCause.VOTE, WaitCause.CRASHING)
        return [
            one for one in self._findings_by_name.get(array, ()) if one[1].cause not in of_nodes
        ]


def _not_running_wait(state: ArrayState, node: str) -> WaitInfo:
    text = "the array is started, but " + (
        f"{node} does not serve it" if node else "no node serves it"
    )
    ends = "the array's other problems are fixed; it then starts automatically"
    return WaitInfo(state.name, text, 0, WaitCause.NOT_RUNNING, (node,) if node else (), ends)


def _single_point_of_failure(
    state: ArrayState, view: NodeView, absent: Container[DeviceId], paths: Mapping[DeviceId, str]
) -> WaitInfo | None:
    """Return why the array lacks redundancy, or None if it survives losing any member or site."""
    name, by = state.name, tuple[str, ...]()
    if state.degraded:
        count = f"{len(state.in_sync)} of {state.raid_disks}"
        text = f"the array is degraded: {count} members are in sync"
        if members := absent_members_text(state, paths):
            text += f"; {members}"
        if site := _needed_site_text(state, paths):
            text += f"; {site}"
        ends = _degraded_advice(state, view, absent)
    elif state.raid_disks == 1:
        text = "the array has no mirror"
        ends = Hint("you run ", add_mirror_command(state))
    elif state.suspect_ranges:
        text = f"a member may lack these sectors: {format_ranges(state.suspect_ranges)}"
        ends = Hint("their repair has finished", _sync_prerequisite_text(state))
    elif mirrors := mirrors_at_one_site(state):
        by = tuple(m.device for m in mirrors)
        text = f"site {mirrors[0].site} has every copy of some data, which would be lost with it"
        cure = mdcadm(name, "--add", DEVICE, "--replace", by[-1], "--with", DEVICE)
        ends = Hint("you move a copy to a disk at another site: ", with_syncs_allowed(state, cure))
    else:
        return None
    return WaitInfo(name, text, 0, WaitCause.DEGRADED, by, ends)


def _needed_site_text(state: ArrayState, paths: Mapping[DeviceId, str]) -> str:
    """Name the sites whose disks may take a vacant role, or return '' if any site will do."""
    fitting = sites_of(
        member
        for role in assignable_roles(state)
        for member in state.members
        if not site_conflict(state, replace(member, role=role))
    )
    others = sites_of(state.members) - fitting
    if not (fitting and others):
        return ""
    text = f"the missing copy needs a disk at site {' or '.join(sorted(fitting))}"
    for spare in state.members:
        if spare.state is MemberState.SPARE and spare.site in others:
            name = paths.get(spare.device, spare.device)
            return f"{text}, so the spare {name} at {spare.site} stays idle"
    return text


def _degraded_advice(state: ArrayState, view: NodeView, absent: Container[DeviceId]) -> str:
    states = {member.state for member in state.members}
    if state.snapshot is not None and state.degraded == 1:
        return Hint("you run ", with_syncs_allowed(state, mdcadm("--rejoin", state.snapshot.name)))
    if MemberState.RECOVERING in states or (state.sync_blocked and MemberState.SPARE in states):
        return Hint("the recovery has finished", _sync_prerequisite_text(state))
    gone = (member.device for member in state.in_sync if member.device in absent)
    if not (state.running or survives_without(state, *gone)):
        return f"the last copy is found again, and gets a mirror; {overwritten.SEE_MANUAL}"
    if _count_automatic_re_adds(state, view) >= state.degraded:
        text = "the failed member returns and is re-added automatically; if you cannot wait, "
        return Hint(text, restore_mirror_hint(state, absent))
    return Hint("you ", restore_mirror_hint(state, absent))


def _count_automatic_re_adds(state: ArrayState, view: NodeView) -> int:
    """Count the failed members that the writer will re-add by itself.

    The writer's settings are unknown here, so assume that they equal this node's.
    """
    if state.sync_blocked or not (state.running or is_unowned(state)):
        return 0
    policy = view.re_add_delay_ms, view.re_add_only_after_site_loss
    with_role = Return.BY_BITMAP, Return.BY_FULL_RECOVERY
    covered = (m for m, verdict in failed_by_errors(Copies(state)) if verdict in with_role)
    return sum(first_re_add_delay_ms(member, *policy) is not None for member in covered)


def _sync_prerequisite_text(state: ArrayState) -> str:
    if state.sync_blocked:
        arguments = "--resume" if state.paused_since_s else "--readwrite", state.name
    elif not (state.active or is_unowned(state)):
        arguments = start_arguments(state.name, exclusive=state.exclusive)
    else:
        return ""
    return Hint(", which needs ", mdcadm(*arguments))


def _merge_slow_member_waits(reports: Sequence[WaitInfo], serving: Sequence[str]) -> WaitInfo:
    """Merge reports of one slow member. If only some nodes see the delay, blame their paths."""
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


def state_with_health(state: ArrayStateName, report: HealthReport) -> ArrayStateName:
    """Return "active" instead of "clean" if the array has any problem besides being degraded."""
    troubled = any(wait.cause != WaitCause.DEGRADED for wait in report.problems)
    return ArrayStateName.ACTIVE if troubled and state is ArrayStateName.CLEAN else state


def detail_with_health(detail: ArrayDetail, report: HealthReport) -> ArrayDetail:
    return detail._replace(
        state=state_with_health(detail.state, report),
        health=report.health,
        problems=report.problems,
        serving=report.serving,
        sync=_delayed(detail.sync) if report.sync_is_queued else detail.sync,
    )


def _delayed(sync: SyncInfo | None) -> SyncInfo | None:
    return sync and sync._replace(state=SyncState.PENDING, speed_kib=0, eta_s=None, delayed=True)


def mdstat_with_health(array: MdstatArray, report: HealthReport | None) -> MdstatArray:
    """Add `report` to `array`. Without a change, return `array` itself so its text stays cached."""
    report = report or HealthReport(Health.HEALTHY)
    causes = tuple(dict.fromkeys(str(wait.cause) for wait in report.problems))
    if report.sync_is_queued:
        array = array._replace(sync=_delayed(array.sync))
    if (array.health, array.causes) == (report.health, causes):
        return array
    state = state_with_health(array.state, report)
    return array._replace(state=state, health=report.health, causes=causes)
