"""The guest area with real daemons: who may write it, and that it outlives all first members."""

import json
import socket
import sys
from uuid import UUID

import pytest

from mdcluster.control.arrays import ArrayDetail
from mdcluster.control.verbs import ArrayArgs, Verb
from tests.cluster.support.commands import assert_succeeded, mdcadm
from tests.cluster.support.failovers import Failover
from tests.cluster.support.harness import Daemon
from tests.timings import TIMEOUT_S

pytestmark = pytest.mark.cluster

ONE, TWO = (str(UUID(int=number)) for number in (1, 2))


class AreaDaemon(Daemon):
    def command(self, *options):
        module = sys.executable, "-m", "tests.cluster.support.guest_area_daemon"
        return [*module, *super().command(*options)[3:]]


class Areas(Failover):
    def _daemon(self, name, port):
        plain = super()._daemon(name, port)
        return AreaDaemon(plain.name, plain.base, plain.clusterips, plain.port)

    def array(self):
        with self["c"].client() as client:
            return client.query(Verb.DETAIL, ArrayArgs("r"), ArrayDetail)

    def ask(self, node, changes=None):
        with socket.socket(socket.AF_UNIX) as link:
            link.settimeout(TIMEOUT_S)
            link.connect(str(self[node].socket.parent / "guest-area"))
            link.sendall(json.dumps([self.array().uuid, changes]).encode() + b"\n")
            with link.makefile() as reply:
                return json.load(reply)

    def start_away_from_the_writer(self):
        """Return the owner and the standby that is not the writer either."""
        self.start_all()
        owner, standby = sorted({*"abc"} - {self.writer().name})
        self.command("--failover", "r")
        self.until(lambda: self.group().state == "running", "it runs")
        if self.group().owner != owner:
            self.command("--failover-move", "r", owner)
        self.until_runs_on(owner)
        return owner, standby

    def manage(self, *words):
        assert_succeeded(mdcadm(self, "c", "r", *map(str, words)))

    def until_in_sync(self, *names):
        def reached():
            members = self.array().members
            return {x.path for x in members if x.state == "in_sync"} == wanted

        wanted = {str(self.images / name) for name in names}
        self.until(reached, f"{names} are in sync")


def test_only_the_owner_writes_and_the_guests_follow_the_data_to_new_disks(tmp_path):
    with Areas(tmp_path) as cluster:
        cluster.use_keys()
        owner, standby = cluster.start_away_from_the_writer()
        large = "".join(map(str, range(70_000)))
        assert cluster.ask(standby) == {}
        assert cluster.ask(owner, {ONE: large, TWO: "old"}) == {ONE: large, TWO: "old"}
        for node in standby, cluster.writer().name:
            assert f"{node} does not run the failover of r" in cluster.ask(node, {TWO: None})[1]

        cluster.manage("--fail", cluster.images / "y")
        kind, text, guests = cluster.ask(owner, {ONE: 2 * large, TWO: "new"})
        assert (kind, guests) == ("NoRoomError", [ONE]) and "--data-offset" in text
        cluster.manage("--re-add", cluster.images / "y")
        cluster.until_in_sync("x", "y")

        cluster.command("--failover-stop", "r")
        assert "does not run" in cluster.ask(owner, {TWO: "late"})[1]
        for old, new, in_sync in ("x", "v", "vy"), ("y", "w", "vw"):
            cluster.manage("--fail", cluster.images / old, "--remove", cluster.images / old)
            (cluster.images / old).unlink()
            cluster.manage("--add", cluster.image(new, 8))
            cluster.until_in_sync(*in_sync)
        assert [cluster.ask(node) for node in "abc"] == 3 * [{ONE: "", TWO: "new"}]


def test_no_blob_crosses_a_link_without_keys(tmp_path):
    with Areas(tmp_path) as cluster:
        owner, _ = cluster.start_away_from_the_writer()
        assert "--keygen" in cluster.ask(owner, {ONE: "a secret"})[1]
        assert cluster.ask(owner) == {}
