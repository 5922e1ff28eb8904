"""Two-node clusters under a verifying workload, with each kind of witness and without one."""

from contextlib import contextmanager

import pytest

from mdcluster.control.verbs import Verb
from mdcluster.members.survivor import write_continue_without_mark
from mdcluster.runtime.journal.store import Store
from mdcluster.tools import mdcinspect
from tests.cluster.support import commands
from tests.cluster.support.fence_agent import AGENT
from tests.cluster.support.images import assert_identical
from tests.cluster.support.traced import assert_one_open_write_gate
from tests.cluster.support.two_nodes import QuorumDisk, TwoNodeCluster, mdcadm
from tests.cluster.support.workload import verify_everywhere
from tests.etcd import Etcd
from tests.unit.tools.schemas import check

pytestmark = pytest.mark.cluster


@pytest.fixture(params=["disk", "etcd"])
def witness(request, tmp_path):
    if request.param == "disk":
        yield QuorumDisk(tmp_path / "quorum")
        return
    with Etcd(tmp_path / "etcd") as etcd:
        etcd.settings = f"[quorum]\netcd = ['{etcd.url}']\n"
        yield etcd


@contextmanager
def pair(base, settings=""):
    with TwoNodeCluster(base, 2, settings=settings) as cluster:
        cluster.start_with_array()
        yield cluster
        verify_everywhere(
            cluster.sockets("r", [d.name for d in cluster.live_daemons]), cluster.blocks
        )
        assert_one_open_write_gate(cluster.daemons.values())


def test_each_failure_in_turn(tmp_path, witness):
    with pair(tmp_path, witness.settings) as cluster:
        cluster.until_witness()
        check("cluster", mdcadm(cluster["a"], "--cluster"))
        with cluster.load() as load:
            kill_either_node(cluster, load)
            cut_the_link(cluster, load)
            lose_the_witness(cluster, load, witness)
        assert_identical(cluster.legs)

        cluster["a"].kill()
        cluster.b_fails_a_member_and_dies()
        cluster["a"].start()
        cluster.until_running("r", "a")
        assert sorted(m.state for m in cluster.detail("r").members) == ["faulty", "in_sync"]


def test_a_quorum_disk_with_wasted_slots_gets_its_vote(tmp_path):
    witness = QuorumDisk(tmp_path / "quorum")
    witness.waste_slots()
    with TwoNodeCluster(tmp_path, 2, settings=witness.settings) as cluster:
        cluster.start_all()
        cluster.until_witness(witness.id)
        writer, follower = cluster.writer_and_follower()
        writer.kill()
        assert cluster.writer() is follower


def kill_either_node(cluster, load):
    for role in (0, 1):
        victim = cluster.writer_and_follower()[role]
        victim.kill()
        survivor = cluster.writer().name
        cluster.until_running("r", survivor)
        load.await_progress(survivor)
        cluster.rejoin(victim)


def cut_the_link(cluster, load):
    def waiting_for(cause):
        return [
            d for d in cluster.live_daemons if any(w.cause == cause for w in d.status().waiting)
        ]

    for daemon in cluster.live_daemons:
        (daemon.faults / "cut").touch()
    (winner,) = cluster.until(lambda: waiting_for("fencing"), "one side wants the other fenced")
    (loser,) = (daemon for daemon in cluster.live_daemons if daemon is not winner)
    cluster.until(lambda: loser in waiting_for("lease"), "the other side suspends its writes")
    load.await_progress(winner.name)
    # A slow witness can cost the winner its lease, and the wait is then gone for an election.
    cluster.until(lambda: waiting_for("fencing") == [winner], "the winner still awaits the fence")
    loser.kill()
    for daemon in (winner, loser):
        (daemon.faults / "cut").unlink()
    cluster.rejoin(loser)


def lose_the_witness(cluster, load, witness):
    witness.kill()
    cluster.until(lambda: cluster.writer().status().witness.warning, "a warning")
    cluster.change_member(Verb.ADD, "r", spare := str(cluster.image("spare", 13)))
    cluster.change_member(Verb.REMOVE, "r", spare)
    load.await_progress("ab")
    writer, follower = cluster.writer_and_follower()
    follower.kill()
    cluster.until_no_writer(writer, "the witness cannot be used")
    witness.start()
    cluster.until_running("r", writer.name)
    cluster.rejoin(follower)


def test_a_witness_is_added_replaced_and_removed_online(tmp_path):
    with pair(tmp_path) as cluster, cluster.load() as load:
        plain = {daemon.name: daemon.config.read_text() for daemon in cluster.live_daemons}

        def configure(settings):
            for daemon in cluster.live_daemons:
                daemon.config.write_text(plain[daemon.name] + settings)
                assert mdcadm(daemon, "--reload")["results"][0]["state"] == "done"

        for name in ("first", "second"):
            disk = QuorumDisk(tmp_path / name)
            configure(disk.settings)
            cluster.until_witness(disk.id)
        disk.kill()
        configure("")
        cluster.until(
            lambda: not any(d.status().witness for d in cluster.live_daemons), "no witness"
        )
        load.await_progress("ab")


def test_continue_without_a_witness(tmp_path):
    def continues(daemon, *words):
        document = mdcadm(daemon, "--continue-without", *words)
        check("change", document)
        return document["results"][0].get("code") or document["results"][0]["state"]

    with pair(tmp_path) as cluster:
        a, b = cluster.live_daemons
        assert (continues(b, "a"), continues(b, "b")) == ("conflict", "invalid")
        a.kill()
        cluster.until_no_writer(b, "--continue-without a")
        assert continues(b, "a", "--dry-run") == "planned"
        assert continues(b, "a") == "done"
        assert b.status().continues_without == "a"
        cluster.b_fails_a_member_and_dies()

        a.start()
        cluster.until_no_writer(a, "--continue-without b")
        (a.faults / "eio-m1").touch()
        assert continues(a, "b") == "needs_force"
        assert continues(a, "b", "--force") == "conflict"
        (a.faults / "eio-m1").unlink()
        a.kill()

        b.start()
        cluster.until_no_writer(b, "--continue-without a")
        assert continues(b, "a") == "done"
        cluster.rejoin(a)
        cluster.until(lambda: not b.status().continues_without, "b needs the vote of a again")
        assert mdcinspect.main(["verify", str(cluster.legs[1])]) == 0

        # Simulate that b dies after marking the members, before it has committed anything.
        a.kill()
        b.kill()
        store = Store.open(b.state_dir, fresh=False)
        store.close()
        entry = store.contents.entries["cluster"].entry
        node = entry.state.voter_named("b").node
        write_continue_without_mark(
            str(cluster.legs[1]), entry, node, store.contents.hard_state.term + 1
        )
        a.start()
        cluster.until_no_writer(a, "--continue-without b")
        assert continues(a, "b") == "conflict"
        cluster.rejoin(b)


@contextmanager
def idle_writer_and_owner(base, settings):
    """Yield a cluster in which a is the writer, and b runs a failover."""
    services = "[failover]\nstart_program = '/bin/true'\nstop_program = '/bin/true'\n"
    with TwoNodeCluster(base, 2, settings=services + settings) as cluster:
        cluster.start_all()
        cluster.until_witness()
        legs = [cluster.image(leg, 8) for leg in "xy"]
        commands.create(cluster, "b", "r", legs, "--assume-clean", "--exclusive")
        for words in (("--failover", "r", "--prefer=b"), ("--transfer", "a")):
            commands.assert_succeeded(commands.mdcadm(cluster, "b", *words))
        yield cluster
        assert_one_open_write_gate(cluster.daemons.values())


def test_the_idle_writer_yields_to_the_node_that_serves(tmp_path, witness):
    settings = f"{witness.settings}[timing]\nfence_delay_ms = 60000\n"
    with idle_writer_and_owner(tmp_path, settings) as cluster:
        for daemon in cluster.live_daemons:
            (daemon.faults / "cut").touch()
        cluster.until(lambda: cluster["b"].status().writer == "b", "the owner is the writer")
        (group,) = cluster["b"].status().failovers
        assert (group.state, group.owner) == ("running", "b")


def test_the_owner_does_not_win_against_its_own_drill(tmp_path):
    (agent := tmp_path / "fence_process").write_text(AGENT)
    agent.chmod(0o755)
    fencing = f"[fence]\norder = ['agent']\n[fence.agent]\ncommand = '{agent}'\nsettle_ms = 0\n"
    fencing += "".join(f"nodes.{name}.plug = '{tmp_path}/{name}.pid'\n" for name in "ab")
    with idle_writer_and_owner(tmp_path, QuorumDisk(tmp_path / "q").settings + fencing) as cluster:
        for daemon in cluster.live_daemons:
            (tmp_path / f"{daemon.name}.pid").write_text(str(daemon.pid))
        commands.assert_succeeded(commands.mdcadm(cluster, "a", "--fence-drill", "b"))
        assert cluster["b"].wait_exit() == -9
        cluster.until(lambda: cluster["a"].status().failovers[0].owner == "a", "a takes over")
