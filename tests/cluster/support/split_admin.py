"""An administrator for the tests of --split and --rejoin."""

import json

from mdcluster.tools.mdcadm import main
from tests.unit.tools.schemas import check

SPLIT = "--split /dev/md/r --name=snap"


class SplitAdmin:
    """Starts the cluster with an array `r`, and runs mdcadm command lines on its nodes."""

    def __init__(self, cluster, capsys, legs, voters):
        self._cluster, self._capsys = cluster, capsys
        cluster.start_all()
        self.images = [cluster.image(f"m{leg}", 24) for leg in range(legs)]
        paths = " ".join(map(str, self.images))
        self.run("a", f"-C r -l1 -n{legs} --assume-clean --bitmap-chunk=1M {paths}")
        cluster.until(lambda: len(cluster.detail("r").running) == voters, "all voters run r")

    def run(self, node, line, code=0):
        returned = main([*line.split(), f"--socket={self._cluster[node].socket}"])
        out, err = self._capsys.readouterr()
        assert returned == code, err
        return err if code else out

    def json(self, node, line, schema="change", code=0):
        document = json.loads(self.run(node, f"{line} --json", code))
        check(schema, document)
        return next(iter(document.values()))[0]

    def refused(self, node, line, text):
        message = self.run(node, line, 1)
        assert text in message and message.count("\n") == 1, message
