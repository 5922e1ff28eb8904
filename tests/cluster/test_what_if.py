"""The forecast with real daemons: their facts, the health that follows, and commands' warnings."""

import json
import re
import shutil
from itertools import product

import pytest

from mdcluster.control.arrays import Health
from mdcluster.core.model.features import FLOOR_FEATURE_LEVEL
from tests.cluster.support.commands import assert_succeeded, create, mdcadm, refusal
from tests.cluster.support.harness import Cluster
from tests.cluster.support.standbys import Standbys

pytestmark = pytest.mark.cluster


def test_a_standby_reports_each_hidden_defect_and_a_move_heeds_it(tmp_path):
    def verdict_and_reason():
        outcome, reason = cluster.loss_of("a", node="c")
        return outcome["verdict"], reason

    def assert_stays(why):
        assert verdict_and_reason()[0] == "stops" and why in verdict_and_reason()[1]
        for words in (["--drain", "a"], ["--failover-move", "r", "b", "--dry-run"]):
            assert why in refusal(cluster, "a", *words)
        assert cluster.running() == "a" and not any(x.drained for x in cluster["a"].status().nodes)

    with Standbys(tmp_path) as cluster:
        assert "moves to b in" in cluster.start_failover("--candidates=a,b")
        assert verdict_and_reason() == ("moves", "")
        assert cluster.what_if("/dev/md/r")["columns"] == [["r"]]
        for mode, is_named in ((0o644, True), (0o755, False)):
            (tmp_path / "service-b").chmod(mode)
            assert ("is not an executable file" in str(cluster.what_if("r")["notes"])) == is_named
        cluster.lun("b", "x").unlink()
        assert "b cannot read" in str(cluster.what_if("r")["notes"])
        cluster.map("x", "b")
        assert verdict_and_reason() == ("moves", "")

        shutil.copy(tmp_path / "x", tmp_path / "snapshot")
        cluster.map("snapshot", "b")
        assert_stays("b sees a clone beside")
        cluster.lun("b", "x").unlink()
        assert_stays("b sees a clone in place of")

        cluster.lun("b", "snapshot").unlink()
        outcome, reason = cluster.loss_of("a")
        assert (outcome["verdict"], outcome["copies"]) == ("moves", 1) and "b cannot read" in reason
        assert "to b costs a copy" in mdcadm(cluster, "a", "--drain", "a", "--dry-run").stdout
        assert (
            "r stops, because b cannot" in mdcadm(cluster, "a", "r", "-f", "1", "--dry-run").stdout
        )
        cluster.lun("b", "y").unlink()
        assert_stays("b cannot read")

        cluster.map("x", "b")
        cluster.map("y", "b")
        (tmp_path / "service-b").chmod(0o644)
        assert_stays("service-b is not an executable file")
        forced = mdcadm(cluster, "a", "--drain", "a", "--force", "--dry-run")
        assert forced.returncode == 0 and "r could not start on another node" in forced.stdout
        cluster.command("--failover-suspend", "r")
        mdcadm(cluster, "a", "--drain", "a")
        resumed = mdcadm(cluster, "a", "--failover-resume", "r", "--dry-run")
        assert resumed.returncode == 0 and "r could not start on another" in resumed.stdout, resumed
        cluster.command("--undrain", "a")
        cluster.command("--failover-resume", "r")

        (tmp_path / "service-b").chmod(0o755)
        assert "warning" not in cluster.command("--failover-move", "r", "b")
        assert cluster.running() == "b"


def test_the_doctor_misses_disks_only_on_a_host_that_may_need_them(tmp_path):
    with Standbys(tmp_path) as cluster:
        cluster.start_failover("--candidates=a,b")
        cluster.command("--transfer", "a")
        for name in "xy":
            cluster.lun("c", name).unlink()
        said = mdcadm(cluster, "a", "--doctor").stdout
        assert "advice: paths: c: this host sees no member" in said and "error: paths" not in said
        for name in "xy":
            cluster.lun("b", name).unlink()
        assert "error: paths: b: r: member number 0" in mdcadm(cluster, "a", "--doctor").stdout


def test_maintenance_and_other_changes_are_warned_of(tmp_path):
    with Standbys(tmp_path) as cluster:
        cluster.start_failover("--candidates=a,b")
        cluster.until(lambda: cluster.loss_of("a")[0]["verdict"] == "moves", "b is fit")
        warning = "if host a fails, r stops, because b is drained"
        planned = mdcadm(cluster, "a", "--drain", "a", "--dry-run").stdout
        assert planned.startswith("Would drain a and move r to b.\n")
        assert warning in mdcadm(cluster, "a", "--drain", "b", "--dry-run").stdout
        assert warning in cluster.command("--drain", "b")
        doctor = mdcadm(cluster, "a", "--doctor")
        assert doctor.returncode == 1 and warning in doctor.stdout
        assert "\nForecast: if host a" in doctor.stdout
        status = cluster["a"].status()
        assert status.forecast.state == "maintenance"
        assert not [wait for wait in status.problems if wait.cause == "forecast"]
        assert "warning" not in cluster.command("--undrain", "b")

        disk = cluster.image("z", 8)
        assert (
            "cannot be read" not in mdcadm(cluster, "a", "r", "-a", str(disk), "--dry-run").stdout
        )

        assert cluster["b"].stop() == 0
        cluster.writer()
        cluster.clusterips.write_text(cluster.clusterips.read_text().replace(" b\n", " beta\n"))
        assert "r loses its candidate b" in mdcadm(cluster, "a", "--reload", "--dry-run").stdout
        assert "r loses its candidate b" in cluster.command("--reload")


@pytest.mark.parametrize("mirror", [True], indirect=True)
def test_a_new_disk_that_a_candidate_cannot_read_is_warned_of(mirror):
    rig, disk = mirror.rig, mirror.rig.disks[2]

    def run(*words):
        ran = mdcadm(rig.nodes, rig.writer(), *words)
        return assert_succeeded(ran) + ran.stdout

    rig.until("the level is 8", lambda: rig.admin.status("a").feature_level >= 8)
    assert mirror.stop()
    run("--failover", "r", "--prefer=a,b", "--unit=walk")
    standby = next(x for x in "abc" if x not in (rig.writer(), *rig.detail().running))
    rig.lose_path(standby, disk)
    warning = f"{disk.path} cannot be read on {standby}; unless"
    assert warning in run("r", "--add", str(disk.path), "--dry-run")
    assert warning in run("r", "--add", str(disk.path))


def test_lost_luns_lower_health_and_raise_an_alert_without_a_command(tmp_path):
    def healths():
        return {daemon.status().health for daemon in cluster.live_daemons}

    def all_report_the_risk():
        statuses = (daemon.status() for daemon in cluster.live_daemons)
        return all(x.health == Health.DEGRADED and "r stops" in str(x.problems) for x in statuses)

    with Standbys(tmp_path) as cluster:
        cluster.start_failover("--candidates=a,b")
        # A writer reads all members, so it would report their loss without a forecast.
        if cluster.writer().name == "b":
            cluster.command("--transfer", "c")
        for name in "xy":
            cluster.lun("b", name).unlink()
        cluster.until(all_report_the_risk, "all nodes report the risk")
        assert mdcadm(cluster, "a", "--detail", "--test", "r").returncode == 0
        assert "you map them to b" in mdcadm(cluster, "c", "--why").stdout
        words = "--monitor", "--scan", "--oneshot", "--json", "--config=/dev/null"
        (alert,) = map(json.loads, mdcadm(cluster, "c", *words).stdout.splitlines())
        assert alert["event"] == "Unhealthy" and "r stops, because b cannot read" in str(alert)

        for name in "xy":
            cluster.map(name, "b")
        cluster.until(lambda: healths() == {Health.HEALTHY}, "the risk has ended")


@pytest.mark.soak
def test_a_fence_agent_that_is_broken_only_on_the_survivors(tmp_path):
    with Standbys(tmp_path, agent=True) as cluster:
        for node in "bc":
            (tmp_path / f"agent-{node}-broken").touch()
        cluster.start_failover()
        cluster.command("--transfer", "b")
        cluster.until(lambda: "unable to log in" in cluster.loss_of("a")[1], "b has tried it")
        assert "b could not fence a" in cluster.loss_of("a")[1]
        (tmp_path / "agent-b-broken").unlink()
        cluster.until(lambda: cluster.loss_of("a")[0]["verdict"] == "moves", "b has tried again")


def test_a_process_lock_on_another_host_fences_nobody(tmp_path):
    with Standbys(tmp_path) as cluster:
        config = cluster.daemons["a"].config
        config.write_text(re.sub(r"(lock_dir = .*)(['\"])", r"\1-of-a\2", config.read_text()))
        cluster.start_failover()
        cluster.until(lambda: "process lock is on another" in cluster.loss_of("a")[1], "it is seen")
        assert cluster.loss_of("a")[0]["verdict"] == "stops"


def test_a_level_limit_below_the_floor_does_not_switch_the_forecast_off(tmp_path):
    with Standbys(tmp_path, "[policy]\nfeature_level_max = 7") as cluster:
        cluster.start_failover()
        cluster.until(lambda: cluster.loss_of("a")[0]["verdict"] == "moves", "a forecast")
        assert cluster["a"].status().feature_level >= FLOOR_FEATURE_LEVEL


def test_examples_names_and_errors(tmp_path):
    with Cluster(tmp_path) as cluster:
        cluster.start_all()
        cluster.until(lambda: "moves to" in mdcadm(cluster, "a", "--what-if").stdout, "a forecast")
        assert "these are examples" in mdcadm(cluster, "a", "--what-if").stdout
        create(cluster, "a", "r", [cluster.image(x, 8) for x in "xy"], "--assume-clean")
        ran = mdcadm(cluster, "a", "--what-if")
        assert ran.returncode == 0 and "any one disk" in ran.stdout, ran
        ran = mdcadm(cluster, "a", "--what-if", "d")
        assert ran.returncode == 4 and "choose from a, b, c" in ran.stderr
        assert mdcadm(cluster, "a", "--what-if", "a", "b").returncode == 2

        assert "adds a risk" not in assert_succeeded(mdcadm(cluster, "c", "--stop", "--local", "r"))
        warning = "r stops, because nothing would start the array on another node"
        assert warning in mdcadm(cluster, "a", "--exclusive", "r", "--dry-run").stdout
        assert warning in assert_succeeded(mdcadm(cluster, "b", "--stop", "--local", "r"))
        assert_succeeded(mdcadm(cluster, "b", "--assemble", "--local", "r"))

        assert cluster["c"].stop() == 0
        cluster.writer()
        ran = mdcadm(cluster, "a", "--what-if", "b")
        assert ran.returncode == 1 and "no quorum would be left, with c down" in ran.stdout
        assert "c is down already" in mdcadm(cluster, "a", "--what-if", "c").stderr


def problems_at(cluster, node):
    return " ".join(wait.reason for wait in cluster[node].status().problems)


def test_work_on_a_drained_node_is_maintenance_until_it_is_undrained(tmp_path):
    def maintenance():
        return " ".join(wait.reason for wait in cluster["a"].status().forecast.maintenance)

    with Standbys(tmp_path) as cluster:
        cluster.start_failover("--candidates=a,b")
        cluster.command("--transfer", "a")
        cluster.command("--drain", "b")
        assert cluster["b"].stop() == 0
        cluster.lun("b", "y").unlink()
        cluster["b"].start()
        cluster.until(lambda: "b cannot read" in maintenance(), "the lost LUN is named")
        assert "b is drained" in maintenance() and not problems_at(cluster, "a")

        cluster.command("--undrain", "b")
        assert "b cannot read" in problems_at(cluster, "a")
        # The code is 2 for a moment if a stall of the machine has ended the writer's lease.
        cluster.until(
            lambda: mdcadm(cluster, "a", "--cluster", "--test").returncode == 1, "it is degraded"
        )
        cluster.map("y", "b")
        cluster.until(lambda: cluster["a"].status().health == Health.HEALTHY, "b has passed")


def test_a_node_that_returns_with_a_defect_is_never_healthy(tmp_path):
    def has_reported():
        status = cluster["a"].status()
        assert status.health != Health.HEALTHY
        return "b cannot read" in str(status.problems)

    with Standbys(tmp_path) as cluster:
        cluster.start_failover("--candidates=a,b")
        cluster.command("--transfer", "a")
        assert cluster["b"].stop() == 0
        cluster.until(lambda: cluster["a"].status().health != Health.HEALTHY, "b is missed")
        cluster.lun("b", "y").unlink()
        cluster["b"].start()
        cluster.until(has_reported, "the lost LUN is named")


def test_a_failed_move_is_remembered_until_it_is_cleared(tmp_path):
    with Standbys(tmp_path) as cluster:
        cluster.start_failover("--candidates=a,b")
        program = tmp_path / "service-b"
        program.write_text(program.read_text() + 'test "$MDCLUSTER_ACTION" != start\n')
        assert mdcadm(cluster, "a", "--failover-move", "r", "b").returncode == 1
        cluster.until(lambda: cluster.running() == "a", "it is back")
        outcome, reason = cluster.loss_of("a")
        assert outcome["verdict"] == "stops" and "the last start on b has failed" in reason
        cluster.until(lambda: "last start on b" in problems_at(cluster, "a"), "health shows it")
        cluster.command("--clear-failures", "b")
        assert cluster.loss_of("a")[0]["verdict"] == "moves"


def test_an_array_without_a_failover_that_no_other_node_could_run(tmp_path):
    with Standbys(tmp_path) as cluster:
        cluster.start_failover()
        cluster.command("--failover-remove", "r")
        cluster.command("--activate", "r")
        for node, name in product("bc", "xy"):
            assert "by hand" not in cluster.loss_of("a")[1]
            cluster.lun(node, name).unlink()
        cluster.until(lambda: "not be moved by hand" in cluster.loss_of("a")[1], "it is named")
        assert cluster["a"].status().forecast.state == "as_promised"


def test_a_missing_interpreter_is_warned_of_and_keeps_the_services_from_leaving(tmp_path):
    with Standbys(tmp_path) as cluster:
        (tmp_path / "service-b").write_text("#!/opt/missing/sh\n")
        assert "needs the interpreter /opt/missing/sh" in cluster.start_failover("--candidates=a,b")
        assert "needs the interpreter" in refusal(cluster, "a", "--drain", "a")
        assert mdcadm(cluster, "a", "--drain", "a", "--force").returncode == 1
        cluster.until(lambda: cluster.running() == "a", "the services are back")


def test_a_stop_program_without_its_interpreter_refuses_no_move(tmp_path):
    with Standbys(tmp_path) as cluster:
        (stop := tmp_path / "stop-b").write_text("#!/opt/missing/sh\n")
        stop.chmod(0o755)
        config, line = cluster["b"].config, "stop_program = '{}'"
        config.write_text(
            config.read_text().replace(line.format(tmp_path / "service-b"), line.format(stop))
        )
        assert "needs the interpreter" in cluster.start_failover("--candidates=a,b")
        assert "needs the interpreter" in mdcadm(cluster, "a", "--doctor").stdout
        cluster.command("--failover-move", "r", "b")
        assert cluster.running() == "b"


def test_an_array_that_a_node_cannot_start_refuses_no_move_of_another(tmp_path):
    with Standbys(tmp_path) as cluster:
        cluster.start_failover("--candidates=a,b")
        create(cluster, "a", "s", [cluster.image(x, 8) for x in "uv"], "--exclusive")
        cluster.command("--failover", "s", "--prefer=a")
        (tmp_path / "b/run/nbd/s.sock").touch()
        assert "is not a socket" in refusal(cluster, "a", "--failover-move", "s", "b")
        assert "is running on b" in cluster.command("--failover-move", "r", "b")


def test_a_drained_writer_may_lose_its_luns(tmp_path):
    with Standbys(tmp_path) as cluster:
        cluster.start_failover("--candidates=a,b")
        cluster.command("--transfer", "b")
        cluster.command("--drain", "b")
        for name in "xy":
            cluster.lun("b", name).unlink()
        cluster.until(
            lambda: "b cannot read" in mdcadm(cluster, "b", "--why").stdout, "b misses them"
        )
        assert not problems_at(cluster, "b")
        cluster.command("--undrain", "b")
        cluster.until(lambda: "b cannot read" in problems_at(cluster, "b"), "it is a problem")
