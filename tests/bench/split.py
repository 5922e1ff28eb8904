"""Benchmark of how long --split suspends the writes of three busy nodes."""

from uuid import uuid4

from mdcluster.control.verbs import RejoinArgs, SplitArgs, Verb
from tests.bench.figures import percentile_rows, progress
from tests.bench.lab import lab
from tests.cluster.support.chain import WriteChain

ROUNDS = 10
TARGET_MS = 200


def pause(base):
    reported, seen = [], []
    with lab(base, 3) as cluster:
        cluster.create_array("r", [cluster.image(f"m{leg}", 24) for leg in range(3)], clean=True)
        writer = cluster.writer()
        for number in range(ROUNDS):
            progress(f"split {number + 1} of {ROUNDS}")
            with WriteChain(
                [daemon.base / "run/nbd/r.sock" for daemon in cluster.live_daemons]
            ) as chain:
                chain.await_progress()
                chain.longest_s = 0
                snapshot = writer.request(Verb.SPLIT, SplitArgs(str(uuid4()), "r", "snap"))
            reported.append(snapshot["pause_ms"])
            seen.append(chain.longest_s * 1000)
            writer.request(Verb.REJOIN, RejoinArgs(str(uuid4()), "snap"))
            cluster.until(lambda: not cluster.detail("r").sync, "the member has recovered")
    return [
        *percentile_rows("split", "reported pause", reported, "ms", TARGET_MS),
        *percentile_rows("split", "slowest client write", seen, "ms", TARGET_MS),
    ]
