"""mdcluster, plain md and md-cluster behind one interface, on the same two guests and disks.

The first guest resyncs and the second one follows. Only one stack runs at a time.
"""

from typing import Protocol

from mdcluster.control.verbs import NodeArgs, ReloadArgs, Verb
from mdcluster.md.kernel.array import UNTHROTTLED_SPEED_KIB
from tests.vm.bench.cluster import ARRAY, MEMBERS, BenchCluster
from tests.vm.cluster import md_cluster
from tests.vm.lab import Lab

OURS, PLAIN, CLUSTERED = "mdcluster", "plain md", "md-cluster"
DEVICE = f"/dev/md/{ARRAY}"
DISKS = " ".join(f"/dev/mapper/{disk}" for disk in MEMBERS)
SYSFS = f"/sys/block/$(basename $(readlink -f {DEVICE}))/md"
RESYNC = """
cd {sysfs}
echo {speed_kib} | tee sync_speed_max sync_speed_min
echo frozen >sync_action
echo 0-$(($(cat component_size) * 1024 / $(cat bitmap/chunksize) - 1)) >bitmap_set_bits
echo idle >sync_action
"""


class Stack(Protocol):
    lab: Lab
    tool: str

    def start(self) -> None: ...

    def stop(self) -> None: ...

    def create(self, size_mib: int, *, clean: bool, speed_kib: int = 0) -> None:
        """Create a RAID1. Unless `clean` is set, it resyncs at `speed_kib` (0 means no limit)."""

    def wait_running(self) -> None: ...

    def destroy(self) -> None: ...


def settle(lab: Lab) -> None:
    lab.each(lambda guest: guest.run("udevadm settle"))


def _wipe(lab: Lab) -> None:
    lab.guests[0].run(
        f"for disk in {DISKS}; do dd if=/dev/zero of=$disk bs=1M count=1 oflag=direct; done"
    )
    settle(lab)


class Mdcluster:
    tool = "mdcadm"

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.cluster = BenchCluster(lab, "")
        self._speed_kib = 0

    def start(self) -> None:
        cluster, first = self.cluster, self.lab.guests[0].name
        if (writer := cluster.start_all()) != first:
            cluster.client(writer).call(Verb.TRANSFER, NodeArgs(cluster.new_proposal_id(), first))
            cluster.writer(other_than=writer)

    def stop(self) -> None:
        self.cluster.close_clients()
        self.lab.each(lambda guest: self.cluster.stop(guest.name))
        self.cluster.forget_all()

    def create(self, size_mib: int, *, clean: bool, speed_kib: int = 0) -> None:
        self._limit(speed_kib)
        self.cluster.request_array(size_mib, clean=clean)

    def wait_running(self) -> None:
        self.cluster.until_running(ARRAY, *self.cluster.daemons)
        settle(self.lab)

    def destroy(self) -> None:
        self._limit(0)
        settle(self.lab)
        self.cluster.release()
        _wipe(self.lab)

    def _limit(self, speed_kib: int) -> None:
        if speed_kib != self._speed_kib:
            self._speed_kib = speed_kib
            self.lab.each(
                BenchCluster(self.lab, f"[resync]\nspeed_max_kib = {speed_kib}\n").configure
            )
            self.lab.each(
                lambda guest: self.cluster.client(guest.name).call(
                    Verb.RELOAD, ReloadArgs(self.cluster.new_proposal_id())
                )
            )


class PlainMd:
    tool = "mdadm"
    disks = DISKS

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self._hosts = lab.guests[:1]

    def start(self) -> None:
        """Do nothing, because plain md has no daemons."""

    def stop(self) -> None:
        """Do nothing, because plain md has no daemons."""

    def create(self, size_mib: int, *, clean: bool, speed_kib: int = 0) -> None:
        # Create the array clean and dirty it later, so the resync starts once all hosts run it.
        self._create(f"-l1 --size={size_mib}M --assume-clean")
        settle(self.lab)
        if not clean:
            script = RESYNC.format(sysfs=SYSFS, speed_kib=speed_kib or UNTHROTTLED_SPEED_KIB)
            self._hosts[0].run(["sh", "-ec", script])

    def _create(self, options: str) -> None:
        # An internal bitmap is mdadm's default above 100 GiB.
        self._hosts[0].run(
            f"mdadm --create {DEVICE} --run -n2 --bitmap=internal {options} {self.disks}"
        )

    def wait_running(self) -> None:
        """Do nothing, because `mdadm --create` returns only when the array runs."""

    def destroy(self) -> None:
        for guest in reversed(self._hosts):
            guest.run(f"udevadm settle; mdadm --stop {DEVICE}")
        _wipe(self.lab)


class ClusteredMd(PlainMd):
    def __init__(self, lab: Lab) -> None:
        super().__init__(lab)
        self._hosts = lab.guests

    def start(self) -> None:
        md_cluster.start_stack(self.lab)

    def stop(self) -> None:
        md_cluster.stop_stack(self.lab)

    def _create(self, options: str) -> None:
        md_cluster.create(self.lab, ARRAY, DISKS, options)
        # Debian assembles arrays auto-read-only, which hides their failures from other nodes.
        self._hosts[1].run(f"! grep -q read-only /proc/mdstat || mdadm --readwrite {DEVICE}")
