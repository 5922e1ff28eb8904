"""The pace at which a node resends a proposal."""

from mdcluster.core.config import NodeConfig
from mdcluster.core.env import Env
from mdcluster.core.local.proposer import Proposer
from mdcluster.core.model.changes import BumpEventCount
from mdcluster.core.model.ids import Incarnation
from mdcluster.core.timing import Timing


def test_backoff_starts_only_after_a_new_writer_had_time_to_get_ready():
    timing = Timing()
    env = Env(NodeConfig(Incarnation("n1", "boot"), "one", timing, seed=1))
    proposer = Proposer(env, lambda: "n2", lambda: 1, str, 1)
    proposer.propose_for_client("p", (BumpEventCount("r0"),), False)
    proposer.on_new_writer()
    early, late = set(), set()
    while env.now_ms < 5 * timing.retry_max_ms:
        delay_ms = proposer.pending["p"].retry_delay_ms
        (early if env.now_ms < timing.retry_max_ms else late).add(delay_ms)
        env.now_ms += delay_ms
        proposer.on_timer("p")
    assert early == {2 * timing.retry_min_ms}
    assert max(late) == timing.retry_max_ms
