"""Building fence providers from the settings, and describing them to the administrator."""

import pytest

from mdcluster.config.errors import ConfigError
from mdcluster.config.settings import Settings, parse_settings
from mdcluster.fence.build import (
    build_providers,
    check_agent_node_names,
    describe_fencing,
    host_fencing_problems,
    settle_ms,
)
from mdcluster.fence.provider import FenceObserver

AGENT = """
[timing]
watchdog_ms = 10000
[fence]
watchdog = "/dev/watchdog"
[fence.agent]
command = "/usr/sbin/fence_x"
[fence.agent.nodes]
alpha = {}
beta = {}
"""


def test_providers_come_in_the_order_of_the_settings() -> None:
    assert [p.name for p in build_providers(Settings(), FenceObserver(), None)] == ["process"]
    assert [p.name for p in build_providers(parse_settings(AGENT), FenceObserver(), None)] == [
        "process",
        "agent",
        "watchdog",
    ]


def test_the_settle_time_defaults_to_the_write_settle_time() -> None:
    settings = parse_settings(AGENT)
    assert (
        settle_ms(settings) == settings.timing.write_settle_ms > settings.timing.device_timeout_ms
    )
    at_once = parse_settings(
        AGENT.replace("[fence.agent.nodes]", "settle_ms = 0\n[fence.agent.nodes]")
    )
    assert settle_ms(at_once) == 0


def test_names_are_those_of_clusterips() -> None:
    settings = parse_settings(AGENT)
    check_agent_node_names(settings, ["alpha", "beta", "gamma"])
    check_agent_node_names(Settings(), [])
    with pytest.raises(ConfigError, match=r"nodes\.beta\]: .* did you mean 'bet'\?"):
        check_agent_node_names(settings, ["alpha", "bet"])


def test_a_missing_agent_is_reported() -> None:
    (agent,) = host_fencing_problems(parse_settings(AGENT))
    assert "/usr/sbin/fence_x is not an executable program" in agent
    there = AGENT.replace("/usr/sbin/fence_x", "/bin/sh")
    assert not [*host_fencing_problems(Settings()), *host_fencing_problems(parse_settings(there))]


def test_the_providers_are_described_in_order() -> None:
    text = "\n".join(describe_fencing(parse_settings(AGENT)))
    assert "agent: /usr/sbin/fence_x has switched it off and reports it as off" in text
    assert "for alpha, beta" in text
    assert "watchdog: its watchdog has reset it: 56293 ms of silence (66905 ms below" in text
    assert text.index("process:") < text.index("agent:") < text.index("watchdog:")
    assert text.endswith("manual: an administrator runs mdcadm --fence-ack NODE.")
