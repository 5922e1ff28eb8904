"""A cluster with a failover, in which each host has its own view of the SAN and its own agent."""

import json
import os

from tests.cluster.support.commands import assert_succeeded, create, mdcadm
from tests.cluster.support.harness import Cluster
from tests.unit.tools import schemas

SERVICE = """#!/bin/sh
cd "${0%/*}"
rm -f "running/$MDCLUSTER_NODE"
test "$MDCLUSTER_ACTION" != start || : >"running/$MDCLUSTER_NODE"
"""
AGENT = """#!/bin/sh
case "$(cat)" in *action=metadata*) exit 0;; esac
test ! -e "$0-broken" || { echo "unable to log in" >&2; exit 1; }
"""


class Standbys(Cluster):
    """A host sees a LUN while its folder `san-NAME` has a link to the image."""

    def __init__(self, base, settings="", *, agent=False):
        (base / "running").mkdir()
        super().__init__(base, settings=settings)
        for name, daemon in self.daemons.items():
            (base / f"san-{name}").mkdir()
            program = self._script(f"service-{name}", SERVICE)
            text = daemon.config.read_text().replace(
                f"'{self.images}'", f"'{self.images}', '{base}/san-{name}'"
            )
            text += f"\n[failover]\nstart_program = '{program}'\nstop_program = '{program}'\n"
            if agent:
                text += "[fence]\norder = ['agent']\n[fence.agent]\nsettle_ms = 0\n"
                text += f"command = '{self._script(f'agent-{name}', AGENT)}'\n"
                text += "".join(f"[fence.agent.nodes.{x}]\nplug = '{x}'\n" for x in self.daemons)
            daemon.config.write_text(text)

    def _script(self, name, text):
        path = self.base / name
        path.write_text(text)
        path.chmod(0o755)
        return path

    def lun(self, node, name):
        return self.base / f"san-{node}" / name

    def map(self, name, nodes="abc"):
        for node in nodes:
            os.link(self.base / name, self.lun(node, name))

    def start_failover(self, *options):
        """Run the mirror r of the LUNs x and y on a. Return the messages of `--failover`."""
        self.start_all()
        images = [self.image(name, 8) for name in "xy"]
        create(self, "a", "r", images, "--assume-clean", "--exclusive")
        self.command("--stop", "--all-nodes", "r")
        for image in images:  # The nodes remember the paths of --create, so those must vanish.
            image.rename(self.base / image.name)
            self.map(image.name)
        return self.command("--failover", "r", "--prefer=a,b", *options)

    def command(self, *words):
        return assert_succeeded(mdcadm(self, "a", *words))

    def running(self):
        return "".join(os.listdir(self.base / "running"))

    def what_if(self, *words, node="a"):
        ran = mdcadm(self, node, "--what-if", *words, "--json")
        document = json.loads(ran.stdout)
        schemas.check("what-if", document)
        code = {"survives": 0, "stops": 1, "unknown": 4}[document["verdict"]]
        assert ran.returncode == (0 if document["is_example"] else code)
        return document

    def loss_of(self, host, node="a"):
        """Return the outcome of the host's loss for the first array, and its note's reason."""
        document = self.what_if(host, node=node)
        outcome = next(row for row in document["rows"] if row["kind"] == "host")["outcomes"][0]
        return outcome, document["notes"][outcome["note"] - 1]["reason"] if outcome["note"] else ""
