"""Helpers that run mdcadm and the other tools as child processes."""

import subprocess
import sys

from tests.cluster.harness import TIMEOUT_S
from tests.cluster.traced import TracedCluster


def run(program, *words):
    command = [sys.executable, "-m", f"mdcluster.tools.{program}", *map(str, words)]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=30)


def run_mdcadm(daemon, *words):
    command = [sys.executable, "-m", "mdcluster.tools.mdcadm", f"--socket={daemon.socket}", *words]
    return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)


def mdcadm(cluster: TracedCluster, node: str, *words: str) -> "subprocess.CompletedProcess[str]":
    command = [sys.executable, "-m", "mdcluster.tools.mdcadm", *words]
    command.append(f"--socket={cluster[node].socket}")
    return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)


def assert_succeeded(ran: "subprocess.CompletedProcess[str]") -> str:
    assert ran.returncode == 0, ran.stderr
    return ran.stderr


def create(cluster, node, name, images, *options):
    assert_succeeded(mdcadm(cluster, node, "-CR", name, "-l1", "-n2", *options, *map(str, images)))


def refusal(cluster, node, *words):
    result = mdcadm(cluster, node, *words)
    assert result.returncode == 1, result
    return result.stderr
