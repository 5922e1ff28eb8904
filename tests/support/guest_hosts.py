"""A host with a mock of libvirt and a store of bundles, but with no daemon and no agent."""

import os

from mdcluster.core.model.failover import Action
from mdcluster.failover.guests.copies import BundleCopies, Offer
from mdcluster.failover.guests.libvirt_files import LibvirtFiles
from mdcluster.failover.guests.part import Guests
from mdcluster.failover.guests.permits import Permits
from mdcluster.failover.guests.store import BundleStore
from mdcluster.failover.guests.virsh import Virsh
from mdcluster.failover.host.commands import CommandOutcome, Commands
from mdcluster.failover.host.host import Host
from mdcluster.failover.model.records import (
    Assignment,
    GuestOrder,
    HostSetup,
    Job,
    Mailbox,
    Plan,
    Progress,
    Spec,
    VolumeSpec,
)
from mdcluster.scheduling.workers import Workers
from tests.support.mock_libvirt import MockLibvirt, guest_xml

GUESTS = ("web", "db")
SPEC = Spec((VolumeSpec("r"),), guests=GUESTS)


class HostCommands(Commands):
    """Runs the mock of virsh, and answers for systemd."""

    system_state = "running"

    async def run(self, *argv):
        return (
            CommandOutcome(0, self.system_state)
            if argv[0] == "systemctl"
            else await super().run(*argv)
        )


class GuestHost(MockLibvirt):
    """It also stands in for the run that keeps the guests' state."""

    def __init__(self, base, name):
        super().__init__(base / name, name, base / name / "daemon", base / "writes")
        self.state_dir, self.mailbox = self.root / "state", Mailbox(self.root / "daemon")
        self.mailbox.run_dir.mkdir()
        self.mailbox.create()
        self.mailbox.write_lease(1 << 60)
        self.files, self.store = LibvirtFiles(self.root), BundleStore(self.state_dir, "g")
        self.copies = BundleCopies(self.state_dir, "g", self.files, Workers(), lambda _: False)
        self.commands, self.now_ms = HostCommands(self.mailbox.directory, "g"), 1000
        self.kill = os.kill
        self.wrapper = Virsh(self.commands.run, str(self.program))
        for number, _ in enumerate(GUESTS, 1):
            self.share_disk(f"/dev/md/r{number}", base / f"disk{number}")

    def define_all(self):
        for number, guest in enumerate(GUESTS, 1):
            self.define(guest_xml(guest, f"/dev/md/r{number}"))

    async def pack(self, basis="", epoch=1, taken=()):
        self.copies.latest = await self.copies.pack(GUESTS, basis, epoch, taken)
        return self.copies.latest

    async def fetch(self, other, digest):
        await self.copies.take(Offer(await other.copies.offer([digest])), other.copies.encoded)

    def own(self, digest, off=(), epoch=1):
        """Begin an epoch as the owner, and return its part."""
        setup = HostSetup("a", True, timeout_ms=60_000, state_dir=str(self.state_dir))
        setup = setup._replace(virsh_program=str(self.program))
        self.progress = Progress(Job("g", epoch, Action.RUN, SPEC), setup)
        orders = (GuestOrder("g", epoch, digest, off),)
        self.mailbox.write(Plan(setup, jobs=(self.progress.job,), guest_orders=orders))
        Permits(self.mailbox.directory).list_only(GUESTS)
        return self.part()

    def part(self, guests=GUESTS):
        """Return a new part, as the next agent would build it."""
        access = lambda _: self.commands, lambda *x: self.kill(*x), lambda: self.now_ms  # noqa: PLW0108
        host = Host(self.root, self.mailbox, None, *access, None)
        return Guests(host, self.commands, self, guests)

    def note_guests(self, guests):
        self.progress = self.progress._replace(guests=guests)

    def record(self, **changes):
        self.progress = self.progress._replace(**changes)

    def assign(self, turn, duty, peer=""):
        plan = self.mailbox.plan()
        job = plan.jobs[0]._replace(assignment=Assignment(turn, duty, peer))
        self.mailbox.write(plan._replace(jobs=(job,)))

    @property
    def states(self):
        return [one.state for one in self.progress.guests]
