"""`/proc/mdstat` shows the cluster's view while the daemon runs, and the kernel's otherwise."""

import re

import pytest

from mdcluster.control.verbs import Verb
from tests.vm.cluster.harness import SLOW_RESYNC
from tests.vm.cluster.proof import Proof
from tests.vm.lab import Disk, FenceMode, Guest

LAB = {"nodes": 3, "disks": tuple(Disk(f"d{number}", 24) for number in range(1, 4))}
CLUSTER = {"settings": f'{SLOW_RESYNC}[mdstat]\nbind = "/proc/mdstat"\n'}


def mdstat_entries(guest: Guest) -> dict[str, str]:
    """Return the entries of the guest's `/proc/mdstat` by array name."""
    text = guest.read_text("/proc/mdstat")
    found = re.findall(r"^(md\w+) : .*\n(?: .*\n|\n)*", text, re.MULTILINE)
    parts = re.split(r"^(?=md\w+ : )", text, flags=re.MULTILINE)[1:]
    assert len(parts) == len(set(found)), text
    return dict(zip(found, parts, strict=True))


def shows_kernel_mdstat(guest: Guest) -> bool:
    return "super external:mdcluster" in mdstat_entries(guest)["md_data"]


def test_mdstat_shows_the_cluster_view_while_the_daemon_runs(proof: Proof) -> None:
    cluster = proof.cluster
    proof.lab.fence.mode = FenceMode.FAILS  # The host must stay up while its daemon is dead.
    follower = next(name for name in proof.names if name != cluster.writer())
    guest = proof.lab[follower]
    guest.run("mdadm --create /dev/md0 -e 1.2 --run -l1 -n2 /dev/mapper/d3 missing")
    cluster.until(lambda: not shows_kernel_mdstat(guest), "the copy is there")
    proof.recreate_array(paused=True)
    cluster.set_pause(Verb.RESUME)

    def complete() -> bool:
        now = mdstat_entries(guest)
        return "resync = " in now.get("md_data", "") and "[U_]" in now.get("md0", "")

    cluster.until(complete, "the writer's resync is seen, and the host's own array, started")
    now = mdstat_entries(guest)
    assert re.search(r"super 1\.2 (512K chunks 2 near-copies )?\[2/2] \[UU]", now["md_data"])
    assert "super 1.2 [2/1] [U_]" in now["md0"]

    real = guest.run(
        "mkdir -p /run/p; mount -t proc p /run/p; cat /run/p/mdstat; umount /run/p"
    ).out
    assert "super external:mdcluster" in real and "resync = " not in real, "the kernel's own"
    assert now["md0"].split("unused")[0].strip() in real
    assert "md_data" in guest.run("mdadm --detail --scan; cat /proc/mdstat").out

    cluster.kill(follower)
    cluster.until(lambda: shows_kernel_mdstat(guest), "the copy went with the daemon")
    cluster.start(follower)
    cluster.until(lambda: not shows_kernel_mdstat(guest), "the copy is there again")
    cluster.until_running("data", *proof.names)
    guest.run("mdadm --stop /dev/md0")
    cluster.until(
        lambda: [*mdstat_entries(guest)] == ["md_data"], "what the kernel says shows through"
    )
    assert cluster.stop(follower) == 0
    assert "md_data" not in mdstat_entries(guest), "it stopped the array, and nothing is bound"
    cluster.start(follower)


pytestmark = pytest.mark.kernel("6.12")
