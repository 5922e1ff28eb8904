"""OCFS2 on three guests: the writer loses power while the heartbeat sectors are suspended.

o2cb resets a host whose heartbeat write takes too long, so the survivors stay up only if the
dead writer is fenced in time. Timings are the defaults, and o2cb's threshold is the lowest
that `mdclusterd --check` accepts.
"""

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from mdcluster.config.settings import parse_settings
from mdcluster.control.verbs import Verb
from mdcluster.fence.agent.metadata import AgentMetadata
from mdcluster.fence.stall import longest_stall_ms, o2cb_threshold_for
from tests.cluster.support.images import assert_identical, superblock
from tests.vm.cluster.harness import VmCluster
from tests.vm.cluster.ocfs2 import FILES, THRESHOLD, Ocfs2
from tests.vm.lab import Disk, Guest, Lab

LAB = {"nodes": 3, "disks": (Disk("d1", 160), Disk("d2", 160))}
WINDOWS = "[resync]\nwindow_min_kib = 8192\n"
pytestmark = pytest.mark.kernel("6.12")


@pytest.fixture(params=["agent", "watchdog"])
def cluster(lab: Lab, request: pytest.FixtureRequest) -> Iterator[VmCluster]:
    if lab["node1"].run("test -e /etc/mdcluster.toml", check=False).ok:
        lab.reset()
    made = VmCluster(lab, WINDOWS, watchdog_ms=10_000 if request.param == "watchdog" else 0)
    for guest in lab.guests:
        made.configure(guest, timing={"device_timeout_ms": 30_000})
        guest.run("sed -i --follow-symlinks /settle_ms/d /etc/mdcluster.toml")
    yield made
    print(made.logs(60))


def suspended(guest: Guest, sectors: range) -> bool:
    lo, hi = (guest.read_text(f"/sys/block/md_data/md/suspend_{end}") for end in ("lo", "hi"))
    return int(lo) <= sectors.start and sectors.stop <= int(hi)


def test_survivors_stay_up(lab: Lab, cluster: VmCluster) -> None:
    ocfs2 = Ocfs2(lab)
    settings = parse_settings(lab["node1"].read_text("/etc/mdcluster.toml"))
    stall_ms = longest_stall_ms(settings, AgentMetadata())
    cluster.start()
    lab.each(ocfs2.register)
    lab.each(lambda guest: guest.run(f"echo {o2cb_threshold_for(stall_ms)} >{THRESHOLD}"))
    cluster.create("data", "d1", "d2", options="--assume-clean --bitmap-chunk=4M")
    heartbeat = ocfs2.mkfs(lab["node1"])
    for guest in lab.guests:
        ocfs2.mount(guest)
    lab.each(lambda guest: ocfs2.write(guest, "healthy"))
    cluster.change(Verb.FAIL, "d2")
    cluster.change(Verb.REMOVE, "d2")
    lab.each(lambda guest: ocfs2.write(guest, "degraded"))

    writer = lab[cluster.writer()]
    survivors = [guest for guest in lab.guests if guest is not writer]
    # Stall the recovery's first window just past the heartbeat sectors.
    target = writer.disks["d2"]
    target.stall_writes(superblock(lab.image("d1")).data_offset_sectors + heartbeat.stop)
    cluster.change(Verb.READD, "d2")
    cluster.until(
        lambda: target.stalled_writes() > 0 and all(suspended(g, heartbeat) for g in survivors),
        "a window over the heartbeat sectors is being copied",
        30,
    )
    cluster.power_cut(writer.name)

    stalled_s = cluster.until(
        lambda: not any(suspended(g, heartbeat) for g in survivors), "writes resume"
    )
    print(f"stalled for {stalled_s:.1f} s, of {stall_ms / 1000:.1f} s at most")
    # o2cb counts the dead node's missed heartbeats only while its own complete, so the wait for
    # that node's locks begins now. Both waits together exceed the kernel's limit for a hung task.
    resumed_s = time.monotonic()
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda guest: ocfs2.write(guest, "cut"), survivors))
    print(f"waited {time.monotonic() - resumed_s:.1f} s more for the dead node's locks")
    cluster.until_in_sync()

    assert all(guest.alive for guest in survivors)
    assert len(ocfs2.checksums) == 8 * FILES
    for guest in survivors:
        ocfs2.verify(guest)
        ocfs2.unmount(guest)
    ocfs2.fsck(survivors[0])
    assert cluster.members() == {"d1": "in_sync", "d2": "in_sync"}
    assert_identical(map(lab.image, ("d1", "d2")))
