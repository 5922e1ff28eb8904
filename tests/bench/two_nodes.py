"""Benchmark of a failover with two nodes and a witness: the writer freezes during a resync."""

import time

from mdcluster.core.timing import Timing
from tests.bench.figures import Figure, progress
from tests.bench.lab import BenchLab
from tests.blocks import scattered_blocks
from tests.cluster.support.fence_agent import AGENT
from tests.cluster.support.images import fill_with_noise
from tests.cluster.support.two_nodes import QuorumDisk
from tests.cluster.support.workload import write_now
from tests.etcd import Etcd

ROUNDS = 3
TARGET_MS = Timing().fence_delay_ms + 2000


def failover(base):
    base.mkdir()
    with Etcd(base / "server") as etcd:
        kinds = {
            "disk": QuorumDisk(base / "quorum").settings,
            "etcd": f"[quorum]\netcd = '{etcd.url}'\n",
        }
        return [figure for kind, text in kinds.items() for figure in _measure(base / kind, text)]


def _measure(base, settings):
    base.mkdir()
    agent = base / "fence_process"
    agent.write_text(AGENT)
    agent.chmod(0o700)
    settings += "[resync]\nspeed_max_kib = 4096\n[log]\nlevel = 'debug'\n"
    settings += f"[fence.agent]\ncommand = '{agent}'\nsettle_ms = 0\n"
    settings += "".join(f"[fence.agent.nodes.{x}]\nplug = '{base}/{x}.pid'\n" for x in "ab")
    with BenchLab(base, 2, settings=settings) as cluster:
        cluster.start_all()
        images = [cluster.image(f"m{leg}", 1024) for leg in range(2)]
        fill_with_noise(images[0], 0)  # A resync of blank images would end at once.
        cluster.create_array("r", images, clean=False)
        writes, resyncs = zip(*(_round(cluster, n) for n in range(ROUNDS)), strict=True)
    part, note = f"2 nodes, {base.name}", f"n={ROUNDS}"
    return [
        Figure(part, "survivor writes again, max", max(writes), "ms", TARGET_MS, note=note),
        Figure(part, "survivor resyncs again, max", max(resyncs), "ms", TARGET_MS, note=note),
    ]


def _round(cluster, number):
    progress(f"two nodes: failover {number + 1} of {ROUNDS}")
    cluster.until(lambda: len(cluster.detail("r").running) == 2, "both run the array")
    cluster.until(
        lambda: all(d.status().quorum.alive == 3 for d in cluster.live_daemons), "3 votes"
    )
    writer = cluster.writer()
    (survivor,) = cluster.others(writer)
    (cluster.base / f"{writer.name}.pid").write_text(str(writer.pid))
    survivor.log_lines.clear()
    began_s = time.monotonic()
    writer.freeze()
    survivor.until_event("writer_changed", node=survivor.name)
    write_now(survivor.base / "run/nbd/r.sock", scattered_blocks(60, 1024, 1)[0])
    wrote_s = time.monotonic()
    survivor.until_event("sync_moved")
    synced_s = time.monotonic()
    writer.wait_exit()
    writer.start()
    return (wrote_s - began_s) * 1000, (synced_s - began_s) * 1000
