"""The configuration checks that `--check`, `--doctor` and `--setup` share."""

import pytest

from mdcluster.config.clusterips import parse_cluster_file
from mdcluster.config.settings import parse_settings
from mdcluster.control.provision import SetupError
from mdcluster.daemon.checks.config import configuration_findings
from mdcluster.tools.setup.choices import check_cluster

IPV4 = "10.0.0.1 a\n10.0.0.2 b\n"


def agent_settings(a, b):
    return f"[fence.agent]\ncommand = '/bin/true'\nnodes = {{ a = {{ {a} }}, b = {{ {b} }} }}\n"


def severities_matching(tmp_path, settings, nodes, words):
    file = parse_cluster_file(nodes, "clusterips")
    every = configuration_findings(parse_settings(settings), file, None, tmp_path / "clusterips")
    return [one.severity for one in every if words in one.text]


@pytest.mark.parametrize(
    ("settings", "nodes", "words", "severity"),
    [
        (agent_settings("plug = 1", "plug = 1, delay = 5"), IPV4, "a and b have the same", "error"),
        (agent_settings("ip = 'bmc'", "ip = 'bmc'"), IPV4, "a and b have the same", "warning"),
        ("", "10.0.0.1 a\n[fd00::2] b\n", "a has only IPv4 and b only IPv6", "error"),
    ],
)
def test_check_and_setup_report_the_problem(tmp_path, settings, nodes, words, severity):
    assert severities_matching(tmp_path, settings, nodes, words) == [severity]
    with pytest.raises(SetupError, match=words):
        check_cluster(parse_settings(settings), parse_cluster_file(nodes, "clusterips").nodes)


@pytest.mark.parametrize(
    ("settings", "nodes"),
    [
        (agent_settings("plug = 1, ip = 'x'", "plug = 1, ip = 'y'"), IPV4),
        (agent_settings("", "delay = 5"), IPV4),
        ("", "10.0.0.1,[fd00::1] a\n[fd00::2] b\n"),
        ("", "[fd00::1] a\nbeta b\n"),
    ],
)
def test_no_false_alarm(tmp_path, settings, nodes):
    assert not severities_matching(tmp_path, settings, nodes, "the same fence")
    assert not severities_matching(tmp_path, settings, nodes, "IPv6")
