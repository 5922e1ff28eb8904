"""Rig for error gate tests: a one-node cluster, a member that can break, and batches of I/O."""

import itertools
from pathlib import Path

from mdcluster.control.verbs import ReleaseArgs, Verb
from tests.blocks import BLOCK_BYTES, encode_block
from tests.cluster.support.images import assert_identical, data_area, superblock
from tests.vm.cluster import gates
from tests.vm.cluster.harness import VmCluster
from tests.vm.cluster.staged import StagedFault
from tests.vm.lab.disks import make_image

BATCH = Path(__file__).with_name("batch.py")
CHUNK_BLOCKS = 16
"""The size of a raid10 chunk and of a bitmap chunk."""
DISKS = {1: ("d1", "d2"), 10: ("d1", "d2", "d3", "d4")}
PAIR = {1: ("d1", "d2"), 10: ("d3", "d4")}
"""By RAID level: the member that breaks, and its mirror. An idle array reads from the first member
of a pair. The raid10 pair has roles 2 and 3, where md ignores `blocked`."""


class Batch:
    """A run of `batch.py` in the guest. `blocks` maps the array's block numbers to the member's."""

    _serial = itertools.count()

    def __init__(self, guest, operation, version, blocks):
        self.operation, self.version, self.blocks = operation, version, blocks
        words = map(str, (BATCH, "/dev/md/data", operation, version, *blocks))
        self._process = guest.spawn(f"batch{next(self._serial)}", ["python", "-I", "-S", *words])

    def completed(self):
        """Return the blocks whose requests have completed, and assert that none has failed."""
        lines = self._process.output().split("\n")[:-1]
        assert all(line.endswith(" ok") for line in lines), (self.operation, lines)
        return [int(line.split()[0]) for line in lines]

    def is_done(self):
        return len(self.completed()) == len(self.blocks)

    def has_entered_the_kernel(self):
        stacks = f"grep -qE 'io_submit|io_getevents' /proc/{self._process.pid}/task/*/stack"
        return self._process.guest.run(stacks, check=False).ok or self.is_done()

    def missing_on(self, image):
        """Return the blocks whose writes were acknowledged but are missing from `image`."""
        acknowledged = self.completed()
        data = data_area(image)
        return [
            number
            for number in acknowledged
            if not data.startswith(
                encode_block(0, number, self.version), self.blocks[number] * BLOCK_BYTES
            )
        ]


class ErrorGateRig:
    """A cluster that tests share. `begin` reuses it if the last test left it healthy."""

    def __init__(self, lab):
        self.lab = lab
        (self.guest,) = lab.guests
        self.cluster = VmCluster(lab, "")
        self.gated = self.level = None
        self.batches = []
        self._version = 0
        self._healthy = True

    def begin(self, gated, level):
        cluster = self.cluster
        if not self._healthy:
            self.lab.reset()
            cluster.forget_all()
            self.gated = self.level = None
        self._healthy = False
        self._version += 1
        self.batches = []
        if (gated, level) == (self.gated, self.level):
            return
        if self.level:
            release = ReleaseArgs(cluster.new_proposal_id(), "data", force=True)
            cluster.client(self.guest.name).call(Verb.RELEASE, release)
            cluster.until(lambda: not gates.gate_names(self.guest), "the gates are removed")
        if gated != self.gated:
            if cluster.daemons:
                assert cluster.stop(self.guest.name) == 0
            cluster.command = type(cluster).command if gated else gates.UNGATED_DAEMON
            cluster.start_all()
        self.gated, self.level = gated, level
        self._create()

    def _create(self):
        disks = DISKS[self.level]
        for disk in disks:
            make_image(self.lab.image(disk), self.guest.disks[disk].disk.size_mib)
        options = "--assume-clean --bitmap-chunk=64K" + " --chunk=64" * (self.level == 10)
        self.cluster.create("data", *disks, level=self.level, options=options)
        assert gates.is_gated(self.guest, disks) == self.gated
        self.member, self.mirror = PAIR[self.level]
        self.fault = StagedFault(self.guest, self.member)
        self._data_offset_sectors = superblock(self.lab.image(self.member)).data_offset_sectors

    def sector(self, block):
        """Return the member's sector at which this block of its data area begins."""
        return self._data_offset_sectors + block * BLOCK_BYTES // 512

    def submit(self, operation, member_blocks):
        """Submit array requests that map to these blocks of the member's data area."""
        blocks = {self._array_block(block): block for block in member_blocks}
        self.batches.append(Batch(self.guest, operation, self._version, blocks))
        return self.batches[-1]

    def _array_block(self, block):
        chunk, rest = divmod(block, CHUNK_BLOCKS)
        return block if self.level == 1 else (2 * chunk + 1) * CHUNK_BLOCKS + rest

    def flush(self):
        self.batches.append(Batch(self.guest, "flush", self._version, {0: 0}))

    def wait(self, *batches):
        self.cluster.until(lambda: all(one.is_done() for one in batches), "the I/O completes")

    def md_saw_an_error(self):
        states = self.guest.run("cd /sys/block/md_data/md; cat dev-*/state").out
        return any(flag in states for flag in ("faulty", "write_error", "blocked"))

    def md_failed_a_member(self):
        return "(F)" in self.cluster.mdstat(self.guest.name)

    def early_acknowledgements(self):
        """Count the acknowledged writes and flushes that the broken member has not carried out."""
        image = self.lab.image(self.member)
        writes = (len(b.missing_on(image)) for b in self.batches if b.operation == "write")
        flushes = (len(b.completed()) for b in self.batches if b.operation == "flush")
        return sum(writes) + sum(flushes)

    def finish(self):
        """Check that the member fails, all I/O succeeds, and a re-add makes the mirrors equal."""
        cluster = self.cluster
        wanted = dict.fromkeys(DISKS[self.level], "in_sync")
        cluster.until(
            lambda: cluster.members() == wanted | {self.member: "faulty"}, "the member is failed"
        )
        self.wait(*self.batches)
        writes = [batch for batch in self.batches if batch.operation == "write"]
        self.wait(self.submit("read", [b for batch in writes for b in batch.blocks.values()]))
        self.fault.heal()
        cluster.change(Verb.READD, self.member)
        cluster.until(lambda: cluster.members() == wanted, "the member has recovered")
        cluster.until_in_sync()
        images = [self.lab.image(disk) for disk in (self.member, self.mirror)]
        assert [block for batch in writes for block in batch.missing_on(images[0])] == []
        assert_identical(images)
        cluster.until(lambda: not self.md_saw_an_error(), "md has no error left")
        self._healthy = True
