"""Node keys with real daemons on the default timings, and the read-only control group."""

import grp
import json
import os
import random
import socket
import tempfile
import uuid
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from mdcluster.config.keystore import keygen
from mdcluster.control.client import RefusedError
from mdcluster.control.verbs import ReloadArgs, Verb
from mdcluster.tools import mdcadm
from tests.blocks import BLOCK_BYTES, scattered_blocks
from tests.cluster.support.relay import relay
from tests.cluster.support.traced import TracedCluster
from tests.cluster.support.workload import Workload, verify_everywhere
from tests.unit.tools import schemas

pytestmark = pytest.mark.cluster
NOBODY = 65534


def reload(daemon):
    with daemon.client() as client:
        return client.call(Verb.RELOAD, ReloadArgs(str(uuid.uuid4()))).text


def report(daemon, capsys, *words):
    mdcadm.main(["--cluster", f"--socket={daemon.socket}", *words])
    return capsys.readouterr().out


def links(daemon):
    return {node.name: link for node in daemon.status().nodes for link in node.links}


def refused(daemon):
    return {count.reason: count.total for count in daemon.status().refused}


def create(cluster, name):
    return cluster.create(name, [cluster.image(f"{name}{leg}", 13) for leg in range(2)])


def until_newest_keys(cluster):
    def reached():
        found = [item for daemon in cluster.live_daemons for item in links(daemon).items()]
        return all(link.key == cluster.keys[name][-1] and link.rtt_us for name, link in found)

    cluster.until(reached, "all links use the newest keys")
    cluster.until(lambda: not any(d.status().warnings for d in cluster.live_daemons), "no warnings")


def connect_idle_and_garbage(cluster, daemon):
    before, rng = sum(refused(daemon).values()), random.Random(1)
    logged = daemon.log_text.count("refused (")
    with ExitStack() as owned:
        for number in range(200):
            sock = owned.enter_context(socket.create_connection(("127.0.0.1", daemon.port)))
            if number % 2:
                with suppress(ConnectionError):
                    sock.sendall(rng.randbytes(200))
        cluster.until(lambda: sum(refused(daemon).values()) >= before + 200, "all are counted")
    assert daemon.log_text.count("refused (") <= logged + 6


def test_switch_on_rotate_and_revoke_under_writers(tmp_path, capsys):
    with TracedCluster(tmp_path) as cluster:
        cluster.start_all()
        blocks = scattered_blocks(60, create(cluster, "r").size_sectors * 512 // BLOCK_BYTES, 3)
        cluster.until_in_sync("r")
        writer = cluster.writer()
        follower, lost = (daemon for daemon in cluster.live_daemons if daemon is not writer)
        term, sockets = writer.status().term, cluster.sockets("r")

        def roll_out(*daemons):
            cluster.write_clusterips()
            for daemon in daemons:
                reload(daemon)
                load.await_progress(cluster.daemons, writes=10)

        with Workload(sockets, blocks, writers=1, pause_s=0.02) as load:
            cluster.use_keys()
            roll_out(writer)
            assert f"the link to {lost.name} still uses plain text" in report(writer, capsys)
            roll_out(follower, lost)
            until_newest_keys(cluster)
            connect_idle_and_garbage(cluster, writer)

            old, new = cluster.keys[writer.name][0], keygen(writer.state_dir, rotate=True).public
            cluster.keys[writer.name] = [new]
            for daemon in (writer, follower):
                with pytest.raises(RefusedError, match=rf"clusterips:\d: .* still uses key={old}"):
                    roll_out(daemon)
            cluster.keys[writer.name] = [old, new]
            roll_out(follower, writer, lost)
            until_newest_keys(cluster)
            cluster.keys[writer.name] = [new]
            roll_out(*cluster.live_daemons)
            assert not [
                x for d in cluster.live_daemons for x in d.log_lines if x["event"] == "node_down"
            ]
            assert load.stats.reconnects == load.stats.in_doubt == 0

            cluster.keys[lost.name] = ["revoked"]
            cluster.write_clusterips()
            for daemon in (writer, follower):
                reload(daemon)
                assert not links(daemon)[lost.name].up
            load.await_progress([writer.name, follower.name])
            for daemon in (writer, lost):
                cluster.until(lambda d=daemon: "revoked" in report(d, capsys), "both say why")
            lost.kill()
            sockets = cluster.sockets("r", [writer.name, follower.name])
            load.await_progress(sockets)
        verify_everywhere(sockets, blocks)
        assert writer.status().term == term
        schemas.check("cluster", json.loads(report(writer, capsys, "--json")))

        cluster.keys.clear()
        with pytest.raises(RefusedError, match="does not switch them off"):
            roll_out(writer)


def test_a_deleted_line_loses_its_key_once_the_node_has_left(tmp_path):
    with TracedCluster(tmp_path) as cluster:
        cluster.use_keys()
        cluster.start_all()
        create(cluster, "r")
        writer = cluster.writer()
        stays = next(daemon for daemon in cluster.live_daemons if daemon is not writer)
        cluster.write_clusterips([writer.name, stays.name])
        assert "key=revoked" in reload(stays)
        reload(writer)
        cluster.until(lambda: "unknown-key" in refused(writer), "its key is refused")
        assert writer.status().quorum.voters == 2


def test_each_refusal_is_explained_on_both_sides(tmp_path, capsys):
    with TracedCluster(tmp_path) as cluster:
        plain = cluster.clusterips.read_text()
        cluster.use_keys()
        keyed, (a, b, c) = cluster.clusterips.read_text(), cluster.daemons.values()
        key_b, key_c = cluster.keys["b"][0], cluster.keys["c"][0]
        unknown = keygen(b.state_dir, rotate=True).public
        (c.state_dir / "keys/1.secret").rename(b.state_dir / "keys/3.secret")
        b.clusterips = tmp_path / "other"
        a.start()
        a.until_event("daemon_started")
        for text, at_a, at_b in (
            (plain, "uses plain text", "requires keys"),
            (keyed.replace(key_b, unknown), f"key={unknown} is not in", "not in its clusterips"),
            (keyed.replace(key_c, unknown).replace(key_b, key_c), "key of 'c'", "key of 'c'"),
        ):
            b.clusterips.write_text(text)
            b.start()
            for daemon, why in ((a, at_a), (b, at_b)):
                daemon.until_line(lambda line, why=why: why in line.get("text", ""), why)
                cluster.until(lambda d=daemon, why=why: why in report(d, capsys), why)
            b.kill()
        assert {"unknown-key", "wrong-key"} <= set(refused(a))
        assert not [line for line in a.log_lines if line["event"] == "node_up"]


def test_array_names_are_on_the_wire_only_without_keys(tmp_path):
    seen = bytearray()
    with ExitStack() as owned, TracedCluster(tmp_path, 2) as cluster:
        cluster.start_all()  # The bootstrap needs identical clusterips files, so relays come later.
        create(cluster, "formed")
        a, b = cluster.live_daemons
        ports = {d.port: owned.enter_context(relay(d.port, seen)) for d in (a, b)}

        def write_files():
            for daemon, peer in ((a, b), (b, a)):
                text = cluster.clusterips.read_text()
                daemon.clusterips = daemon.base / "clusterips"
                daemon.clusterips.write_text(text.replace(f":{peer.port}", f":{ports[peer.port]}"))

        a.kill()
        b.kill()
        write_files()
        cluster.start_all()
        create(cluster, "visible")
        assert b"visible" in seen
        cluster.use_keys()
        write_files()
        reload(a)
        reload(b)
        until_newest_keys(cluster)
        seen.clear()
        create(cluster, "payroll")
        assert len(seen) > 1000 and b"payroll" not in seen


@pytest.mark.skipif(os.geteuid() != 0, reason="acting as another user needs root")
def test_the_read_group_may_query_but_not_change(capsys):
    def run(gid, *words):
        os.setegid(gid)
        os.seteuid(NOBODY)
        try:
            code = mdcadm.main([*words, f"--socket={cluster['a'].socket}"])
        finally:
            os.seteuid(0)
            os.setegid(own_gid)
        return code, "".join(capsys.readouterr())

    own_gid = os.getegid()
    settings = f"[control]\nread_group = '{grp.getgrgid(NOBODY).gr_name}'\n"
    with (
        tempfile.TemporaryDirectory() as base,
        TracedCluster(Path(base), 1, settings=settings) as cluster,
    ):
        cluster.start_all()
        for folder in cluster["a"].socket.parents[:3]:
            folder.chmod(0o755)
        for option in ("--cluster", "--reload"):  # Load modules that `NOBODY` may not read.
            assert mdcadm.main([option, f"--socket={cluster['a'].socket}"]) == 0
        assert run(NOBODY, "--cluster")[0] == 0
        code, text = run(NOBODY, "--reload")
        assert code == 1 and "read-only access" in text
        code, text = run(NOBODY - 1, "--cluster")
        assert code != 0 and "permission" in text
