"""A real daemon replaces a real agent of the previous release, under running services."""

import signal
from itertools import groupby

import pytest

from tests import released
from tests.cluster.support.failovers import Failover
from tests.cluster.support.harness import TIMEOUT_S
from tests.cluster.support.old_agents import old_agent

pytestmark = pytest.mark.cluster

# The start of a program that records each call, and waits while the file "slow" exists.
PROLOGUE = """#!/bin/sh
echo "$MDCLUSTER_NODE $MDCLUSTER_ACTION" >>"${0%/*}/calls"
while test -e "${0%/*}/slow"; do sleep 0.1; done
"""


@pytest.fixture(scope="module")
def old_python(tmp_path_factory):
    return released.install(tmp_path_factory.mktemp("old"), released.PREVIOUS)


@pytest.fixture
def cluster(tmp_path):
    with Failover(tmp_path) as cluster:
        cluster.program.write_text(PROLOGUE + cluster.program.read_text())
        cluster.start_all()
        cluster.command("--failover", "r", "--prefer=a,b,c")
        cluster.until_runs_on("a")
        yield cluster


def calls(cluster):
    return (cluster.base / "calls").read_text().splitlines()


def until_replaced(cluster, node, agent):
    cluster.until(lambda: cluster.agent_pid(node) not in (0, agent.pid), "a new agent runs")
    assert agent.wait() == -signal.SIGTERM


def test_the_services_keep_running_while_the_agent_is_replaced(cluster, old_python):
    for node in "ab":  # The first is the owner, and the second only a candidate.
        with old_agent(cluster, old_python, node) as agent:
            until_replaced(cluster, node, agent)
    agents = [*map(cluster.agent_pid, "abc")]
    cluster.until_runs_on("a")
    assert calls(cluster) == ["a start"]
    cluster.command("--failover-move", "r", "b")
    cluster.until_runs_on("b")
    assert calls(cluster) == ["a start", "a stop", "b start"]
    assert [*map(cluster.agent_pid, "abc")] == agents


def test_the_new_agent_stops_the_services_of_a_daemon_that_dies_meanwhile(cluster, old_python):
    with old_agent(cluster, old_python, "a") as agent:
        assert agent.wait(TIMEOUT_S) == -signal.SIGTERM
        cluster["a"].kill()
    cluster.until_runs_on("b")
    # The lease may end while the agent still waits for a daemon. That pause also runs the stop.
    assert [call for call, _ in groupby(calls(cluster))] == ["a start", "a stop", "b start"]
