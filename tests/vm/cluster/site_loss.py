"""Scenarios that lose one of two sites, each from the fault until the mirror has recovered."""

import time
from typing import NamedTuple

from mdcluster.control.verbs import NodeArgs, Verb
from tests.blocks import scattered_blocks
from tests.vm.cluster.harness import TIMEOUT_S
from tests.vm.cluster.load import Load
from tests.vm.cluster.proof import BLOCKS, Proof
from tests.vm.cluster.sites import ATTACH, DISK_AT
from tests.vm.lab import Disk

LAB = {
    "nodes": 2,
    "disks": (Disk("d1", 24), Disk("d2", 24), Disk("quorum", 256)),
    "attach": ATTACH,
}
LATENCY_S = 0.005
"""One-way latency of the link between the sites."""
HEALTHY = {"d1": "in_sync", "d2": "in_sync"}


class Outcome(NamedTuple):
    """`stall_s` is the survivor's longest write. `written_fraction` is the amount written to the
    returning box as a fraction of the member's size, including the applications' writes."""

    stall_s: float
    written_fraction: float


class SitesProof(Proof):
    def _create_array(self, *, level=1, **_):
        """Create the array, of which the clients use a quarter. With small bitmap chunks, many
        writes are the first to their chunk."""
        self._arrays_created += 1
        options = "--assume-clean --bitmap-chunk=64K"
        self.cluster.create("data", *HEALTHY, level=level, options=options)
        self.blocks = scattered_blocks(BLOCKS, self.cluster.detail().array_sectors // 32, 2, seed=1)

    def load(self):
        known = "/persist/known"
        return Load(self.lab.guests, self.blocks, known, pause_ms=150, fua=True, read_ahead=True)

    def make_writer(self, name):
        """Begin a round: restore the link's latency, and transfer the writer role to `name`."""
        cluster = self.cluster
        self.lab.network.delay(*self.names, LATENCY_S, both_ways=True)
        if (writer := cluster.writer()) != name:
            cluster.client(writer).call(Verb.TRANSFER, NodeArgs(cluster.new_proposal_id(), name))
            cluster.writer(other_than=writer)
        cluster.until_all_vote()

    def until_recovered(self):
        """Wait until the array has recovered on both nodes, without any administrator command."""
        cluster = self.cluster
        cluster.until_running("data", *self.names)
        cluster.until(lambda: cluster.members() == HEALTHY, "the member has returned")
        cluster.until(lambda: not cluster.detail().crash_repair, "the repair has ended")
        cluster.until_in_sync()

    def lose_site(self, winner, *, power):
        """Cut the other site's power or, if `power` is false, all links between the sites."""
        cluster, lab, (loser,) = self.cluster, self.lab, self.others(winner)
        with self.load() as load:
            load.progress()
            self.sleep_random(0, 3)
            if power:
                cluster.power_cut(loser)
                load.forget_node(loser)
            else:
                lab.network.split([winner], [loser])
            daemon = cluster.daemons.pop(loser, None)
            stall_s = self._until_writes_resume(load, winner)
            if cluster.fencing == "watchdog":
                assert loser in cluster.detail(via=winner).running, "it waited for late writes"
                assert not lab[loser].alive, "the host is not reset"
                load.forget_node(loser)
            elif not power:
                self._reconnect_fenced(load, loser, daemon)
        lab.network.heal()
        load.verify([lab.image(DISK_AT[winner])])
        cluster.boot_and_start(loser)
        self.until_recovered()
        assert self.verify(load)
        return Outcome(stall_s, cluster.written_sectors(loser) / cluster.detail().size_sectors)

    def _reconnect_fenced(self, load, loser, daemon):
        """Restore the link, check that the fenced host completes no writes, and power it off."""
        writes = load.status(loser)["writes"]
        self.lab.network.heal()
        self.cluster.until(lambda: '"event": "preempted"' in daemon.output(), "it notices")
        load.allow_errors(loser)
        assert load.status(loser)["writes"] == writes
        self.cluster.power_cut(loser)
        load.forget_node(loser)

    def cut_storage_link(self, winner, *, for_s=0):
        cluster, (loser,) = self.cluster, self.others(winner)
        with self.load() as load:
            load.progress()
            self.sleep_random(0, 3)
            cluster.storage_link(up=False)
            stall_s = self._until_writes_resume(load, winner)
            writes, before = load.status(loser)["writes"], cluster.written_sectors(loser)
            load.progress(winner, writes=20)
            time.sleep(for_s)
            assert load.status(loser)["writes"] == writes, "the other side holds its I/O"
            cluster.storage_link(up=True)
            load.progress()
            self.until_recovered()
            copied = cluster.written_sectors(loser) - before
        assert self.verify(load)
        return Outcome(stall_s, copied / cluster.detail().size_sectors)

    def lose_site_and_daemon(self, winner):
        """Kill the survivor's daemon during the takeover, and again while the member returns."""
        cluster, (loser,) = self.cluster, self.others(winner)

        def restart_when(member_is):
            def reached():
                states = [m.state for m in cluster.detail(via=winner).members]
                return ("faulty" in states) == (member_is == "in_sync")

            cluster.until(reached, f"the member is no longer {member_is}")
            cluster.kill(winner)
            cluster.start(winner)

        with self.load() as load:
            load.progress()
            cluster.power_cut(loser)
            load.forget_node(loser)
            restart_when("in_sync")
            self._until_writes_resume(load, winner)
            self.lab[loser].boot()
            cluster.export(self.lab[loser])
            restart_when("faulty")
            cluster.log_in(self.lab[loser])
            cluster.start(loser)
            self.until_recovered()
            load.progress(winner)
        assert self.verify(load)

    def write_mostly_disks(self, name):
        """Return the disks that md marks write-mostly on this node, and so does not read."""
        script = """
        for dev in /sys/block/md_data/md/dev-*; do
            grep -q write_mostly $dev/state && ls $dev/block/slaves/*/slaves
        done; true"""
        guest = self.lab[name]
        avoided = guest.run(script).lines
        names = {d: guest.run(f"basename $(readlink /dev/mapper/{d})").out.strip() for d in HEALTHY}
        return [disk for disk, kernel_name in names.items() if kernel_name in avoided]

    def stall_the_witness(self, survivor, seconds):
        """Stall the quorum disk while the other site is off, when the witness's vote is needed."""
        cluster, guest, (loser,) = self.cluster, self.lab[survivor], self.others(survivor)
        with self.load() as load:
            load.progress()
            cluster.power_cut(loser)
            load.forget_node(loser)
            self._until_writes_resume(load, survivor)
            term = cluster.status(survivor).term
            suspend = "dmsetup suspend --nolockfs --noflush quorum"
            guest.run(f"{suspend}; sleep {seconds}; dmsetup resume quorum", timeout_s=TIMEOUT_S)
            load.progress(survivor)
            assert cluster.status(survivor).term == term
            assert cluster.events(survivor, "witness_lost")
        cluster.boot_and_start(loser)
        self.until_recovered()
        assert self.verify(load)

    def _until_writes_resume(self, load, winner):
        cluster, alone = self.cluster, [DISK_AT[winner]]

        def in_sync():
            return [d for d, state in cluster.members(via=winner).items() if state == "in_sync"]

        cluster.until(lambda: in_sync() == alone and self._is_degraded(winner), "a member fails")
        load.progress(winner)
        return load.status(winner)["longest_write_ms"] / 1000

    def _is_degraded(self, name):
        return any(m.state == "faulty" for m in self.cluster.detail(via=name).members)
