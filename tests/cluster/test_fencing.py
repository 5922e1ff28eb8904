"""Fencing of real daemons through a fence agent, and start-up with an unusable watchdog."""

import json
import os
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

from mdcluster.control.status import WhyData
from mdcluster.control.verbs import NoArgs, Verb
from tests.cluster.support import fork_server
from tests.cluster.support.commands import run_mdcadm
from tests.cluster.support.fence_agent import AGENT
from tests.cluster.support.harness import Cluster, Daemon
from tests.cluster.support.traced import TracedCluster
from tests.unit.tools import schemas

pytestmark = pytest.mark.cluster


@pytest.fixture
def agent(tmp_path: Path) -> Path:
    path = tmp_path / "fence_process"
    path.write_text(AGENT)
    path.chmod(path.stat().st_mode | stat.S_IXUSR)
    return path


@pytest.fixture
def virtual_hosts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "systemd-detect-virt").symlink_to("/bin/true")
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)


@pytest.fixture
def cluster(tmp_path: Path, agent: Path, request: pytest.FixtureRequest) -> Iterator[TracedCluster]:
    """Three daemons that run the array `r`, with the agent as their only fence provider."""
    nodes = "".join(f"[fence.agent.nodes.{x}]\nplug = '{tmp_path}/{x}.pid'\n" for x in "abc")
    settings = (
        f"[fence]\norder = ['agent']\n[fence.agent]\ncommand = '{agent}'\nsettle_ms = 0\n{nodes}"
    )
    with TracedCluster(tmp_path, settings=settings + getattr(request, "param", "")) as made:
        made.start_all()
        for daemon in made.daemons.values():
            (tmp_path / f"{daemon.name}.pid").write_text(str(daemon.pid))
        made.create("r", [made.image(f"m{leg}", 13) for leg in range(2)], assume_clean=True)
        yield made


def test_a_frozen_node_is_switched_off(cluster: TracedCluster, agent: Path) -> None:
    """A change that waits for the frozen node completes, and the node can rejoin afterwards."""
    writer = cluster.writer()
    victim, other = (d for d in cluster.live_daemons if d is not writer)
    victim.freeze()
    cluster.change_member(Verb.FAIL, "r", str(cluster.images / "m1"), other)
    assert "agent: fence_process has switched" in writer.until_event("node_fenced")["how"]
    victim.wait_exit()
    runs = agent.with_name("fence_process.log").read_text().splitlines()
    assert runs[0] == f"off {victim.pid}" and f"status {victim.pid}" in runs
    victim.start()
    cluster.until_running("r", "abc")


def test_a_node_that_answers_while_it_is_switched_off(cluster: TracedCluster, agent: Path) -> None:
    """A node that resumes while the agent is running gets no I/O lease, and is still fenced."""
    slow, log = agent.with_name("fence_process.slow"), agent.with_name("fence_process.log")
    slow.touch()
    agent.with_name("fence_process.late").touch()
    writer = cluster.writer()
    victim = next(d for d in cluster.live_daemons if d is not writer)
    victim.freeze()
    cluster.until(lambda: log.exists() and "fencing" in why(writer), "the agent is asked")
    victim.thaw()
    cluster.until(lambda: "lease" in why(victim), "the node runs, without an I/O lease")
    assert f"{victim.name} is kept out" in why(writer)
    slow.unlink()
    victim.wait_exit()

    def fence() -> dict | None:
        """With only two nodes left, a busy machine can cost the writer its role."""
        lines = (line for daemon in cluster.live_daemons for line in daemon.log_lines)
        return next((line for line in lines if line["event"] == "node_fenced"), None)

    assert "agent: fence_process has switched" in cluster.until(fence, "it is fenced")["how"]
    history = run_mdcadm(writer, "--history").stdout
    assert "fence_process is switching it off" in history and "exit code 0" in history


def test_test_fencing_requires_every_node_to_be_on(cluster: TracedCluster, tmp_path: Path) -> None:
    nodes = "".join(f"nodes.{x}.status_file = '{tmp_path}/{x}.power'\n" for x in "ab")
    config = tmp_path / "dummy.toml"
    config.write_text(f"[fence.agent]\ncommand = '/usr/sbin/fence_dummy'\n{nodes}")
    (tmp_path / "a.power").write_text("on")
    done = run_mdcadm(cluster.writer(), "--test-fencing", "--json", f"--config={config}")
    document = json.loads(done.stdout)
    schemas.check("test-fencing", document)
    found = {r["node"]: (r["power"], bool(r["problem"])) for r in document["results"]}
    assert found == {"a": ("on", False), "b": ("off", True), "c": ("unknown", True)}
    assert done.returncode == 1


def why(daemon: Daemon) -> str:
    """Return the daemon's answer to --why, as a string for substring searches."""
    with daemon.client() as client:
        return str(client.query(Verb.WHY, NoArgs(), WhyData))


def test_a_failing_agent_is_reported_and_retried(cluster: TracedCluster, agent: Path) -> None:
    broken = agent.with_name("fence_process.broken")
    broken.touch()
    writer = cluster.writer()
    victim, other = (d for d in cluster.live_daemons if d is not writer)
    victim.freeze()
    with cluster.changing_member(Verb.FAIL, "r", str(cluster.images / "m1"), other):
        said = f"could not switch {victim.name} off: exit code 1 (no route to the power switch)"
        try:
            cluster.until(lambda: said in why(writer), "the failure of the agent is told")
            assert victim.alive
        finally:
            broken.unlink()
    victim.wait_exit()


@pytest.mark.parametrize(
    ("device", "why"),
    [
        ("/dev/none", "No such file or directory; load its driver"),
        ("/dev/null", "it is not a watchdog"),
    ],
)
def test_without_its_watchdog_a_daemon_does_not_run(tmp_path: Path, device: str, why: str) -> None:
    settings = f"[timing]\nwatchdog_ms = 10000\n[fence]\nwatchdog = '{device}'\n"
    with Cluster(tmp_path, nodes=1, settings=settings) as cluster:
        daemon = cluster["a"]
        daemon.start()
        assert daemon.wait_exit() == 7
        assert f"watchdog {device}: " in daemon.log_text
        assert why in daemon.log_text
        assert "Traceback" not in daemon.log_text


def test_a_host_that_is_in_no_clusterips_is_never_switched_off(tmp_path: Path) -> None:
    settings = "[fence.agent]\ncommand = '/bin/true'\n[fence.agent.nodes]\naa = {}\n"
    with Cluster(tmp_path, nodes=1, settings=settings) as cluster:
        done = fork_server.run(cluster["a"].command("--check"))
    assert done.returncode == 1
    assert "[fence.agent.nodes.aa]: clusterips has no such node; its nodes are a" in done.stderr


@pytest.mark.parametrize(
    ("cluster", "is_held"),
    [("", False), ("[policy]\nfeature_level_max = 9\n", True)],
    ids=["recorded", "held"],
    indirect=["cluster"],
)
def test_a_virtual_machine_is_switched_on_before_it_is_switched_off(
    virtual_hosts: None, cluster: TracedCluster, agent: Path, is_held: bool
) -> None:
    (log := agent.with_name("fence_process.log")).touch()
    writer = cluster.writer()
    victim = next(d for d in cluster.live_daemons if d is not writer)
    recorded = f"hazards for the fencing of {victim.name}: virtual"
    if not is_held:
        cluster.until(lambda: recorded in run_mdcadm(writer, "--history").stdout, "it is recorded")
    victim.freeze()
    writer.until_event("node_fenced")
    victim.wait_exit()
    actions = [line for line in log.read_text().splitlines() if not line.startswith("status")]
    assert actions == [f"on {victim.pid}", f"off {victim.pid}"]
