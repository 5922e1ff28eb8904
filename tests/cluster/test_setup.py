"""mdcadm --setup, --add-node and --remove-node, with connections that break at each step."""

import json
import re
import stat
from contextlib import closing

import pytest

from tests.cluster.support.fake_hosts import FakeHosts
from tests.cluster.support.polling import wait_for
from tests.etcd import Etcd
from tests.unit.tools import schemas

pytestmark = pytest.mark.cluster


@pytest.fixture
def hosts(tmp_path):
    with closing(FakeHosts(tmp_path)) as made:
        yield made


def setup_words(hosts):
    (password := hosts.base / "password").touch(0o600)
    password.write_text("$(swordfish)\n")
    agent = f"--fence-agent={hosts.base}/bin/fence_process,password=@{password}"
    witness = f"--witness={hosts.image('quorum', 256)}"
    return ["--setup", hosts.spec("a"), hosts.spec("b"), agent, witness, "--name=prod"]


def nodes(hosts, on):
    status = json.loads(hosts.mdcadm(on, "--cluster", "--json"))
    return {node["name"] for node in status["nodes"] if node["alive"]}


@pytest.mark.soak
def test_setup_changes_nothing_unasked(hosts):
    words = setup_words(hosts)
    plan = hosts.mdcadm("a", *words, "--dry-run")
    assert "as the quorum disk" in plan and "(hidden)" in plan and "swordfish" not in plan
    assert "add --yes" in hosts.mdcadm("a", *words, code=1)

    other = hosts.settings + "[cluster]\nname = 'old'\n"
    (hosts.base / "b/mdcluster.toml").write_text(other)
    assert "change cluster.name" in hosts.mdcadm("a", *words, "--yes", code=1)
    (hosts.base / "b/clusterips").write_text("127.0.0.1 x\n")
    assert "another /etc/clusterips" in hosts.mdcadm("a", *words, "--yes", code=1)
    with (hosts.base / "images/quorum").open("r+b") as witness:
        witness.write(b"somebody's data")
    assert "run mdcadm --init-quorum-disk" in hosts.mdcadm("a", *words, "--yes", "--force", code=1)
    (hosts.base / "b/down").touch()
    assert "cannot log in to admin@b" in hosts.mdcadm("a", *words, "--yes", code=1)

    assert hosts.files("a") == ["", hosts.settings] and hosts.files("b") == ["127.0.0.1 x\n", other]
    assert not list(hosts.base.glob("*/state"))


@pytest.mark.soak
def test_the_plan_warns_of_a_mistyped_site_and_a_missing_agent(hosts):
    specs = f"{hosts.spec('a')},site=east", f"{hosts.spec('b')},site=west"
    sites = f"--sites=east={hosts.base}/e,wset={hosts.base}/w"
    wrong = f"--fence-agent={hosts.base}/bin/nothing", sites
    plan = hosts.mdcadm("a", "--setup", *specs, *wrong, "--dry-run")
    assert "no node has site=wset" in plan and "a, b cannot run the fence agent" in plan


@pytest.mark.soak
def test_setup_finishes_after_each_interruption(hosts):
    words = [*setup_words(hosts), "--yes"]
    for host, op in [
        ("a", "init_witness"),
        ("b", "write.*toml"),
        ("b", "keygen"),
        ("a", "write.*clusterips"),
        ("b", '"start'),
        ("a", "doctor"),
    ]:
        hosts.run_interrupted("c", words, host, op)
    report = json.loads(hosts.mdcadm("c", *words, "--json"))
    schemas.check("setup", report)
    assert report["state"] == "done" and report["doctor"]["examined"] == ["a", "b"]
    assert hosts.files("a") == hosts.files("b")
    clusterips, settings = hosts.files("a")
    assert clusterips.count("key=") == 2 and '"$(swordfish)"' in settings
    assert settings.startswith("# written")
    assert not (hosts.base / "a/mdcluster.toml").stat().st_mode & stat.S_IROTH
    assert [path.read_text() for path in hosts.base.glob("a/*.bak")] == [hosts.settings]

    alone = ["--setup", hosts.spec("c", plug=False), words[4]]
    assert "another cluster's quorum disk" in hosts.mdcadm("c", *alone, code=1)
    words[3] += ",login=root"
    assert "change fence.agent.options.login" in hosts.mdcadm("c", *words, code=1)
    assert "--add-node" in hosts.mdcadm("c", *words[:2], hosts.spec("c"), "--force", code=1)
    assert "not in force" not in hosts.mdcadm("c", *words, "--force")
    assert 'login = "root"' in hosts.files("b")[1]


@pytest.mark.soak
def test_a_node_is_added_and_removed(hosts):
    hosts.mdcadm("a", *setup_words(hosts), "--yes")
    hosts.mdcadm("a", "-C", "/dev/md/r", "-R", "-l1", "-n2", hosts.image("m1"), hosts.image("m2"))
    before = hosts.files("a")
    refusal = hosts.mdcadm("a", "--add-node", hosts.spec("c", plug=False), "--yes", code=1)
    assert "c,fence.plug=" in refusal

    add = ["--add-node", hosts.spec("c"), "--yes"]
    for host, op in [("c", "keygen"), ("b", "write.*toml"), ("b", "reload"), ("c", '"start')]:
        hosts.run_interrupted("a", add, host, op)
    assert "(examined: a, b, c)" in hosts.mdcadm("a", *add)
    assert hosts.files("a") == hosts.files("b") == hosts.files("c")
    hosts.mdcadm("c", "--wait-ready", "/dev/md/r")

    hosts.mdcadm("a", "--transfer", "c")
    remove = ["--remove-node", "c", "--yes"]
    for host, op in [("c", '"op": "stop'), ("b", "write.*clusterips"), ("b", "reload")]:
        hosts.run_interrupted("a", remove, host, op)
    assert "(examined: a, b)" in hosts.mdcadm("a", *remove)
    assert not (hosts.base / "c/pid").exists()
    assert [text.strip() for text in hosts.files("b")] == [text.strip() for text in before]
    assert "fenced" not in hosts.mdcadm("a", "--history")

    hosts.mdcadm("b", *add)
    assert nodes(hosts, "c") == set("abc")


@pytest.mark.soak
def test_a_dead_node_is_removed_only_after_it_is_fenced(hosts):
    agent = hosts.base / "bin/fence_process"
    fence = f"[fence]\norder = ['agent']\nagent = {{ command = '{agent}', settle_ms = 0 }}\n"
    (hosts.base / "b/mdcluster.toml").write_text(hosts.settings + fence)
    hosts.mdcadm("a", "--setup", *map(hosts.spec, "abc"), "--yes")
    hosts.mdcadm("a", "-C", "/dev/md/r", "-R", "-l1", "-n2", hosts.image("m1"), hosts.image("m2"))
    hosts.mdcadm("c", "--wait-ready", "/dev/md/r")
    hosts.mdcadm("a", "--transfer", "a")
    agent.with_suffix(".broken").touch()
    (hosts.base / "c/down").touch()
    assert "ssh cannot reach it" in hosts.mdcadm("a", "--remove-node", "c", "--yes", code=1)
    hosts.kill("c")
    assert "may still write to r" in hosts.mdcadm("a", "--remove-node", "c", "--yes", code=1)
    agent.with_suffix(".broken").unlink()
    hosts.mdcadm("a", "--fence-ack", "c")
    assert "c cannot be reached" in hosts.mdcadm("a", "--remove-node", "c", "--yes")
    assert nodes(hosts, "b") == set("ab")
    assert "there is no node x" in hosts.mdcadm("a", "--remove-node", "x", code=1)


@pytest.mark.soak
def test_from_one_node_to_two_and_back(hosts):
    said = hosts.mdcadm("a", "--setup", hosts.spec("a", plug=False), "--yes")
    assert re.search(r"if this is lost .*a failover.*\nhost a +STOPS", said), said
    members = hosts.image("m1"), hosts.image("m2")
    hosts.mdcadm("a", "-C", "/dev/md/r", "--exclusive", "-R", "-l1", "-n2", *members)
    assert "no witness" in hosts.mdcadm("a", "--add-node", hosts.spec("b", plug=False), "--yes")
    for candidates, cure in (("a", "--candidates="), ("", "--drain a")):
        hosts.mdcadm("a", "--failover", "r", f"--candidates={candidates}")
        assert cure in hosts.mdcadm("a", "--remove-node", "a", "--yes", code=1)
    warning, removal = "no other node could take over the failover of r", ("--remove-node", "b")
    assert warning in hosts.mdcadm("a", *removal, "--dry-run")
    hosts.mdcadm("a", "--failover-remove", "r")
    assert warning not in hosts.mdcadm("a", *removal, "--dry-run")
    hosts.mdcadm("a", "--activate", "r")
    hosts.mdcadm("a", "--remove-node", "a", "--yes")
    assert nodes(hosts, "b") == {"b"} and not (hosts.base / "a/pid").exists()
    hosts.mdcadm("b", "--activate", "/dev/md/r")
    assert "last voter" in hosts.mdcadm("b", "--remove-node", "b", "--yes", code=1)


@pytest.mark.soak
def test_two_sites_with_etcd_as_the_witness(hosts):
    with Etcd(hosts.base / "etcd") as etcd:
        sites = f"--sites=east={hosts.base}/images/e*,west={hosts.base}/images/w*"
        specs = hosts.spec("a") + ",site=east,preferred", hosts.spec("b") + ",site=west"
        agent = f"--fence-agent={hosts.base}/bin/fence_process"
        said = hosts.mdcadm("a", "--setup", *specs, sites, f"--witness={etcd.url}", agent, "--yes")
        assert "(examined: a, b)" in said
        create = "-C", "/dev/md/r", "-R", "-l1", "-n2", hosts.image("e1")
        assert "site east" in hosts.mdcadm("a", *create, hosts.image("e2"), code=1)
        hosts.mdcadm("a", *create, hosts.image("w1"))
        hosts.mdcadm("b", "--wait-ready", "/dev/md/r")

        def status():
            return json.loads(hosts.mdcadm("b", "--cluster", "--json"))

        assert status()["witness"]["kind"] == "etcd"
        wait_for(lambda: status()["writer"] == "a")  # Node b may win the first election.
        wait_for(lambda: status()["quorum"]["alive"] == 3)  # Node b has seen a's term in etcd.
        assert "a was fenced after" in hosts.mdcadm("b", "--fence-drill", "a")
