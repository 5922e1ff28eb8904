"""A power cut among daemons that treat two arrays as many, and so free blank bitmap slots."""

import pytest

from tests.vm.cluster.harness import VmCluster
from tests.vm.lab import Disk

LAB = {"nodes": 3, "disks": tuple(Disk(f"d{number}", 24) for number in range(1, 5))}
ARRAYS = {"idle": ("d1", "d2"), "busy": ("d3", "d4")}
BLOCK = b"torn".ljust(4096)
DAEMON = """
from mdcluster.core.writer.commit import superblock_pacer
from mdcluster.daemon import main
superblock_pacer.UNPACED_ARRAYS_MAX = 0
raise SystemExit(main.main())
"""


@pytest.fixture
def cluster(lab):
    # A repair would make the members equal even if the dirty slot were freed.
    made = VmCluster(lab, "[resync]\nskip_crash_repair = ['idle', 'busy']\n")
    made.command = ("python", "-c", DAEMON)
    made.start_all()
    yield made
    print(made.logs())


def test_only_the_array_with_writes_is_resynced(cluster, lab):
    for array, disks in ARRAYS.items():
        cluster.create(array, *disks, options="--assume-clean --data-offset=8M --bitmap-chunk=1M")
    victim, at, on_member = lab[cluster.writer()], 15 << 20, 23 << 20  # the last chunk
    victim.write_text("/sys/block/md_busy/md/bitmap/time_base", "600")  # md keeps the bit.
    victim.write_direct("/dev/md/busy", at, BLOCK)
    victim.write_direct("/dev/mapper/d4", on_member, bytes(len(BLOCK)))
    cluster.power_cut(victim.name)
    for array in ARRAYS:
        cluster.until_running(array, *cluster.daemons)
        cluster.until_in_sync(array)
    syncs = [one for name in cluster.daemons for one in cluster.events(name, "sync_started")]
    assert {(one["array"], one["sync"]) for one in syncs} == {("busy", "bitmap")}
    survivor = lab[cluster.writer()]
    survivor.write_direct("/dev/md/idle", at, BLOCK)
    for disk in (*ARRAYS["idle"], *ARRAYS["busy"]):
        assert survivor.read_direct(f"/dev/mapper/{disk}", on_member, len(BLOCK)) == BLOCK
