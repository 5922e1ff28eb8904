"""Findings of `--doctor` that need a second node or a misconfigured host, both faked here."""

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from mdcluster.config.clusterips import parse_cluster_file
from mdcluster.config.flat_settings import changed_keys
from mdcluster.config.settings import parse_settings
from mdcluster.control.checkup import Checkup, MemberPaths, PowerStatus, Topic, warnings
from mdcluster.control.client import RefusedError
from mdcluster.control.forecast import ForecastState, ForecastStatus
from mdcluster.control.member_io import MemberCounters, MemberIoData, NodeCounters
from mdcluster.control.monitors import MonitorsData
from mdcluster.control.status import ClusterStatus, NodeInfo, NodeRole, QuorumInfo
from mdcluster.control.verbs import Verb
from mdcluster.core.model.cluster import ClusterState, Voter
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.daemon.checks import host
from mdcluster.daemon.checks.checkup import only_votes
from mdcluster.daemon.checks.config import configuration_findings
from mdcluster.daemon.reloading import settings_after_reload
from mdcluster.fence import checks
from mdcluster.host import blockdev
from mdcluster.tools import mdcadm
from mdcluster.tools.commands import doctor, fence_test
from mdcluster.tools.commands.doctor import NodeCheckup
from mdcluster.tools.commands.fence_test import why_peers_cannot_fence
from mdcluster.tools.live.latency import latencies
from tests.unit.control.fake import FakeDaemon, canned_handler
from tests.unit.core.samples import N1, N2, A, running_array

KERNEL = "[driver]\nkind = 'kernel'\nmembers = []\n"
AGENT = "[fence.agent]\ncommand = '/bin/true'\nnodes = { a = {}, b = {} }\n"


def node(name, version="0.5", level=5):
    return NodeInfo(name, name, NodeRole.VOTER, True, version=version, feature_level=level)


def examined(name, paths=2, offset_ms=0):
    return NodeCheckup(Checkup(name, 0, "0.5", members=(MemberPaths("r", "u", paths),)), offset_ms)


ADVISED = NodeCheckup(Checkup("b", 0, "0.5", advice=(*warnings(Topic.HOST, "slow"),)))


@pytest.mark.parametrize(
    ("b", "result", "code", "line"),
    [
        (node("b"), examined("b", offset_ms=900), 0, "Verdict: no problems found"),
        (node("b"), ADVISED, 0, "advice: host: b: slow"),
        (node("b"), examined("b", paths=1), 1, "warning: paths: b: r: other nodes have more"),
        (node("b"), examined("b", offset_ms=-9000), 1, "warning: clocks: the clock of a is 9 s"),
        (node("b", "0.6"), examined("b"), 1, "warning: versions: mdcluster differs: 0.5 on a and"),
        (
            node("b"),
            RefusedError(Verb.CHECKUP, Refusal(Code.FAILED, "late")),
            2,
            "error: health: b: not examined: late",
        ),
    ],
)
def test_nodes_are_compared(b, result, code, line):
    nodes = (node("a"), b)
    status = ClusterStatus(
        "c", "u", "a", "a", NodeRole.WRITER, "a", 1, 1, QuorumInfo(2, 2, 2), nodes
    )
    found = doctor.diagnose_checkups(status, {"a": examined("a"), "b": result})
    assert found.exit_code == code and doctor.diagnosis_text(found).startswith(line)


def test_a_risk_that_health_does_not_show_yet_is_advice():
    status = ClusterStatus(
        "c", "u", "a", "a", NodeRole.WRITER, "a", 1, 1, QuorumInfo(1, 1, 1), (node("a"),)
    )._replace(forecast=ForecastStatus(ForecastState.AT_RISK, ("host a",)))
    found = doctor.diagnose_checkups(status, {"a": examined("a")})
    assert found.exit_code == 0 and "see mdcadm --what-if" in doctor.diagnosis_text(found)


def test_a_host_with_every_fault(tmp_path, monkeypatch):
    monkeypatch.setattr(host, "ROOT", tmp_path)
    monkeypatch.setattr(host, "kernel_version", lambda: (99, 0))
    monkeypatch.setattr(host, "likely_members", lambda _: ["/dev/x"])
    monkeypatch.setattr(checks, "command_timeout_ms", lambda _: 180_000)
    settings = parse_settings(f"[paths]\nstate_dir = '{tmp_path}'\n{KERNEL}")
    file = parse_cluster_file("192.0.2.1 a\n192.0.2.2 b\n192.0.2.3 c")
    found = configuration_findings(settings, file, None, Path("/nowhere"), assume_stacks=False)
    assert [(one.severity, one.topic, " ".join(one.text.split()[:3])) for one in found] == [
        ("error", "fencing", "no fencing is"),
        ("error", "timeouts", "/dev/x has a"),
        ("warning", "versions", "Linux 99.0 is"),
        ("error", "keys", "clusterips has no"),
    ]


def test_paths_of_a_multipath_map_and_of_an_nvme_namespace(tmp_path, monkeypatch):
    for state, text in {
        "map/slaves/sda/device": "running",
        "map/slaves/sdb/device": "transport-offline",
        "nvme0n1/device/nvme0": "live",
        "nvme0n1/device/nvme1": "connecting",
    }.items():
        (tmp_path / state).mkdir(parents=True)
        (tmp_path / state / "state").write_text(f"{text}\n")
    monkeypatch.setattr(blockdev, "sysfs_dir", lambda path: tmp_path / path)
    assert blockdev.path_states("map") == {"sda": True, "sdb": False}
    assert blockdev.path_states("nvme0n1") == {"nvme0": True, "nvme1": False}


def test_the_fencing_test_believes_the_daemons_over_the_file():
    daemons = {
        "a": NodeCheckup(
            Checkup("a", 0, "", power=(PowerStatus("b", "on"), PowerStatus("c", "on")))
        ),
        "b": NodeCheckup(Checkup("b", 0, "", power=(PowerStatus("a", "on"),))),
    }
    assert [*why_peers_cannot_fence("a", daemons)] == []
    assert next(why_peers_cannot_fence("c", daemons)).startswith("b cannot fence it")


@pytest.mark.parametrize(
    ("old", "new", "needs_restart"),
    [
        ("", AGENT, False),
        (AGENT, "", False),
        ("[fence]\nreservations = ['/a']", "[fence]\nreservations = ['/a', '/b']", False),
        ("", "[fence]\nreservations = ['/a']", True),
        ("", "[fence]\nwatchdog = '/dev/w'\n[timing]\nwatchdog_ms = 10000", True),
        ("", "[timing]\nfence_delay_ms = 9000", False),
        ("", "[timing]\nhold_deadline_ms = 9000", True),
    ],
)
def test_which_setting_changes_need_a_restart(old, new, needs_restart):
    running, file = parse_settings(KERNEL + old), parse_settings(KERNEL + new)
    assert bool(changed_keys(settings_after_reload(running, file), file)) == needs_restart


def test_a_changed_address_is_named_as_in_the_settings_file():
    old, new = (parse_settings(f"[metrics]\nlisten = '{at}'") for at in ("", "127.0.0.1:9100"))
    assert changed_keys(old, new) == ["metrics.listen"]


def test_latency_is_the_mean_between_two_readings():
    def reading(*counters):
        return MemberIoData((NodeCounters("a", (MemberCounters("r", "m", *counters),)),))

    def shown(before, now):
        return str(*latencies(reading(*before), reading(*now)))

    assert shown((10, 500, 0), (14, 510, 2)) == "a 2.5 ms (2 errors)"
    assert shown((10, 500, 0), (10, 500, 0)) == "a idle"
    assert shown((10, 500, 1), (2, 8, 0)) == "a 4.0 ms"


@pytest.mark.parametrize(
    ("refusal", "fencing_code", "doctor_code"),
    [(Code.PERMISSION_DENIED, 0, 4), (Code.PREPARE_FAILED, 1, 2)],
)
def test_a_daemon_that_is_not_examined(tmp_path, monkeypatch, refusal, fencing_code, doctor_code):
    """`--test-fencing` passes for a read-only user, but not a hung daemon."""
    (tmp_path / "settings").write_text(AGENT)
    monkeypatch.setattr(fence_test, "SETTINGS_FILE", tmp_path / "settings")
    nodes = (node("a"), node("b"))
    status = ClusterStatus(
        "c", "u", "a", "a", NodeRole.WRITER, "a", 1, 1, QuorumInfo(2, 2, 2), nodes
    )
    path = tmp_path / "control.sock"
    replies = {"status": status, "checkup": [Refusal(refusal, "no")], "monitors": MonitorsData(())}
    with FakeDaemon(path, canned_handler(replies)):
        assert mdcadm.main(["--test-fencing", f"--socket={path}"]) == fencing_code
        assert mdcadm.main(["--doctor", f"--socket={path}"]) == doctor_code


def test_the_fencing_test_says_that_it_lacks_the_settings(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(fence_test, "SETTINGS_FILE", tmp_path / "settings")
    with FakeDaemon(path := tmp_path / "control.sock", canned_handler({})):
        assert mdcadm.main(["--test-fencing", f"--socket={path}"]) == 1
    assert "settings does not exist; name" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("started_on", "readable", "lost", "expected"),
    [(N2, (), (), True), (N1, (), (), False), (N2, (A,), (), False), (N2, (), (A,), False)],
    ids=["no disks", "started here", "reads a member", "has lost its disks"],
)
def test_a_host_only_votes_if_it_neither_has_nor_needs_disks(started_on, readable, lost, expected):
    cluster = ClusterState("u", "c", (Voter("a", N1.node), Voter("b", N2.node)))
    view = SimpleNamespace(cluster=cluster, me=N1, name="a")
    state = replace(running_array(N2), running=(N2,), started_on=(started_on.node,))
    assert only_votes(view, [state], readable, lost) is expected
