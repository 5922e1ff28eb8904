"""A host with a mock of libvirt. It stands in for the daemon, the agent and the guest area."""

import os

from mdcluster.core.model.failover import Action, Duty
from mdcluster.core.model.places import Share
from mdcluster.failover.guests.libvirt.libvirt_files import LibvirtFiles
from mdcluster.failover.guests.libvirt.virsh import Virsh
from mdcluster.failover.guests.part import Guests
from mdcluster.failover.guests.permits import Permits
from mdcluster.failover.guests.pool.blobs import Blobs
from mdcluster.failover.guests.pool.bundles import decode
from mdcluster.failover.guests.pool.pool import Pool
from mdcluster.failover.guests.volumes import GuestVolumes
from mdcluster.failover.host.commands import CommandOutcome, Commands
from mdcluster.failover.host.host import Host
from mdcluster.failover.model.records import (
    Assignment,
    HostSetup,
    Job,
    ListedGuest,
    Mailbox,
    Plan,
    PoolOrder,
    Progress,
    Spec,
    StoredBundle,
    VolumeSpec,
)
from mdcluster.metadata.guest_area import digest_of
from tests.support.mock_libvirt import MockLibvirt, guest_uuid, guest_xml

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
    """`area` has the encoded bundles by UUID. The host stores them as soon as they are noted."""

    def __init__(self, base, name, area):
        super().__init__(base / name, name, base / name / "daemon", base / "writes")
        self.state_dir, self.mailbox = self.root / "state", Mailbox(self.root / "daemon")
        self.mailbox.run_dir.mkdir()
        self.mailbox.create()
        self.mailbox.write_lease(1 << 60)
        self.name, self.files, self.area = name, LibvirtFiles(self.root), area
        self.blobs = Blobs(self.mailbox.directory)
        self.commands, self.now_ms = HostCommands(self.mailbox.directory, "g"), 1000
        self.kill = os.kill
        self.wrapper = Virsh(self.commands.run, str(self.program))
        for number in range(1, 5):
            self.share_disk(f"/dev/md/r{number}", base / f"disk{number}")

    def define_all(self):
        for number, guest in enumerate(GUESTS, 1):
            self.define(guest_xml(guest, f"/dev/md/r{number}"))

    def stored(self, guest):
        return decode(self.area[guest_uuid(guest)], guest_uuid(guest))

    def own(self, known=GUESTS, off=(), epoch=1, *, is_import=None):
        """Begin an epoch as the owner, and return its part. The first owner imports the guests."""
        setup = HostSetup(self.name, True, timeout_ms=60_000, state_dir=str(self.state_dir))
        setup = setup._replace(virsh_program=str(self.program))
        self.progress = Progress(Job("g", epoch, Action.RUN, SPEC), setup)
        is_import = not self.area if is_import is None else is_import
        order = PoolOrder("g", epoch, known=known, off=off, is_import=is_import)
        self.mailbox.write(Plan(setup, jobs=(self.progress.job,), pools=(order,)))
        self.read_area()
        Permits(self.mailbox.directory).list_only([*map(ListedGuest, known)])
        return self.part()

    def part(self):
        """Return a new part, as the next agent would build it."""
        access = lambda _: self.commands, lambda *x: self.kill(*x), lambda: self.now_ms  # noqa: PLW0108
        self.host = host = Host(self.root, self.mailbox, None, *access, None)
        self.pool = Pool(host, self)
        return Guests(host, self.commands, self, self.pool, GuestVolumes(host, self, self.pool))

    def note_guests(self, guests, **changes):
        self.record(guests=guests, **changes)

    def record(self, **changes):
        self.progress = self.progress._replace(**changes)
        for uuid in self.progress.deleted:
            self.area.pop(uuid, None)
        self.area |= {x.uuid: self.blobs.get(x.digest) for x in self.progress.guests if x.digest}
        self.read_area()

    def read_area(self):
        plan = self.mailbox.plan()
        bundles = tuple(StoredBundle(uuid, digest_of(data)) for uuid, data in self.area.items())
        order = plan.pools[0]._replace(turn=plan.jobs[0].assignment.turn, bundles=bundles)
        order = order._replace(
            deleted=tuple(x for x in self.progress.deleted if x not in self.area)
        )
        if plan.pools != (order,):
            for data in self.area.values():
                self.blobs.put(data)
            self.mailbox.write(plan._replace(pools=(order,)))

    def assign(self, turn, duty, peer="", share=None, *, moving=GUESTS):
        """Without a `share`, the host owns all guests but the `moving` ones."""
        if share is None and duty is not Duty.ALONE:
            share = Share(self.name, (), tuple(map(guest_uuid, moving)), is_owner=True)
        plan = self.mailbox.plan()
        job = plan.jobs[0]._replace(assignment=Assignment(turn, duty, peer, share))
        order = plan.pools[0]._replace(is_import=False)  # No guest moves during an import.
        self.mailbox.write(plan._replace(jobs=(job,), pools=(order,)))
        self.read_area()

    def note(self, guest):
        return next(one for one in self.progress.guests if one.name == guest)

    @property
    def states(self):
        return [self.note(guest).state for guest in self.progress.pool]
