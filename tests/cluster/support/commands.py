"""Helpers that run mdcadm and the other tools as child processes."""

import subprocess
import sys

from tests.cluster.support import fork_server
from tests.cluster.support.traced import TracedCluster


def run(program, *words):
    return fork_server.run([sys.executable, "-m", f"mdcluster.tools.{program}", *words])


def run_mdcadm(daemon, *words):
    return run("mdcadm", f"--socket={daemon.socket}", *words)


def mdcadm(cluster: TracedCluster, node: str, *words: str) -> subprocess.CompletedProcess[str]:
    return run("mdcadm", *words, f"--socket={cluster[node].socket}")


def assert_succeeded(ran: subprocess.CompletedProcess[str]) -> str:
    assert ran.returncode == 0, ran.stderr
    return ran.stderr


def create(cluster, node, name, images, *options):
    assert_succeeded(mdcadm(cluster, node, "-CR", name, "-l1", "-n2", *options, *map(str, images)))


def refusal(cluster, node, *words):
    result = mdcadm(cluster, node, *words)
    assert result.returncode == 1, result
    return result.stderr
