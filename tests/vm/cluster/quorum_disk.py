"""Two guests with a quorum disk."""

from mdcluster.witness.initialize import initialize
from tests.vm.cluster.harness import VmCluster
from tests.vm.lab import Disk
from tests.vm.lab.uml import fast_clock

LAB = {"nodes": 2, "disks": (Disk("d1", 24), Disk("d2", 24), Disk("quorum", 256))}


class WithQuorumDisk(VmCluster):
    def __init__(self, lab):
        super().__init__(lab, '[quorum]\ndisk = "/dev/mapper/quorum"\n')
        self.command = *fast_clock(), *self.command

    def start_all(self):
        initialize(str(self.image("quorum")))
        writer = super().start_all()
        self.until(lambda: getattr(self.status(writer).witness, "votes", 0), "the witness votes")
        return writer
