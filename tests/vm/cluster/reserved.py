"""Test steps for fencing by reservations on any storage: two nodes, a quorum disk, d1 and d2."""

import random

from mdcluster.fence.reservations.commands import key_of
from mdcluster.witness.initialize import initialize
from tests.blocks import scattered_blocks
from tests.cluster.support.images import data_area, superblock
from tests.vm.cluster.harness import TIMEOUT_S
from tests.vm.cluster.proof import BLOCKS, Proof
from tests.vm.lab import Disk

MEMBERS = ("d1", "d2")
LAB = {
    "nodes": 3,
    "disks": (Disk("d1", 24), Disk("d2", 24), Disk("quorum", 256)),
    "attach": {"node1": ("quorum",), "node2": ("quorum",), "node3": MEMBERS},
}
SETTINGS = '[quorum]\ndisk = "/dev/mapper/quorum"\n'
FENCING = '[fence]\nreservations = ["/dev/mapper/d?"]\n'


class ReservationProof(Proof):
    def __init__(self, cluster):
        super().__init__(cluster.lab, cluster, random.Random())

    def start(self):
        cluster = self.cluster
        initialize(str(cluster.image("quorum")))
        cluster.start_all()
        cluster.until(lambda: all(cluster.status(x).quorum.alive == 3 for x in self.names), "votes")
        cluster.create("data", *MEMBERS, options="--assume-clean")
        self.blocks = scattered_blocks(BLOCKS, cluster.detail().array_sectors // 8, 2, seed=1)
        self.until_reserved()
        self.eval_on_lun("node1", "d1", "lun.check_support()")

    def eval_on_lun(self, name, disk, call, **options):
        """Print the Python expression `call` on the node, with `lun` bound to the disk's `Lun`."""
        script = (
            "from mdcluster.fence.reservations.commands import Lun; "
            f"lun = Lun('/dev/mapper/{disk}'); print({call})"
        )
        return self.lab[name].run(["python3", "-c", script], timeout_s=TIMEOUT_S, **options)

    def until_reserved(self):
        call = "(status := lun.paths()[0].status()).all_registrants, len(status.keys)"

        def reserved():
            return all(self.eval_on_lun("node1", disk, call).out == "True 2\n" for disk in MEMBERS)

        self.cluster.until(reserved, "both nodes are registered, and the members reserved")

    def clear_keys(self):
        """Clear all keys on d1, as a target restart would, and wait until the nodes register."""
        key = key_of(self.cluster.status("node1").node_uuid)
        assert self.eval_on_lun("node1", "d1", f"lun.paths()[0].clear({key})").out == "True\n"
        self.until_reserved()

    def freeze_the_writer(self, load):
        """Freeze the writer, which made the reservation. Its clients resume writing when thawed."""
        cluster, lab = self.cluster, self.lab
        victim = cluster.writer()
        (survivor,) = self.others(victim)
        lab[victim].freeze()
        load.forget_node(victim)
        daemon = cluster.daemons.pop(victim)
        took_s = cluster.until(lambda: cluster.detail(via=survivor).running == (survivor,), "alone")
        print(f"{survivor} has taken over after {took_s:.1f} s")
        assert cluster.events(survivor, "node_fenced")[-1]["how"].startswith("reservation")
        load.progress()
        return victim, daemon

    def thaw_and_assert_fenced(self, victim, daemon):
        cluster, guest = self.cluster, self.lab[victim]
        cluster.until_in_sync()
        before = [data_area(cluster.image(disk)) for disk in MEMBERS]
        guest.thaw()
        # If the target dropped the victim's sessions, the writer's commit precedes any conflict.
        (survivor,) = self.others(victim)
        signs = '"event": "preempted"', f"runs on: node1, node2 -> {survivor}"
        cluster.until(lambda: any(sign in daemon.output() for sign in signs), "it notices")
        read = "dd if=/dev/mapper/d1 of=/dev/null count=1 iflag=direct"
        cluster.until(
            lambda: "Invalid exchange" in guest.run(read, check=False, timeout_s=TIMEOUT_S).err,
            "it reaches the target, and is refused",
        )
        sector = superblock(cluster.image("d1")).data_offset_sectors
        for disk in MEMBERS:
            write = f"dd if=/dev/urandom of=/dev/mapper/{disk} seek={sector} count=1 oflag=direct"
            assert not guest.run(write, check=False, timeout_s=TIMEOUT_S).ok
        unchanged = before == [data_area(cluster.image(disk)) for disk in MEMBERS]
        assert unchanged, "a late write has landed"
        assert cluster.members() == dict.fromkeys(MEMBERS, "in_sync")
