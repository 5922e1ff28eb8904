"""The fence, the forecast and the drill agree on whether a watchdog counts."""

from dataclasses import replace
from pathlib import Path

from mdcluster.config.settings import parse_settings
from mdcluster.core.events import Fenced
from mdcluster.core.rules.forecast.facts import Provider
from mdcluster.daemon.fencing import ReloadableFenceChain
from mdcluster.fence.provider import FenceObserver
from tests.scenarios.runner import Runner
from tests.support.fence_settings import KERNEL, WATCHDOG


async def test_a_watchdog_counts_only_for_the_physical_host():
    cluster = Runner(Path())
    cluster.do_watchdogs("10000")
    cluster.do_nodes("a", "b", "c", "md=kernel")
    cluster.do_hazards("c", "virtual")
    cluster.do_start("a", "b", "c")
    cluster.do_advance("3000")
    writer = cluster.hosts["a"].core
    chain = ReloadableFenceChain(writer, FenceObserver(), None, None)
    chain.configure(parse_settings(KERNEL + WATCHDOG))
    for name, counts in (("b", True), ("c", False)):
        victim = cluster.hosts[name].incarnation
        request = replace(writer.term.detector.fence_request(victim), last_request_ms=-1_000_000)
        assert isinstance(await chain.fence(request), Fenced) == counts
        assert (chain.defect(Provider.WATCHDOG, victim.node, name) is None) == counts
        assert (chain.stall_ms(victim.node) is not None) == counts
