"""mdcadm --doctor with planted misconfigurations, and --report, --fence-drill and --sync-speed."""

import getpass
import json
import tarfile

import pytest

from mdcluster.control.member_io import MemberIoData
from mdcluster.control.verbs import NoArgs, Verb
from mdcluster.tools.live.latency import latencies
from tests.blocks import BLOCK_BYTES, Block, scattered_blocks
from tests.cluster.support.commands import run_mdcadm
from tests.cluster.support.fence_agent import AGENT
from tests.cluster.support.traced import TracedCluster
from tests.cluster.support.workload import Workload, verify_everywhere, write_now
from tests.unit.tools import schemas

pytestmark = pytest.mark.cluster

PASSWORD = 'swörd"fish'
PASSWORD_LEAKING_AGENT = AGENT.replace(
    "plug)", "password) password=$value ;;\n        plug)"
).replace("no route to the power switch", "wrong password $password")


def plug(cluster, name):
    return f"[fence.agent.nodes.{name}]\nplug = '{cluster.base}/{name}.pid'\n"


def edit(daemon, old, new):
    text = daemon.config.read_text()
    assert old in text
    daemon.config.write_text(text.replace(old, new, 1))


def start(cluster, *names):
    for name in names:
        cluster[name].start()
        (cluster.base / f"{name}.pid").write_text(str(cluster[name].pid))


@pytest.fixture
def cluster(tmp_path):
    agent = tmp_path / "fence_process"
    agent.write_text(PASSWORD_LEAKING_AGENT)
    agent.chmod(0o755)
    with TracedCluster(tmp_path) as made:
        fence = f"[fence]\norder = ['agent']\n[fence.agent]\ncommand = '{agent}'\nsettle_ms = 0\n"
        fence += f"options.username = '{getpass.getuser()}'\n"
        fence += f"options.password = '{PASSWORD}'\n" + "".join(plug(made, x) for x in "abc")
        for daemon in made.daemons.values():
            daemon.config.write_text(f"{daemon.config.read_text()}\n{fence}")
            daemon.config.chmod(0o600)
        start(made, *"abc")
        made.writer()
        made.create("r", [made.image(f"m{leg}", 13) for leg in range(2)], assume_clean=True)
        yield made


def doctor(daemon):
    """Return the exit code of --doctor, and its findings as lines "severity topic nodes: text"."""
    done = run_mdcadm(daemon, "--doctor", "--json")
    document = json.loads(done.stdout)
    schemas.check("doctor", document)
    shape = "{severity} {topic} {where}: {text}"
    found = (shape.format(where=",".join(one["nodes"]), **one) for one in document["findings"])
    return done.returncode, "\n".join(found)


def test_the_doctor_reads_the_daemons_and_a_reload_cures_fencing(cluster):
    a, b = cluster["a"], cluster["b"]
    cluster.until(lambda: doctor(a) == (0, ""), "a healthy cluster has no findings")
    advice, forecast, verdict = run_mdcadm(a, "--doctor").stdout.splitlines()
    assert forecast.startswith("Forecast: ")
    assert advice.startswith("advice: alerts: a, b, c: no monitor")
    assert verdict == "Verdict: no problems found (examined: a, b, c)"

    edit(b, plug(cluster, "c"), "#c\n")
    assert run_mdcadm(b, "--reload").stderr == "mdcadm: configuration reloaded.\n"
    edit(b, "#c\n", plug(cluster, "c"))
    code, found = doctor(a)
    assert code == 2 and "error fencing b: the fence agent cannot fence c" in found
    assert "warning settings b: changed, but not in force: fence.agent.nodes.c.plug; run" in found

    run_mdcadm(b, "--reload")
    cluster.until(lambda: doctor(a) == (0, ""), "the findings have ended")
    if cluster.writer() is not b:
        assert run_mdcadm(b, "--transfer", "b").returncode == 0
    cluster["c"].freeze()
    assert "fence_process has switched c off" in b.until_event("node_fenced")["how"]
    code, found = doctor(a)
    assert code == 2 and "error health c: not examined" in found


def test_planted_faults_are_named(cluster):
    a, b, c = cluster.daemons.values()
    edit(a, "[fence]\n", "[policy]\nauto_re_add = true\n[fence]\n")
    edit(b, "[fence]\n", f"[quorum]\ndisk = '{cluster.base}/absent'\n[fence]\n")
    edit(b, f"{cluster.base}/a.pid", f"{cluster.base}/wrong.pid")
    (cluster.base / "wrong.pid").write_text("0")
    run_mdcadm(b, "--reload")
    b.config.chmod(0o644)
    edit(c, "[fence]\n", "[resync]\nspeed_max_kib = 500\n[fence]\n")
    run_mdcadm(c, "--reload")
    edit(c, "[fence]\n", "[fense]\n")
    (cluster.images / "m1").rename(cluster.base / "gone")
    code, found = doctor(a)
    assert code == 2
    for line in (
        "warning settings a: changed, but not in force: policy.auto_re_add; restart mdclusterd",
        "warning witness b: the witness cannot be used",
        "error fencing b: the fence agent fails for a: it is reported as off while it runs",
        f"error keys b: other users can read the secret in {b.config}",
        "warning settings : resync.speed_max_kib differs: 0 on a, b and 500 on c",
        "error settings c: the next start will fail",
        "error paths a,b,c: r: member number 1 cannot be read",
    ):
        assert line in found
    assert PASSWORD not in found


@pytest.mark.soak
def test_voters_that_were_all_renamed_at_once_are_named(tmp_path):
    with TracedCluster(tmp_path) as cluster:
        cluster.start_all()
        for daemon in cluster.live_daemons:
            daemon.kill()
        cluster.daemons = {f"new-{name}": daemon for name, daemon in cluster.daemons.items()}
        for name, daemon in cluster.daemons.items():
            daemon.name = name
        cluster.write_clusterips()
        cluster.start_all()
        assert "clusterips lacks the voters a, b, c" in doctor(cluster["new-a"])[1]


def test_a_report_has_all_nodes_and_no_secret(cluster, tmp_path):
    writer = cluster.writer()
    victim, other = (one for one in cluster.live_daemons if one is not writer)
    assert run_mdcadm(other, "--sync-budget", "--max-syncs=4").returncode == 0
    (tmp_path / "fence_process.broken").touch()
    victim.freeze()
    assert "wrong password (hidden)" in writer.until_event("fence_run")["result"]
    victim.kill()
    file = tmp_path / "report.tar.gz"
    done = run_mdcadm(other, "--report", str(file), "--json")
    assert (done.returncode, json.loads(done.stdout)["missing"]) == (1, [victim.name])
    schemas.check("report", json.loads(done.stdout))
    with tarfile.open(file) as tar:
        files = {one.name.partition("/")[2]: tar.extractfile(one).read().decode() for one in tar}
    assert "wrong password (hidden)" in files[f"{writer.name}/history.jsonl"]
    assert "fence.agent.options.password = (hidden)" in files[f"{other.name}/settings.txt"]
    assert json.loads(files[f"{writer.name}/cluster.json"])["node"] == writer.name
    history = files[f"{other.name}/history.jsonl"]
    assert "@" in history and "(hidden)@" not in history
    assert "wrong password" in files["doctor.txt"]
    assert [name for name, text in files.items() if "fish" in text] == []
    assert file.stat().st_mode & 0o077 == 0
    assert "exists" in run_mdcadm(other, "--report", str(file)).stderr


def test_a_drill_fences_the_writer_and_loses_nothing(cluster):
    victim = cluster.writer()
    other, third = (one for one in cluster.live_daemons if one is not victim)
    assert "another voter" in run_mdcadm(victim, "--fence-drill", victim.name).stderr
    assert run_mdcadm(other, "--fence-drill", victim.name, "--dry-run").returncode == 0
    assert cluster.writer() is victim
    blocks = scattered_blocks(24, cluster.detail("r").size_sectors * 512 // BLOCK_BYTES, 3)
    with Workload(cluster.sockets("r"), blocks) as load:
        load.await_progress("abc")
        done = run_mdcadm(other, "--fence-drill", victim.name)
        load.await_progress([other.name, third.name])
    assert done.returncode == 0 and f"{victim.name} was fenced after" in done.stderr, done.stderr
    assert victim.wait_exit() == -9 and victim.until_event("drill_started")["by"] == other.name
    assert "a voter does not answer" in run_mdcadm(other, "--fence-drill", third.name).stderr
    verify_everywhere(cluster.sockets("r", [other.name, third.name]), blocks)


def test_one_command_limits_the_speed_on_all_voters(cluster):
    assert run_mdcadm(cluster["a"], "--sync-speed=16K").returncode == 0
    cluster.change_member(Verb.FAIL, "r", str(cluster.images / "m1"))
    cluster.change_member(Verb.ADD, "r", str(cluster.image("m2", 13)))
    new = next(one for one in cluster.live_daemons if one is not cluster.writer())
    assert run_mdcadm(new, "--transfer", new.name).returncode == 0
    cluster.until(lambda: getattr(cluster.detail("r").sync, "speed_kib", 0), "it recovers")
    assert cluster.detail("r").sync.position_sectors < cluster.detail("r").size_sectors
    assert run_mdcadm(cluster["b"], "--sync-speed=default").returncode == 0
    cluster.until(lambda: cluster.detail("r").sync is None, "it ends, which at 16K takes 8 minutes")


def test_latency_of_each_member_on_each_node(cluster):
    write_now(cluster.sockets("r")["b"], Block(1, 0))
    with cluster["a"].client() as client:
        found = [*latencies(MemberIoData(), client.query(Verb.MEMBER_IO, NoArgs(), MemberIoData))]
    members = {member.uuid for member in cluster.detail("r").members}
    assert {(one.node, one.member) for one in found} == {(n, m) for n in "abc" for m in members}
    assert all(one.latency_ms > 0 and not one.errors for one in found if one.node == "b")
