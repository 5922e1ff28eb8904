"""A cluster with a failover, whose daemons record their accesses and their facts."""

import json
import sys

from mdcluster.control.json_records import from_json
from mdcluster.core.rules.forecast.facts import NodeFacts
from tests.cluster.support.commands import mdcadm
from tests.cluster.support.faulty_daemon_env import FAULTS_ENV_VAR
from tests.cluster.support.fence_agent import AGENT
from tests.cluster.support.harness import Daemon
from tests.cluster.support.standbys import Standbys


class AuditedDaemon(Daemon):
    @property
    def records(self):
        return self.base / "records"

    def command(self, *options):
        module = sys.executable, "-m", "tests.cluster.support.audited_daemon"
        return ["env", f"{FAULTS_ENV_VAR}={self.records}", *module, *super().command(*options)[3:]]

    def start(self, **options):
        super().start(**options)
        (self.base / "pid").write_text(str(self.pid))

    def accesses(self):
        lines = (self.records / "accesses").read_text().splitlines()
        return [tuple(json.loads(line)) for line in lines if line.endswith("]")]


class Audited(Standbys):
    """The nodes fence each other with an agent that kills the daemon."""

    def __init__(self, base, settings=""):
        self.agent = base / "fence-agent"
        self.agent.write_text(AGENT)
        self.agent.chmod(0o755)
        settings += "\n[fence]\norder = ['agent']\n"
        settings += f"[fence.agent]\nsettle_ms = 0\ncommand = '{self.agent}'\n"
        settings += "".join(f"[fence.agent.nodes.{x}]\nplug = '{base}/{x}/pid'\n" for x in "abc")
        super().__init__(base, settings)

    def _daemon(self, name, port):
        plain = super()._daemon(name, port)
        daemon = AuditedDaemon(plain.name, plain.base, plain.clusterips, plain.port)
        daemon.records.mkdir()
        return daemon

    def until_facts(self, node, wanted, what):
        """Have the node repeat its trials until its facts are as wanted, and return them."""
        path = self[node].records / "facts"

        def renewed():
            mdcadm(self, node, "--what-if")
            facts = path.exists() and from_json(NodeFacts, json.loads(path.read_text()), "facts")
            return facts and wanted(facts) and facts

        return self.until(renewed, what)
