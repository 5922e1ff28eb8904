"""A mirror that tests drive with the steps and checks of `tests/walk/copies`."""

import random

from mdcluster.control.verbs import Verb
from tests.cluster.support.harness import TIMEOUT_S
from tests.walk.admin import DONE
from tests.walk.copies import checks
from tests.walk.copies.disks import FOREIGN_WRITES
from tests.walk.copies.rig import Rig
from tests.walk.copies.steps import Steps


class MirrorRig(Rig):
    timings = frozendict()
    io_s = detection_s = TIMEOUT_S  # Only the walk judges the speed of I/O and of the detection.


class Mirror(Steps):
    """A raid1 on the disks d0 and d1, with every block written."""

    def __init__(self, rig, exclusive):
        super().__init__(rig, random.Random(1))
        self.mirrors, self.exclusive = 2, exclusive
        self.start_anew()
        self.settle()

    def must_succeed(self, verb, disk=None, **args):
        command = self.rig.run(
            self.node, verb, **args, **{"device": str(disk.path)} if disk else {}
        )
        assert command.outcome == DONE, command.text
        return command.text

    def settle(self):
        self.rig.until("the syncs end", self.rig.is_sync_idle)

    def overwrite(self, disk, how):
        self.fault(how, lambda: disk.write(*FOREIGN_WRITES[how]))
        disk.damaged = True

    def make_unreadable(self, disk, *blocks):
        self.fault("bad sectors", lambda: list(map(disk.make_bad_block, blocks)))

    def lose_block(self, block):
        """Remove d1, then recover d2 from d0 while d0 cannot read `block`."""
        d0, d1, d2, *_ = self.rig.disks
        self.must_succeed(Verb.FAIL, d1)
        self.must_succeed(Verb.REMOVE, d1)
        self.make_unreadable(d0, block)
        self.must_succeed(Verb.ADD, d2)
        self.settle()
        assert self.unreadable_blocks() == [block]

    def verify(self):
        checks.check_all(self.rig, self.rng)
        detail = self.rig.detail()
        for node in detail.running if detail else ():
            checks.check_reads(self.rig, node)
