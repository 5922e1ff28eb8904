"""Alerts derived from the difference between two polls of the cluster. This module does no I/O.

Alerts come from states, not from events, so the next poll finds a change even if its event was
missed. The alert names and rules follow mdadm 4.2, Monitor.c (check_array).
"""

from collections import deque
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from mdcluster.control.arrays import (
    ArrayStateName,
    Health,
    MdstatArray,
    MemberInfo,
    MemberStateName,
    SyncState,
    count_in_sync,
)
from mdcluster.control.status import ClusterStatus
from mdcluster.core.model.ids import CLUSTER_KEY
from mdcluster.tools.monitor.failovers import FailoverAlerts
from mdcluster.tools.output import array_path
from mdcluster.tools.render.advice import reasons_without_writer, root_reason
from mdcluster.tools.render.health import describe_wait

NO_WRITER_ALERT_MS: Final = 30_000
"""Time without a writer before a NoWriter alert. An election takes only a second or two."""
WAITING_ALERT_MS: Final = 60_000
DAEMON_LOST_ALERT_MS: Final = 10_000
BLOCKED_ALERT_MS: Final = 30_000
UNHEALTHY_ALERT_MS: Final = 15_000
_UNCHECKED_ALERT_MS: Final = 120_000
"""A starting daemon asks each power switch in turn, and that routine work must raise no alert."""
KEPT_ALERTS_MAX: Final = 256

MAILED_EVENTS: Final = (
    *("Fail", "FailSpare", "DegradedArray", "SparesMissing", "TestMessage"),
    *("NodeLost", "NoWriter", "Waiting", "DaemonLost", "Forked", "Blocked"),
    *("Unhealthy", "SlowMember", "FailoverMoved", "FailoverFailed", "FailoverStuck"),
    *("GuestDown", "GuestCrashed"),
)
_CRITICAL_EVENTS: Final = (
    *("Fail", "FailSpare", "DegradedArray", "DeviceDisappeared"),
    *("NodeLost", "NoWriter", "DaemonLost", "Forked", "Blocked", "Unhealthy"),
    *("FailoverFailed", "FailoverStuck", "GuestDown"),
)
_WARNING_EVENTS: Final = (
    *("Rebuild", "SparesMissing", "Waiting", "WriterChanged", "SlowMember"),
    *("FailoverMoved", "GuestCrashed"),
)
_INTENDED_WAIT_CAUSES: Final = ("paused", "readonly", "clone", "maintenance", "unfinished")
"""Causes of waits that an administrator has requested. They raise no `Waiting` alert."""
_CAUSES_WITH_OWN_ALERT: Final = frozenset({"answer", "fencing", "writer", "fork", "slow", "guest"})
"""The causes of waits that have their own alert: NodeLost, NoWriter, Forked, SlowMember or
GuestDown."""
_URGENT_CAUSES: Final = frozenset({"requests", "io_error", "unreadable", "degraded"})
"""Causes that a failover cannot produce, so the `Blocked` alert for them is sent without delay."""
_START_STOP_EVENTS: Final = ("NewArray", "DeviceDisappeared")
_SPARE_STATES: Final = (MemberStateName.SPARE, MemberStateName.RECOVERING)


class Alert(NamedTuple):
    event: str  # the alert's name, such as "DegradedArray"
    device: str  # the array's device, or the cluster's name
    member: str = ""  # a member's path or a node's name
    extra: str = ""  # free text
    local: bool = False  # Even a non-writer sends this, as other nodes may not see the problem.
    member_uuid: str = ""  # Unlike the member's path, this is the same on all nodes.

    @property
    def severity(self) -> str:
        """The level that mdadm's manual assigns: "critical", "warning" or "info"."""
        if self.event in _CRITICAL_EVENTS:
            return "critical"
        return "warning" if self.event.startswith(_WARNING_EVENTS) else "info"

    @property
    def program_detail_argument(self) -> str:
        """The third argument for mdadm's `--program`: the member, or a space and `extra`."""
        return self.member or (f" {self.extra}" if self.extra else "")


class ClusterPoll(NamedTuple):
    status: ClusterStatus
    arrays: tuple[MdstatArray, ...]


class MonitorOptions(NamedTuple):
    names: frozenset[str] = frozenset()  # the arrays to watch, by name or UUID
    scan: bool = False  # `--scan`: watch all arrays and the cluster itself
    increment_percent: int = 20  # the progress between two RebuildNN alerts
    spares: Mapping[str, int] = {}  # expected spare counts, from mdadm.conf
    test: bool = False  # `--test`: send a TestMessage alert for each array

    def watches(self, array: MdstatArray) -> bool:
        return self.scan or bool({array.name, array.uuid} & self.names)


class AlertDetector:
    """Turns successive polls into alerts. All times must come from a monotonic clock.

    The first poll reports each problem at once, unless `polls_again` promises further polls.
    """

    def __init__(self, options: MonitorOptions, polls_again: bool = False) -> None:
        self._options, self._polls_again = options, polls_again
        self._failovers = FailoverAlerts(polls_again=polls_again)
        self._last_poll: ClusterPoll | None = None
        self._last_status_with_writer: ClusterStatus | None = None
        self._no_writer_since_ms: int | None = None
        self._no_writer_reported = False
        self._waits_reported: frozenset[object] = frozenset()
        self._daemon_lost_since_ms: int | None = None
        self._daemon_lost_reported = False
        self._blocked_since_ms: dict[str, int] = {}
        self._blocked_reported: set[str] = set()
        self._problem_since_ms: dict[tuple[str, str], int] = {}
        self._problems_reported: set[tuple[str, str]] = set()

    @property
    def has_pending_alert(self) -> bool:
        """Whether an unreported problem will raise an alert if it lasts long enough."""
        unreported = self._problem_since_ms.keys() - self._problems_reported
        return bool(unreported or self._blocked_since_ms.keys() - self._blocked_reported)

    def on_poll(self, poll: ClusterPoll, now_ms: int) -> list[Alert]:
        before, self._last_poll = self._last_poll, poll
        alerts = list(self._daemon_back_alerts(poll))
        if self._options.scan:
            alerts += self._cluster_alerts(poll, now_ms)
        old = {array.uuid: array for array in before.arrays} if before is not None else {}
        new = [array for array in poll.arrays if self._options.watches(array)]
        for array in new:
            if before is None:
                alerts += self._initial_alerts(array)
            else:
                alerts += self._array_alerts(old.get(array.uuid), array)
        alerts += _new_wait_alerts(before, poll, new, "fork", "Forked")
        is_only_poll = before is None and not self._polls_again
        alerts += self._blocked_alerts(new, poll.status, now_ms, first=is_only_poll)
        alerts += self._health_alerts(poll, new, now_ms, first=is_only_poll)
        alerts += _new_wait_alerts(before, poll, new, "slow", "SlowMember")
        gone = set(old) - {array.uuid for array in poll.arrays}
        for array in (old[uuid] for uuid in sorted(gone)):
            if self._options.watches(array) and _is_active(array):
                alerts.append(Alert("DeviceDisappeared", array_path(array.name)))
        if before is None:
            found = {name for array in new for name in (array.name, array.uuid)}
            missing = sorted(self._options.names - found)
            alerts += [Alert("DeviceDisappeared", array_path(name)) for name in missing]
        # A failover stops and starts its arrays at each move, and has its own alerts.
        moving = {array_path(x.array) for info in poll.status.failovers for x in info.volumes}
        alerts = [x for x in alerts if x.device not in moving or x.event not in _START_STOP_EVENTS]
        return [*alerts, *self._failover_alerts(poll.status, new, now_ms, first=before is None)]

    def _failover_alerts(
        self, status: ClusterStatus, arrays: list[MdstatArray], now_ms: int, *, first: bool
    ) -> Iterator[Alert]:
        names = {array.name for array in arrays}
        watched = (info for info in status.failovers if any(x.array in names for x in info.volumes))
        lost = {node.name for node in status.nodes if node.state in ("silent", "fenced")}
        for event, name, text in self._failovers.on_poll(watched, now_ms, lost, first=first):
            yield Alert(event, array_path(name), extra=text)

    def on_poll_failed(self, why: str, now_ms: int) -> list[Alert]:
        if self._daemon_lost_since_ms is None:
            self._daemon_lost_since_ms = now_ms
        if self._daemon_lost_reported or now_ms - self._daemon_lost_since_ms < DAEMON_LOST_ALERT_MS:
            return []
        self._daemon_lost_reported = True
        name = self._last_poll.status.name if self._last_poll is not None else "mdcluster"
        return [Alert("DaemonLost", name, extra=why, local=True)]

    def _daemon_back_alerts(self, poll: ClusterPoll) -> Iterator[Alert]:
        if self._daemon_lost_reported:
            yield Alert("DaemonBack", poll.status.name, poll.status.node, local=True)
        self._daemon_lost_since_ms, self._daemon_lost_reported = None, False

    def _cluster_alerts(self, poll: ClusterPoll, now_ms: int) -> Iterator[Alert]:
        status, name = poll.status, poll.status.name
        yield from self._no_writer_alerts(status, now_ms)
        waiting = (
            w
            for w in status.waiting
            if w.cause not in (*_INTENDED_WAIT_CAUSES, "fork", "slow", "failover")
        )
        long = {w.key: w for w in waiting if w.since_ms >= WAITING_ALERT_MS}
        arrays = {array.name for array in poll.arrays}
        for key, wait in long.items():
            if key not in self._waits_reported:
                device = array_path(wait.subject) if wait.subject in arrays else name
                is_named = wait.subject in arrays or wait.subject == CLUSTER_KEY
                text = wait.reason if is_named else f"{wait.subject}: {wait.reason}"
                yield Alert("Waiting", device, extra=text)
        self._waits_reported = frozenset(long)
        if status.writer:  # Node alerts need a writer, or a new daemon would report all as lost.
            before, self._last_status_with_writer = self._last_status_with_writer, status
            yield from self._node_alerts(before or status, status)

    def _node_alerts(self, before: ClusterStatus, status: ClusterStatus) -> Iterator[Alert]:
        name = status.name
        if status.writer != before.writer:
            yield Alert("WriterChanged", name, status.writer)
        alive = {node.name for node in status.nodes if node.alive}
        were = {node.name for node in before.nodes if node.alive}
        known = {node.name for node in status.nodes}
        for node in sorted((were - alive) & known):
            yield Alert("NodeLost", name, node)
        for node in sorted(alive - were & known):
            yield Alert("NodeBack", name, node)

    def _no_writer_alerts(self, status: ClusterStatus, now_ms: int) -> Iterator[Alert]:
        if status.writer:
            self._no_writer_since_ms, self._no_writer_reported = None, False
            return
        if self._no_writer_since_ms is None:
            self._no_writer_since_ms = now_ms
        if not self._no_writer_reported and now_ms - self._no_writer_since_ms >= NO_WRITER_ALERT_MS:
            self._no_writer_reported = True
            yield Alert("NoWriter", status.name, extra=reasons_without_writer(status))

    def _blocked_alerts(
        self, arrays: list[MdstatArray], status: ClusterStatus, now_ms: int, *, first: bool
    ) -> Iterator[Alert]:
        """Yield this node's Blocked and Unblocked alerts. With `first`, they do not wait for
        `BLOCKED_ALERT_MS`, because `--oneshot` polls only once."""
        blocked = {
            x.uuid: x for x in arrays if x.health is Health.BLOCKED and x.causes != ("failover",)
        }
        self._blocked_since_ms = {
            uuid: self._blocked_since_ms.get(uuid, now_ms) for uuid in blocked
        }
        for array in arrays:
            device = array_path(array.name)
            lasts = (
                first or now_ms - self._blocked_since_ms.get(array.uuid, now_ms) >= BLOCKED_ALERT_MS
            )
            lasts = lasts or _URGENT_CAUSES.issuperset(array.causes or ("",))
            if array.uuid in blocked and lasts and array.uuid not in self._blocked_reported:
                self._blocked_reported.add(array.uuid)
                where = f"on {status.node}: {', '.join(array.causes)}"
                why = root_reason(status, array.name, array.causes)
                text = "; ".join(filter(None, (where, why, "see mdcadm --why")))
                yield Alert("Blocked", device, extra=text, local=True)
            elif array.uuid not in blocked and array.uuid in self._blocked_reported:
                self._blocked_reported.discard(array.uuid)
                yield Alert("Unblocked", device, extra=f"on {status.node}", local=True)

    def _health_alerts(
        self, poll: ClusterPoll, arrays: list[MdstatArray], now_ms: int, *, first: bool
    ) -> Iterator[Alert]:
        """Yield an Unhealthy alert for problems that no other alert covers, then Healthy later."""
        status, problems = poll.status, dict[tuple[str, str], str]()
        reasons = {(wait.subject, wait.cause): wait.reason for wait in reversed(status.problems)}
        for array in arrays:
            for cause in _causes_without_alert(array):
                problems[array_path(array.name), cause] = reasons.get((array.name, cause), cause)
        names = {array.name for array in poll.arrays}
        for wait in status.problems if self._options.scan and status.writer else ():
            if wait.cause == "forecast":
                problems[status.name, f"forecast {wait.by[:1]}"] = describe_wait(wait)
            elif wait.subject not in names and wait.cause not in _CAUSES_WITH_OWN_ALERT:
                problems[status.name, wait.cause] = f"{wait.subject}: {wait.reason}"
        self._problem_since_ms = {key: self._problem_since_ms.get(key, now_ms) for key in problems}
        for key in sorted(problems.keys() - self._problems_reported):
            age_ms = now_ms - self._problem_since_ms[key]
            if key[1] == "unchecked" and age_ms < _UNCHECKED_ALERT_MS:
                continue
            if first or age_ms >= UNHEALTHY_ALERT_MS:
                self._problems_reported.add(key)
                yield Alert("Unhealthy", key[0], extra=f"{problems[key]}; see mdcadm --why")
        ratings = {array_path(array.name): array.health for array in arrays}
        ratings[status.name] = status.health or Health.HEALTHY
        for device in sorted({device for device, _ in self._problems_reported}):
            if ratings.get(device, Health.HEALTHY) is Health.HEALTHY:
                self._problems_reported = {
                    key for key in self._problems_reported if key[0] != device
                }
                if device in ratings:
                    yield Alert("Healthy", device)

    def _initial_alerts(self, array: MdstatArray) -> Iterator[Alert]:
        device = array_path(array.name)
        if self._options.test:
            yield Alert("TestMessage", device, local=True)
        if not _is_active(array):
            if {array.name, array.uuid} & self._options.names:
                yield Alert("DeviceDisappeared", device)
            if "degraded" in array.causes:
                yield Alert("DegradedArray", device)
            return
        yield from self._redundancy_alerts(array)

    def _redundancy_alerts(self, array: MdstatArray) -> Iterator[Alert]:
        device = array_path(array.name)
        if count_in_sync(array) < array.raid_disks:
            yield Alert("DegradedArray", device)
        expected = self._options.spares.get(array.name, self._options.spares.get(array.uuid, 0))
        if sum(m.state is MemberStateName.SPARE for m in array.members) < expected:
            yield Alert("SparesMissing", device)

    def _array_alerts(self, before: MdstatArray | None, after: MdstatArray) -> Iterator[Alert]:
        device = array_path(after.name)
        if before is None or not _is_active(before):
            if _is_active(after):
                yield Alert("NewArray", device)
                yield from self._redundancy_alerts(after)
            elif before is not None:
                yield from _member_alerts(before, after)
            return
        if not _is_active(after):
            yield Alert("DeviceDisappeared", device)
            return
        yield from self._rebuild_alerts(before, after)
        yield from _member_alerts(before, after)

    def _rebuild_alerts(self, before: MdstatArray, after: MdstatArray) -> Iterator[Alert]:
        device, step = array_path(after.name), self._options.increment_percent
        was, now = _sync_percent(before), _sync_percent(after)
        same = before.sync and after.sync and before.sync.kind == after.sync.kind
        if was is not None and not same:
            found = after.mismatched_sectors
            text = f"mismatches found: {found} (on raid level {after.level})" if found else ""
            yield Alert("RebuildFinished", device, extra=text)
            was = None
        if now is not None and was is None:
            yield Alert("RebuildStarted", device)
        elif now is not None and was is not None and now // step > was // step:
            yield Alert(f"Rebuild{now:02d}", device)


def _causes_without_alert(array: MdstatArray) -> list[str]:
    out = (member for member in array.members if member.state is not MemberStateName.IN_SYNC)
    lacks_member = count_in_sync(array) + sum(bool(m.snapshot) for m in out) < array.raid_disks
    reported = _CAUSES_WITH_OWN_ALERT | {"degraded"} if lacks_member else _CAUSES_WITH_OWN_ALERT
    causes = array.causes if array.health is Health.DEGRADED else ()
    return [cause for cause in causes if cause not in reported]


def _new_wait_alerts(
    before: ClusterPoll | None, poll: ClusterPoll, arrays: list[MdstatArray], cause: str, event: str
) -> Iterator[Alert]:
    """Yield an alert named `event` for each new wait with this cause. A split-brain alert is sent
    by every node, because the writer may see only one half of the array."""
    told = {wait.key for wait in before.status.waiting} if before is not None else set()
    names = {array.name for array in arrays}
    for wait in poll.status.waiting:
        if wait.cause == cause and wait.subject in names and wait.key not in told:
            yield Alert(event, array_path(wait.subject), extra=wait.reason, local=cause == "fork")


def _member_alerts(before: MdstatArray, after: MdstatArray) -> Iterator[Alert]:
    device = array_path(after.name)
    old = {member.uuid: member for member in before.members}
    new = {member.uuid: member for member in after.members}
    for uuid, member in old.items():
        now = new.get(uuid)
        if now is not None and now.snapshot:
            continue
        if member.state is MemberStateName.IN_SYNC and (
            now is None or now.state is not member.state
        ):
            yield Alert("Fail", device, _member_label(now or member, member), member_uuid=uuid)
        elif (
            member.state in _SPARE_STATES
            and now is not None
            and now.state is MemberStateName.FAULTY
        ):
            yield Alert("FailSpare", device, _member_label(now, member), member_uuid=uuid)
    for uuid, member in new.items():
        was = old.get(uuid)
        joined = was is None or was.state is not MemberStateName.IN_SYNC
        if member.state is MemberStateName.IN_SYNC and joined:
            yield Alert("SpareActive", device, _member_label(member, member), member_uuid=uuid)


def _member_label(member: MemberInfo, before: MemberInfo) -> str:
    """Return the member's current or last known path on this node, or else its UUID."""
    return member.path or before.path or member.former_path or member.uuid


def _is_active(array: MdstatArray) -> bool:
    return array.state is not ArrayStateName.INACTIVE


def _sync_percent(array: MdstatArray) -> int | None:
    sync = array.sync
    if sync is None or (sync.state is not SyncState.RUNNING and not sync.position_sectors):
        return None
    return min(100 * sync.position_sectors // max(sync.end_sectors, 1), 100)


class Outbox:
    """Chooses the sending node without asking other monitors. Normally that is the writer.

    The other monitors keep each alert for `keep_ms`, so that it is not lost if the writer dies.
    An alert may therefore be sent twice. Kept alerts do not expire while there is no writer, and
    after `NO_WRITER_ALERT_MS` the live node whose name sorts first sends them.
    """

    def __init__(self, keep_ms: int, *, every_node_sends: bool) -> None:
        self._keep_ms = keep_ms
        self._every_node_sends = every_node_sends
        self._kept_alerts: deque[tuple[int, Alert]] = deque(maxlen=KEPT_ALERTS_MAX)
        self._sending_node = ""
        self._no_writer_since_ms: int | None = None

    def __len__(self) -> int:
        return len(self._kept_alerts)

    def take_alerts_to_send(
        self, alerts: list[Alert], status: ClusterStatus | None, now_ms: int
    ) -> list[Alert]:
        """Return the new and held-back alerts to send now. `status` is None if the poll failed."""
        send = [alert for alert in alerts if alert.local or self._every_node_sends]
        self._kept_alerts.extend((now_ms, alert) for alert in alerts if alert not in send)
        if status is None:
            return send
        sender = self._choose_sender(status, now_ms)
        if sender == status.node:
            send += [alert for _, alert in self._kept_alerts]
            self._kept_alerts.clear()
        elif sender and sender != self._sending_node:
            self._kept_alerts = deque(
                ((now_ms, alert) for _, alert in self._kept_alerts), KEPT_ALERTS_MAX
            )
        elif sender:
            while self._kept_alerts and now_ms - self._kept_alerts[0][0] >= self._keep_ms:
                self._kept_alerts.popleft()
        self._sending_node = sender or self._sending_node
        return send

    def _choose_sender(self, status: ClusterStatus, now_ms: int) -> str:
        if status.writer:
            self._no_writer_since_ms = None
            return status.writer
        if self._no_writer_since_ms is None:
            self._no_writer_since_ms = now_ms
        if now_ms - self._no_writer_since_ms < NO_WRITER_ALERT_MS:
            return ""
        return min([node.name for node in status.nodes if node.alive], default=status.node)
