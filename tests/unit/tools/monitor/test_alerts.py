"""The alerts that the monitor derives from successive polls, and the choice of the sending node."""

import pytest

from mdcluster.control.arrays import (
    ArrayStateName,
    Health,
    MdstatArray,
    MemberInfo,
    MemberStateName,
    SyncInfo,
    SyncKindName,
    SyncState,
    WaitInfo,
)
from mdcluster.control.status import ClusterStatus, NodeInfo, NodeRole
from mdcluster.host import mdadmconf
from mdcluster.tools.monitor.alerts import (
    DAEMON_LOST_ALERT_MS,
    KEPT_ALERTS_MAX,
    NO_WRITER_ALERT_MS,
    UNHEALTHY_ALERT_MS,
    WAITING_ALERT_MS,
    Alert,
    AlertDetector,
    ClusterPoll,
    MonitorOptions,
    Outbox,
)
from tests.unit.control.samples import MDSTAT, STATUS

GOOD = (
    MemberInfo(0, 0, MemberStateName.IN_SYNC, "d0", "/dev/sda"),
    MemberInfo(1, 1, MemberStateName.IN_SYNC, "d1", "/dev/sdb"),
)
DATA = MDSTAT.arrays[0]._replace(name="data", uuid="u1", members=GOOD, sync=None)
ALL = MonitorOptions(scan=True)
DEVICE = "/dev/md/data"


def cluster(writer: str = "a", node: str = "a", alive: str = "abc") -> ClusterStatus:
    nodes = tuple(NodeInfo(n, f"n{n}", NodeRole.VOTER, n in alive) for n in "abc")
    return STATUS._replace(writer=writer, node=node, nodes=nodes, waiting=())


def poll_of(*arrays: MdstatArray, status: ClusterStatus | None = None) -> ClusterPoll:
    return ClusterPoll(status or cluster(), arrays)


def last_alerts(*looks: ClusterPoll, wanted: MonitorOptions = ALL) -> list[tuple[str, ...]]:
    """Feed the polls to a new tracker, one second apart, and return the alerts of the last poll."""
    tracker = AlertDetector(wanted)
    for number, one in enumerate(looks):
        found = tracker.on_poll(one, number * 1000)
    return [tuple(filter(None, alert[:4])) for alert in found]


def members(*states: MemberStateName) -> MdstatArray:
    return DATA._replace(
        members=tuple(m._replace(state=s) for m, s in zip(GOOD, states, strict=True))
    )


def syncing_array(percent: int, kind: SyncKindName = SyncKindName.RECOVER) -> MdstatArray:
    return DATA._replace(sync=SyncInfo(kind, SyncState.RUNNING, percent, 100))


IN_SYNC, FAULTY, SPARE = MemberStateName.IN_SYNC, MemberStateName.FAULTY, MemberStateName.SPARE


@pytest.mark.parametrize(
    ("before", "after", "told"),
    [
        (DATA, DATA, []),
        (DATA, members(IN_SYNC, FAULTY), [("Fail", DEVICE, "/dev/sdb")]),
        (DATA, DATA._replace(members=GOOD[:1]), [("Fail", DEVICE, "/dev/sdb")]),
        (members(IN_SYNC, SPARE), members(IN_SYNC, FAULTY), [("FailSpare", DEVICE, "/dev/sdb")]),
        (members(IN_SYNC, SPARE), DATA, [("SpareActive", DEVICE, "/dev/sdb")]),
        (members(IN_SYNC, FAULTY), members(IN_SYNC, FAULTY), []),
        (members(IN_SYNC, SPARE), DATA._replace(members=GOOD[:1]), []),
        (DATA, syncing_array(0), [("RebuildStarted", DEVICE)]),
        (syncing_array(3), syncing_array(19), []),
        (syncing_array(19), syncing_array(41), [("Rebuild41", DEVICE)]),
        (syncing_array(41), syncing_array(41), []),
        (syncing_array(90), DATA, [("RebuildFinished", DEVICE)]),
        (
            syncing_array(90, SyncKindName.CHECK),
            DATA._replace(mismatched_sectors=8),
            [("RebuildFinished", DEVICE, "mismatches found: 8 (on raid level 1)")],
        ),
        (
            syncing_array(90),
            syncing_array(1, SyncKindName.CHECK),
            [("RebuildFinished", DEVICE), ("RebuildStarted", DEVICE)],
        ),
        (DATA, DATA._replace(state=ArrayStateName.INACTIVE), [("DeviceDisappeared", DEVICE)]),
        (DATA._replace(state=ArrayStateName.INACTIVE), DATA, [("NewArray", DEVICE)]),
    ],
)
def test_alerts_for_changes_of_one_array(
    before: MdstatArray, after: MdstatArray, told: list[tuple[str, ...]]
) -> None:
    assert last_alerts(poll_of(before), poll_of(after)) == told


def test_a_pending_sync_has_not_finished() -> None:
    held = syncing_array(30)
    held = held._replace(sync=held.sync and held.sync._replace(state=SyncState.PENDING))
    assert (
        last_alerts(poll_of(syncing_array(30)), poll_of(held))
        == last_alerts(poll_of(held), poll_of(syncing_array(30)))
        == []
    )


def test_arrays_come_and_go() -> None:
    assert last_alerts(poll_of(), poll_of(DATA)) == [("NewArray", DEVICE)]
    assert last_alerts(poll_of(DATA), poll_of()) == [("DeviceDisappeared", DEVICE)]
    degraded = members(IN_SYNC, FAULTY)
    assert last_alerts(poll_of(), poll_of(degraded)) == [
        ("NewArray", DEVICE),
        ("DegradedArray", DEVICE),
    ]
    assert last_alerts(poll_of(DATA)) == []
    assert last_alerts(poll_of(degraded)) == [("DegradedArray", DEVICE)]
    stopped = DATA._replace(state=ArrayStateName.INACTIVE)
    assert last_alerts(poll_of(stopped)) == []


def test_only_named_arrays_are_monitored() -> None:
    wanted = MonitorOptions(frozenset({"data", "gone"}), test=True)
    other = DATA._replace(name="other", uuid="u2")
    assert last_alerts(poll_of(DATA, other), wanted=wanted) == [
        ("TestMessage", DEVICE),
        ("DeviceDisappeared", "/dev/md/gone"),
    ]
    lost = poll_of(DATA, status=cluster(alive="ab"))
    assert last_alerts(poll_of(DATA, other), lost, wanted=wanted) == []
    assert last_alerts(poll_of(DATA), poll_of(), wanted=wanted) == [("DeviceDisappeared", DEVICE)]


def test_spares_that_should_be_there() -> None:
    assert last_alerts(poll_of(DATA), wanted=ALL._replace(spares={"data": 1})) == [
        ("SparesMissing", DEVICE)
    ]
    assert last_alerts(poll_of(DATA), wanted=ALL._replace(spares={"data": 0, "x": 2})) == []


def test_nodes_and_writers() -> None:
    now = poll_of(status=cluster(writer="b", alive="bc"))
    assert last_alerts(poll_of(), now) == [
        ("WriterChanged", STATUS.name, "b"),
        ("NodeLost", STATUS.name, "a"),
    ]
    assert last_alerts(now, poll_of(status=cluster(writer="b"))) == [("NodeBack", STATUS.name, "a")]


def test_a_daemon_that_has_just_started_sees_nobody_yet() -> None:
    tracker = AlertDetector(ALL)
    alone = poll_of(status=cluster(writer="", alive="a"))
    assert tracker.on_poll(poll_of(), 0) == tracker.on_poll(alone, 0) == []
    assert tracker.on_poll(poll_of(), 0) == [], "all of them are back"
    tracker.on_poll(alone, 0)
    told = tracker.on_poll(poll_of(status=cluster(writer="b", alive="ab")), 0)
    assert [(one.event, one.member) for one in told] == [("WriterChanged", "b"), ("NodeLost", "c")]


def test_no_writer_is_reported_once_after_a_delay() -> None:
    tracker = AlertDetector(ALL)
    none = poll_of(status=cluster(writer="")._replace(waiting=(WaitInfo("cluster", "no quorum"),)))
    assert tracker.on_poll(none, 0) == tracker.on_poll(none, NO_WRITER_ALERT_MS - 1) == []
    (told,) = tracker.on_poll(none, NO_WRITER_ALERT_MS)
    assert (
        told == Alert("NoWriter", STATUS.name, extra="no quorum")
        and told.program_detail_argument[0] == " "
    )
    assert tracker.on_poll(none, 2 * NO_WRITER_ALERT_MS) == []


def test_a_long_wait_is_reported_once() -> None:
    def waits(since_ms: int) -> ClusterPoll:
        waiting = (WaitInfo("data", "b misses d1", since_ms),)
        return poll_of(DATA, status=cluster()._replace(waiting=waiting))

    told = [("Waiting", DEVICE, "b misses d1")]
    assert last_alerts(poll_of(DATA), waits(WAITING_ALERT_MS - 1)) == []
    assert last_alerts(poll_of(DATA), waits(WAITING_ALERT_MS)) == told
    assert last_alerts(poll_of(DATA), waits(WAITING_ALERT_MS), waits(2 * WAITING_ALERT_MS)) == []
    assert last_alerts(waits(WAITING_ALERT_MS), poll_of(DATA), waits(WAITING_ALERT_MS)) == told


def test_each_wait_is_reported_unless_it_was_requested() -> None:
    def waits(*waiting: WaitInfo) -> ClusterPoll:
        return poll_of(DATA, status=cluster()._replace(waiting=waiting))

    paused = WaitInfo("data", "paused since noon", WAITING_ALERT_MS, "paused")
    still = WaitInfo("data", "read-only on every node", WAITING_ALERT_MS, "readonly")
    b = WaitInfo("data", "b misses d1", WAITING_ALERT_MS, "member", ("b", "d1"))
    c = WaitInfo("data", "c misses d1", WAITING_ALERT_MS, "member", ("c", "d1"))
    assert last_alerts(waits(paused, still)) == []
    assert last_alerts(waits(paused, still), waits(b, paused, still)) == [
        ("Waiting", DEVICE, b.reason)
    ]
    assert last_alerts(waits(b), waits(b._replace(reason="b misses it"), c)) == [
        ("Waiting", DEVICE, c.reason)
    ]


def test_a_daemon_that_does_not_answer() -> None:
    tracker = AlertDetector(ALL)
    tracker.on_poll(poll_of(DATA), 0)
    assert tracker.on_poll_failed("frozen", 1000) == []
    (lost,) = tracker.on_poll_failed("frozen", 1000 + DAEMON_LOST_ALERT_MS)
    assert (lost.event, lost.device, lost.local) == ("DaemonLost", STATUS.name, True)
    assert tracker.on_poll_failed("frozen", 9_000_000) == []
    after = tracker.on_poll(poll_of(members(IN_SYNC, FAULTY)), 9_000_001)
    assert [alert.event for alert in after] == ["DaemonBack", "Fail"]


# --- which node sends an alert -------------------------------------------------------------------

FAIL = Alert("Fail", DEVICE, "/dev/sdb")


def test_the_monitor_on_the_writer_sends() -> None:
    here, there = (Outbox(60_000, every_node_sends=False) for _ in range(2))
    assert here.take_alerts_to_send([FAIL], cluster("a", "a"), 0) == [FAIL]
    assert there.take_alerts_to_send([FAIL], cluster("a", "b"), 0) == []
    assert there.take_alerts_to_send([], cluster("a", "b"), 60_000) == [] and not len(there)
    assert there.take_alerts_to_send([], cluster("b", "b"), 60_001) == []


def test_no_alert_is_lost_when_the_writer_dies() -> None:
    next_, third = (Outbox(60_000, every_node_sends=False) for _ in range(2))
    for box, node in ((next_, "b"), (third, "c")):
        assert box.take_alerts_to_send([FAIL], cluster("a", node), 0) == []
        assert box.take_alerts_to_send([], cluster("", node), 59_000) == []
        assert box.take_alerts_to_send([], cluster("", node), 61_000) == []
    assert next_.take_alerts_to_send([], cluster("b", "b"), 62_000) == [FAIL]
    assert third.take_alerts_to_send([], cluster("b", "c"), 62_000) == []
    assert third.take_alerts_to_send([], cluster("c", "c"), 121_999) == [
        FAIL
    ]  # b died before the alert expired.


def test_without_a_writer_the_first_live_node_sends() -> None:
    first, second = (Outbox(60_000, every_node_sends=False) for _ in range(2))
    for box, node in ((first, "b"), (second, "c")):
        assert box.take_alerts_to_send([FAIL], cluster("", node, "bc"), 0) == []
        now = box.take_alerts_to_send([], cluster("", node, "bc"), NO_WRITER_ALERT_MS)
        assert now == ([FAIL] if box is first else [])


def test_everywhere_and_local_alerts_are_sent_and_the_queue_is_bounded() -> None:
    assert Outbox(1, every_node_sends=True).take_alerts_to_send([FAIL], None, 0) == [FAIL]
    box = Outbox(60_000, every_node_sends=False)
    test = Alert("TestMessage", DEVICE, local=True)
    assert box.take_alerts_to_send([test, *[FAIL] * 2 * KEPT_ALERTS_MAX], cluster("a", "b"), 0) == [
        test
    ]
    assert len(box) == KEPT_ALERTS_MAX


def test_severities() -> None:
    found = {
        name: Alert(name, "").severity
        for name in ("Fail", "Rebuild40", "NewArray", "NodeLost", "WriterChanged", "SpareActive")
    }
    assert list(found.values()) == ["critical", "warning", "info", "critical", "warning", "info"]


# --- mdadm.conf, and health alerts ---------------------------------------------------------------


def test_mdadm_conf() -> None:
    text = (
        "# MAILADDR nobody\nMAILADDR root # us\nMAILADDR second\nmailf mdadm <x@y>\n"
        "PROG /bin/true\n"
        "MONITORDELAY 30\nDEVICE partitions\nARRAY /dev/md/data spares=2\n"
        "  UUID=8a2d4b1c:0f3e4a5b:9c6d7e8f:90a1b2c3\nARRAY <ignore> UUID=1\nbroken '\n\n"
    )
    conf = mdadmconf.parse_monitor_conf(text)
    assert conf[:4] == ("root", "mdadm <x@y>", "/bin/true", 30)
    assert conf.spares == {"data": 2, "8a2d4b1c-0f3e-4a5b-9c6d-7e8f90a1b2c3": 2}
    assert mdadmconf.parse_monitor_conf("ARRAY /dev/md0 spares=1").spares == {"0": 1}
    assert mdadmconf.load_monitor_conf("none") == mdadmconf.MonitorConf()
    with pytest.raises(mdadmconf.ConfError, match="cannot be read: No such file"):
        mdadmconf.load_monitor_conf("/nonexistent/mdadm.conf")


def test_every_lasting_problem_raises_one_alert_and_so_does_its_end():
    lost = DATA._replace(health=Health.DEGRADED, causes=("unreadable",))
    link = WaitInfo("b", "a link to it is down", 0, "link", ("b",))
    status = cluster()._replace(health=Health.DEGRADED, problems=(link,))
    well = poll_of(DATA, status=cluster()._replace(health=Health.HEALTHY, problems=()))
    tracker, ill = AlertDetector(ALL), poll_of(lost, status=status)

    def told(one, now_ms):
        return sorted(alert[:2] for alert in tracker.on_poll(one, now_ms))

    assert told(well, 0) == told(ill, 1) == [] and tracker.has_pending_alert
    assert told(ill, 1 + UNHEALTHY_ALERT_MS) == [("Unhealthy", DEVICE), ("Unhealthy", status.name)]
    assert told(ill, 9 * UNHEALTHY_ALERT_MS) == [] and not tracker.has_pending_alert
    assert told(well, 9 * UNHEALTHY_ALERT_MS) == [("Healthy", DEVICE), ("Healthy", status.name)]
    assert (
        last_alerts(poll_of(lost))[0][0] == "Unhealthy"
    )  # The first poll alerts at once for --oneshot.


def test_the_first_checks_of_a_node_raise_an_alert_only_if_they_do_not_end():
    wait = WaitInfo("cluster", "the first checks of b have not finished", 0, "unchecked", ("b",))
    status = cluster()._replace(health=Health.DEGRADED, problems=(wait,))
    tracker, starting = AlertDetector(ALL), poll_of(DATA, status=status)
    assert tracker.on_poll(starting, 0) == tracker.on_poll(starting, 4 * UNHEALTHY_ALERT_MS) == []
    assert [alert.event for alert in tracker.on_poll(starting, 120_000)] == ["Unhealthy"]


def test_a_missing_member_raises_only_mdadms_event():
    failed = members(IN_SYNC, FAULTY)._replace(health=Health.DEGRADED, causes=("degraded",))
    assert last_alerts(poll_of(failed)) == [("DegradedArray", DEVICE)]


def test_a_slow_member_raises_one_alert():
    wait = WaitInfo("data", "sdb is slow", WAITING_ALERT_MS, "slow", ("a", "d1"))
    slow = poll_of(DATA, status=cluster()._replace(waiting=(wait,)))
    assert last_alerts(poll_of(DATA), slow) == [("SlowMember", DEVICE, "sdb is slow")]
    assert last_alerts(slow, slow) == []


@pytest.mark.parametrize(("causes", "events"), [(("requests",), 1), (("lease", "requests"), 0)])
def test_failing_requests_raise_an_alert_at_once_unless_a_failover_explains_them(causes, events):
    blocked = DATA._replace(health=Health.BLOCKED, causes=causes)
    assert [one[0] for one in last_alerts(poll_of(DATA), poll_of(blocked))] == ["Blocked"] * events


def test_an_alert_gives_the_root_cause_and_names_its_node() -> None:
    lease = WaitInfo("a", "no lease", WAITING_ALERT_MS, "lease")
    waits = (lease, WaitInfo("cluster", "b and c are gone", 0, "writer"))
    status = cluster(writer="")._replace(waiting=waits, problems=waits)
    poll = poll_of(DATA._replace(health=Health.BLOCKED, causes=("lease", "writer")), status=status)
    tracker = AlertDetector(ALL)
    alerts = tracker.on_poll(poll, 0) + tracker.on_poll(poll, NO_WRITER_ALERT_MS)
    assert {alert.event: alert.extra for alert in alerts} == {
        "Waiting": "a: no lease",
        "Blocked": "on a: lease, writer; b and c are gone; see mdcadm --why",
        "NoWriter": "b and c are gone; no lease",
    }


@pytest.mark.parametrize(
    ("health", "cause", "event"),
    [(Health.DEGRADED, "apply", "Unhealthy"), (Health.BLOCKED, "lease", "Blocked")],
)
def test_a_monitor_that_has_just_started_waits_until_a_problem_lasts(health, cause, event):
    ill = poll_of(DATA._replace(health=health, causes=(cause,)))
    for later, events in ((poll_of(DATA), []), (ill, [event])):
        detector = AlertDetector(ALL, polls_again=True)
        assert detector.on_poll(ill, 0) == [] and detector.has_pending_alert
        assert [alert.event for alert in detector.on_poll(later, 60_000)] == events
    assert [alert.event for alert in AlertDetector(ALL).on_poll(ill, 0)] == [event]
