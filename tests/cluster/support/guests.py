"""A cluster with keys, in which every node has a mock of libvirt, and the array r is for guests."""

import os
import signal

from mdcluster.failover.guests.pool.blobs import Blobs
from mdcluster.failover.guests.pool.bundles import decode, expanded
from mdcluster.failover.model.records import Mailbox
from tests.cluster.support.commands import assert_succeeded, create, mdcadm
from tests.cluster.support.harness import Cluster
from tests.support import mock_libvirt
from tests.support.mock_libvirt import MockLibvirt, guest_uuid, guest_xml

DISKS = {"web": "/dev/md/r1", "db": "/dev/md/r2", "mail": "/dev/md/r3"}


def install_libvirt(cluster):
    """Return each node's libvirt. Call this before the daemons start."""
    found = {}
    for name, daemon in cluster.daemons.items():
        root, logs = daemon.base / "libvirt", cluster.base / "writes"
        found[name] = libvirt = MockLibvirt(root, name, daemon.socket.parent, logs)
        libvirt.install_hook()
        text = daemon.config.read_text()
        text += "" if "[failover]\n" in text else "\n[failover]\n"
        daemon.config.write_text(text.replace("[failover]\n", f"[failover]\n{libvirt.settings}"))
    return found


def stored(cluster, guest):
    """Return the guest's definition and UEFI variables, as the owner has read them back."""
    mailbox, uuid = Mailbox(cluster[cluster.group().owner].socket.parent), guest_uuid(guest)
    for order in mailbox.plan().pools:
        if digest := dict(order.bundles).get(uuid):
            bundle = decode(Blobs(mailbox.directory).get(digest), uuid)
            return bundle.xml, bundle.variables and expanded(bundle.variables).decode()
    return None, None


def kill_agent(cluster, node):
    pid_file = Mailbox(cluster[node].socket.parent).directory / "pid"
    os.kill(old := int(pid_file.read_text()), signal.SIGKILL)
    cluster.until(lambda: pid_file.read_text() not in ("", str(old)), "a new agent runs")


class Hypervisors(Cluster):
    def __init__(self, base, nodes=3, *, has_keys=True, timeout_ms=60_000):
        super().__init__(base, nodes, settings=f"[failover]\ntimeout_ms = {timeout_ms}\n")
        self.libvirt, self.logs_dir = install_libvirt(self), base / "writes"
        if has_keys:
            self.use_keys()

    def __exit__(self, kind, *error):
        super().__exit__(kind, *error)
        for name, libvirt in self.libvirt.items():
            libvirt.close()
            if kind and (log := self[name].socket.parent / "failover.log").exists():
                print(f"the agent of {name}:\n{log.read_text()}")
        for guest in () if kind else DISKS:
            assert not mock_libvirt.write_violation(self.logs_dir, guest)

    def start_all(self):
        """Also create the array on a, and define the guests there."""
        super().start_all()
        create(self, "a", "r", [self.image(x, 8) for x in "xy"], "--assume-clean", "--exclusive")
        for guest in ("web", "db"):
            self.libvirt["a"].define(guest_xml(guest, DISKS[guest]))

    def protect(self, *guests):
        self.command("--failover", "r", f"--guest={','.join(guests)}", "--prefer=a,b")
        self.until_write_on("a", *guests)

    def command(self, *words):
        done = mdcadm(self, self.live_daemons[-1].name, *words)
        assert_succeeded(done)
        return done.stdout + done.stderr

    def report(self, *words):
        return mdcadm(self, self.live_daemons[-1].name, *words).stdout

    def group(self):
        return self.live_daemons[-1].status().failovers[0]

    def until_states(self, **states):
        shown = lambda: {one.name: one.state for one in self.group().guests}  # noqa: E731
        self.until(lambda: shown() == states, f"the guests are {states}")

    def running(self):
        """Return the node of each guest that has a process."""

        def processes():
            return [(x, node) for node, libvirt in self.libvirt.items() for x in libvirt.running()]

        # The hosts are read in turn, so a guest that moves meanwhile appears on two of them.
        if len(dict(found := processes())) < len(found):
            found = processes()
        assert len(dict(found)) == len(found), f"a guest runs twice: {found}"
        return dict(found)

    def until_write_on(self, node, *guests):
        """Wait until just these guests run, all on this node, and each has written again."""
        before = {x: len(mock_libvirt.writes(self.logs_dir, x)) for x in guests}

        def have_written():
            news = [mock_libvirt.writes(self.logs_dir, x)[count:] for x, count in before.items()]
            is_placed = self.running() == dict.fromkeys(guests, node)
            is_recorded = (self.group().owner, self.group().state) == (node, "running")
            return is_placed and is_recorded and all(x and x[-1][1] == node for x in news)

        self.until(have_written, f"{guests} write on {node}")

    def until_placed(self, **nodes):
        """Wait until just these guests run, each on its node, and each has written again."""
        before = {x: len(mock_libvirt.writes(self.logs_dir, x)) for x in nodes}

        def have_written():
            news = {x: mock_libvirt.writes(self.logs_dir, x)[count:] for x, count in before.items()}
            writers = {guest: found[-1][1] for guest, found in news.items() if found}
            group = self.group()
            recorded = {x.name: x.node for x in group.guests if x.state == "running"}
            return not group.migration and self.running() == writers == recorded == nodes

        self.until(have_written, f"the guests write on {nodes}")
