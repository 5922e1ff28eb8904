"""Three hosts run four libvirt guests from one array, and each guest moves on its own.

With pytest's `-s`, the lines `PAUSE` compare the guests that an event does not concern, the
bystanders, with the same kind of guests on a plain shared array. The aim is a ratio of at most 1.5.
"""

import time
from contextlib import closing, contextmanager

import pytest

from tests.vm.cluster import backups, machines, three_hosts
from tests.vm.cluster.machines import disk_of
from tests.vm.cluster.recipes import LIMIT_S, shell
from tests.vm.cluster.three_hosts import ThreeHosts

LAB = three_hosts.LAB
pytestmark = pytest.mark.kernel("6.1")
GROWN_BYTES = 8 << 20


class Story:
    """The hosts, and the place where each guest must be running."""

    def __init__(self, hosts):
        self.hosts = hosts
        self.places = dict.fromkeys(("web", "db", "mail"), hosts.lab["node1"])

    def guests_of(self, host):
        return [name for name, place in self.places.items() if place is host]

    def owner(self):
        return self.hosts.lab[self.hosts.detail("pool").failover.owner]

    @contextmanager
    def event(self, title, moved=(), booted=()):
        """Only the guests `booted` may boot, and only they and those `moved` may change places."""
        hosts, since_s = self.hosts, time.monotonic()
        bystanders = {x: host for x, host in self.places.items() if x not in (*moved, *booted)}
        yield
        assert bystanders.items() <= self.places.items()
        hosts.verify_places(self.places)
        assert sorted(name for name, _ in hosts.starts_since(since_s)) == sorted(booted)
        guests_s = hosts.longest_pause_s(since_s, bystanders)
        plain_s = hosts.plain_pause_s(since_s, set(bystanders.values()))
        pauses = f"bystanders {guests_s:.2f} s, plain array {plain_s:.2f} s"
        print(f"PAUSE {title}: {pauses}, ratio {guests_s / plain_s:.2f}")


def protect(story):
    with story.event("the failover's start"):
        shell(story.places["web"], "mdcadm --failover pool --libvirt")


def migrate(story, name, target):
    source = story.places[name]
    with story.event(f"{name} migrates from {source.name} to {target.name}", moved=[name]):
        shell(source, f"mdcadm --failover-move {name} {target.name}")
        story.places[name] = target
    assert not source.run(f"test -e {disk_of(name)}", check=False).ok or source is story.owner()
    assert "does not run it on this host" in shell(source, f"virsh start {name}", 1)


def refuse_a_host_without_the_lock(story, name, target):
    """LVM must be locked before the array is there, so this host never starts the array."""
    lock = "mkdir -p /run/lock/lvm; systemd-run -u hog flock /run/lock/lvm/V_guests sleep infinity"
    shell(target, lock)
    with story.event("a host cannot lock LVM"):
        said = shell(story.places[name], f"mdcadm --failover-move {name} {target.name}", 1)
    assert "keeps the volume group guests locked" in said
    assert "md_pool" not in target.run("dmesg").out
    assert "md_pool" in story.places[name].run("dmesg").out
    shell(target, "systemctl stop hog")


def install_elsewhere(story, name, host):
    """Only the owner may add a volume or a guest, so the host first takes that role."""
    with story.event(f"{name} is installed on {host.name}", booted=[name]):
        shell(host, f"mdcadm --failover-move pool {host.name} --owner-only")
        shell(host, f"lvcreate -q -n {name} -L4M guests")
        machines.define_on_volume(host, name)
        shell(host, f"virsh start {name}")
        story.places[name] = host


def size_bytes(host, name):
    return int(host.run(f"blockdev --getsize64 {disk_of(name)}").out)


def assert_grown(story, name):
    host = story.places[name]
    assert size_bytes(host, name) == GROWN_BYTES
    assert shell(host, f"virsh domblkinfo {name} hda").split()[1] == str(GROWN_BYTES)


def grow_a_volume(story, name):
    """The guest's host has an outdated map of the volume, until the failover refreshes it."""
    host, owner = story.places[name], story.owner()
    assert host is not owner
    with story.event("a volume grows"):
        shell(owner, f"lvextend -L{GROWN_BYTES}B guests/{name}")
        story.hosts.until(lambda: size_bytes(host, name) == GROWN_BYTES, "its host has the size")
        shell(host, f"virsh blockresize {name} hda {GROWN_BYTES}B")
    assert_grown(story, name)


def refuse_lvm_elsewhere(story, name):
    host, owner = story.places[name], story.owner()
    assert host is not owner
    sequence_number = "vgs --noheadings -o vg_seqno guests"
    before = owner.run(sequence_number).out
    with story.event("LVM is refused"):
        for command in (f"lvextend -L+4M guests/{name}", "lvcreate -n more -L4M guests"):
            assert f"only {owner.name} may" in shell(host, command, 5)
    assert owner.run(sequence_number).out == before


def lose_a_box(story):
    with story.event("a dead box"):
        story.hosts.lose_box()
    with story.event("the box returns"):
        story.hosts.repair_box()


def bring_back(story, host):
    """A host that returns gets no guest by itself."""
    with story.event(f"{host.name} returns"):
        story.hosts.power_on()
        story.hosts.until_mirrored()


def restart_services(story, host):
    """Only a shutdown of the host moves its guests."""
    assert story.guests_of(host)
    shell(host, "systemctl is-active mdcluster-evacuate")
    with story.event("the daemon restarts"):
        shell(host, "systemctl stop mdcluster-evacuate; systemctl restart mdclusterd")
        story.hosts.until_all_vote()
    shell(host, "systemctl is-active mdcluster-evacuate")


def shut_down_for_reboot(host):
    """Return what the console has shown meanwhile."""
    assert "ordering cycle" not in host.run("journalctl -b -p notice").out
    offset = host.machine.console.stat().st_size
    shell(host, "systemd-run sh -c 'sleep 1; systemctl reboot'")
    host.wait_dead(LIMIT_S)
    shown = host.machine.console.read_bytes()[offset:].decode(errors="replace")
    assert "ordering cycle" not in shown
    return shown


def reboot(story, host):
    leaving = story.guests_of(host)
    assert leaving
    with story.event("a host's reboot", moved=leaving):
        shown = shut_down_for_reboot(host)
        story.places |= story.hosts.until_placed(leaving)
    assert "migrating " in shown and "this host has no guests left" in shown
    assert not story.hosts.fenced()
    bring_back(story, host)


def cut_power(story, host):
    lost = story.guests_of(host)
    assert lost
    story.hosts.each("sync -f /")
    story.hosts.lab.fence.reset()
    with story.event(f"the power cut of {host.name}", booted=lost):
        host.power_cut()
        story.places |= story.hosts.until_placed(lost)
    assert story.hosts.fenced() == {host.name}
    bring_back(story, host)


def back_up_through_a_drain(story, name):
    host = story.places[name]
    leaving = story.guests_of(host)
    script = backups.begin(story.hosts, host, name)
    with story.event("a drain during a backup", moved=leaving):
        backups.release_after_abort(host)
        shell(host, f"mdcadm --drain {host.name}", limit_s=2 * LIMIT_S)
        story.places |= story.hosts.until_placed(leaving)
    assert story.owner() is not host and not story.guests_of(host)
    assert script.wait(LIMIT_S) == 1 and "has no new backup" in script.output()
    assert not shell(host, "ls /backup")
    shell(host, f"mdcadm --undrain {host.name}")


def back_up_through_a_takeover(story, name):
    host = story.places[name]
    if host is not story.owner():
        shell(host, f"mdcadm --failover-move pool {host.name} --owner-only")
    backups.begin(story.hosts, host, name)
    cut_power(story, host)
    assert shell(host, "ls /backup").split() == [f"{name}.partial-{host.name}"]


def back_up_and_restore(story, name):
    host = story.places[name]
    with story.event("a backup"):
        image = backups.complete(story.hosts, host, name)
    backups.restore(story.hosts, host, name, image)
    story.hosts.verify_places(story.places)


def shut_down_all(story):
    """Hosts that shut down together pass no guests around."""
    since_s = time.monotonic()
    story.hosts.shut_down()
    for name, host in story.places.items():
        assert {line.host for line in story.hosts.lines_since(name, since_s)} == {host.name}


def test_each_guest_has_its_own_place(lab):
    _, second, third = lab.guests
    with closing(ThreeHosts(lab)) as hosts:
        hosts.install()
        story = Story(hosts)
        protect(story)
        refuse_a_host_without_the_lock(story, "db", second)
        migrate(story, "db", second)
        install_elsewhere(story, "dns", third)
        grow_a_volume(story, "db")
        refuse_lvm_elsewhere(story, "web")
        lose_a_box(story)
        restart_services(story, second)
        reboot(story, second)
        name = story.guests_of(story.owner())[0]
        backups.prepare(hosts, story.places[name], name)
        back_up_through_a_drain(story, name)
        back_up_through_a_takeover(story, name)
        back_up_and_restore(story, name)
        migrate(story, "mail", third if story.places["mail"] is not third else second)
        assert_grown(story, "db")
        shut_down_all(story)
