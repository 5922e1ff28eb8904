"""A cluster whose daemons run different releases."""

import sys

from tests.cluster.support import fork_server
from tests.cluster.support.traced import TracedCluster, TracedDaemon

CURRENT_PYTHON = [sys.executable]
ARRAYS = ("one", "ten")


class ReleaseDaemon(TracedDaemon):
    python = CURRENT_PYTHON

    def command(self, *options):
        return [*self.python, *super(TracedDaemon, self).command(*options)[1:]]


class MixedCluster(TracedCluster):
    def _daemon(self, name, port):
        plain = super()._daemon(name, port)
        return ReleaseDaemon(name, plain.base, plain.clusterips, port)

    def mdcadm(self, python, name, *words, code=0):
        command = [*python, "-m", "mdcluster.tools.mdcadm", f"--socket={self[name].socket}", *words]
        done = fork_server.run(command)
        assert done.returncode == code, done.stderr
        return done.stdout

    def start_release(self, python, names=()):
        """Start these daemons, by default all, and wait for a writer."""
        for name in names or self.daemons:
            self[name].python = python
        if not names:
            self.start_all()
        for name in names:
            self[name].start()
        self.writer()

    def levels(self):
        return {daemon.status().feature_level for daemon in self.live_daemons}

    def until_level(self, level):
        self.until(lambda: self.levels() == {level}, f"every node is at level {level}")

    def install(self, name, python, loads):
        assert self[name].stop() == 0
        self.assert_undisturbed()
        self[name].python = python
        self[name].start()
        for array, load in zip(ARRAYS, loads, strict=True):
            self.until_running(array, self.daemons)
            load.await_progress(self.daemons)

    def make_writer(self, python, name):
        self.mdcadm(python, name, "--transfer", name)
        assert self.writer().name == name
        position = self.detail("ten").sync.position_sectors
        self.until(lambda: self.detail("ten").sync.position_sectors > position, "the resync moves")

    def assert_undisturbed(self):
        for daemon in self.daemons.values():
            assert [line for line in daemon.log_lines if line["event"] == "node_fenced"] == []
            assert "payload" not in daemon.log_text, "a message could not be decoded"
