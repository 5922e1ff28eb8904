"""A failover of two libvirt guests, through a drain, power cuts and a cut network, in one boot.

The commands come from `docs/guide/GUESTS.md`. A second failover has a file system, whose
takeover is the benchmark's reference. With pytest's `-s`, the lines `BENCHMARK` have the times.
Debian 13 ends after the first power cut.
"""

import os
import time
from contextlib import closing

import pytest

from tests.vm.cluster import machines
from tests.vm.cluster.installed import installed_lab_args
from tests.vm.cluster.machines import NAMES, Hypervisors
from tests.vm.cluster.recipes import LIMIT_S, code_blocks, shell

LAB = installed_lab_args(48, count=4)
pytestmark = pytest.mark.kernel("6.12")
FILE_SYSTEM = """
mdcadm --create /dev/md/data -R -l1 -n2 --assume-clean --exclusive /dev/mapper/d[34]
mkfs.ext4 -q -E lazy_itable_init=0 /dev/md_data
mdcadm --failover data --mount=/srv/data
"""


def recipe(heading, alpha, beta):
    """Return the commands under this heading of the manual, for these two hosts."""
    substitutions = {
        "alpha": alpha.name,
        "beta": beta.name,
        "mpatha": "d1",
        "mpathb": "d2",
        "apt install": "true",  # The lab has unpacked the packages.
        "20G": "4M",
        " vda": " hda",  # The counter drives an IDE disk.
    }
    blocks = code_blocks("GUESTS.md", heading, substitutions)
    return [line.split("# ", 1)[1] for _, text in blocks for line in text.splitlines()]


def set_up(hosts, first, second):
    """The guest web begins in an image file, as in the manual."""
    hosts.install_hosts()
    hosts.each("\n".join(recipe("Set up libvirt", first, second)))
    machines.define_on_image(first, "web")
    for heading in ("Create the array", "Import a guest"):
        shell(first, "\n".join(recipe(heading, first, second)))
    shell(first, "lvcreate --name db --size 4M guests")
    machines.define_on_volume(first, "db")
    hosts.start_guests(first)
    hosts.until_in_sync("pool")


def until_owned(hosts, host, array="pool"):
    def runs():
        found = hosts.detail(array, via=host.name).failover
        return (found.owner, found.state) == (host.name, "running")

    hosts.until(runs, f"{array} runs on {host.name}")


def until_recovered(hosts):
    """Boot the lost host. It must not start a guest, and must be ready for the next takeover."""
    since_s = time.monotonic()
    hosts.power_on()
    for array in ("pool", "data"):
        hosts.until_in_sync(array)
    assert not hosts.starts_since(since_s)
    hosts.each("sync -f /")


def pauses_s(hosts, since_s):
    return {name: round(hosts.longest_pause_s(since_s, [name]), 2) for name in NAMES}


def plain_pauses_s(hosts, source, target):
    """Migrate both guests by hand, over the same kind of connection as a failover uses."""
    hosts.share_pool(target)
    since_s = time.monotonic()
    for name in NAMES:
        shell(source, machines.migration(name, target, "--tunnelled"))
    hosts.verify(target)
    found = pauses_s(hosts, since_s)
    # The failover must bring the definitions itself.
    shell(source, "virsh undefine web; virsh undefine --nvram db")
    shell(source, "vgchange -an guests; mdcadm --deactivate /dev/md/pool")
    return found


def hand_over(hosts, owner, standby):
    since_s = time.monotonic()
    shell(owner, *recipe("Set the order of the starts", owner, standby))
    until_owned(hosts, owner)
    hosts.verify(owner)
    assert not hosts.starts_since(since_s)


def restart_libvirtd(hosts, owner):
    def states():
        return {guest.state for guest in hosts.detail("pool").failover.guests}

    since_s, before = time.monotonic(), hosts.detail("pool").failover.epoch
    shell(owner, "systemctl stop libvirtd.service 'libvirtd*.socket'")
    hosts.until(lambda: states() == {"unwatched"}, "it is missed")
    hosts.verify(owner)
    shell(owner, "systemctl start libvirtd.socket libvirtd.service")
    hosts.until(lambda: states() == {"running"}, "the guests are watched again")
    hosts.verify(owner)
    assert not hosts.starts_since(since_s) and hosts.detail("pool").failover.epoch == before


def drain_pauses_s(hosts, source, target):
    shell(source, *recipe("Set up ssh", source, target))
    since_s = time.monotonic()
    shell(source, *recipe("Drain a host", source, target))
    hosts.verify(target)
    found = pauses_s(hosts, since_s)
    assert not hosts.starts_since(since_s) and not hosts.fenced()
    assert not shell(source, "virsh list --name").split()
    assert "does not run it on this host" in shell(source, "virsh start web", 1)
    shell(source, f"mdcadm --undrain {source.name}")
    return found


def prepare_drill(hosts, owner, survivor):
    shell(owner, FILE_SYSTEM)
    until_owned(hosts, owner, "data")
    # Without its own files, the survivor depends on the failover's copy.
    shell(survivor, f"rm {machines.VARIABLES} {machines.TPM_STATE}")
    shell(owner, *recipe("Do a drill", owner, survivor))


def power_cut_times_s(hosts, owner, survivor):
    """Return the times until the survivor runs each guest's QEMU, and has mounted the reference."""
    hosts.each("sync -f /")
    times_s, since_s = {}, time.monotonic()
    owner.power_cut()

    def all_there():
        there = {x: survivor.call(os.path.exists, f"/run/libvirt/qemu/{x}.pid") for x in NAMES}
        there["mount"] = " /srv/data " in survivor.read_text("/proc/mounts")
        for name in filter(there.get, there):
            times_s.setdefault(name, round(time.monotonic() - since_s, 1))
        return all(there.values())

    hosts.until(all_there, f"{survivor.name} has taken over", LIMIT_S)
    hosts.verify(survivor)
    assert owner.name in hosts.fenced()
    for name in NAMES:
        boot = next(line for line in hosts.lines_since(name, since_s) if line.kind == "S")
        times_s[f"{name} has booted"] = round(boot.at_s - since_s, 1)
    return times_s


def cut_network(hosts, owner, survivor):
    """The owner loses its link. If it kept the carrier, it would win the tie and go on."""
    since_s = time.monotonic()
    shell(owner, "ip link set eth0 down")
    hosts.verify(survivor)
    owner.wait_dead(LIMIT_S)
    assert hosts.starts_since(since_s) == [(name, survivor.name) for name in NAMES]


def power_cut_in_migration(hosts, source, target):
    """The guest db has arrived and keeps running. web is on its way, and must boot."""
    since_s = time.monotonic()
    shell(source, *recipe("Set up ssh", source, target))
    move_db, move_all = recipe("Move guests", source, target)
    shell(source, move_db)
    hosts.slow_migrations(source, ["web"])
    source.spawn("move", move_all)
    hosts.until_migrating(source, "web")
    source.power_cut()
    hosts.verify(target)
    until_owned(hosts, target)
    assert hosts.starts_since(since_s) == [("web", target.name)]


def fail_a_migration(hosts, source, target):
    """Leave db on the target and web on the source, by aborting the migration of web."""
    hosts.slow_migrations(source)
    shell(source, *recipe("Set up ssh", source, target))
    _, move = recipe("Move guests", source, target)
    command = source.spawn("move", move)
    hosts.until_migrating(source, "web")
    shell(source, "virsh domjobabort web")
    assert command.wait(LIMIT_S) == 1 and f"web stays on {source.name}" in command.tail()
    hosts.until_counting(source, ["web"])
    hosts.until_counting(target, ["db"])


def power_cut_of_a_second_holder(hosts, owner, other):
    """db's files change on the other host, which then dies. The owner must start db with them."""
    since_s, note = time.monotonic(), f"edited on {other.name}"
    fail_a_migration(hosts, owner, other)
    shell(other, f"{machines.WRITE_VARIABLES}; virsh desc db --config {note}")
    identity = hosts.identity(other)
    hosts.until(lambda: note in machines.stored_definitions(owner, "db"), "the owner has the edit")
    other.power_cut()
    hosts.verify(owner)
    until_owned(hosts, owner)
    assert hosts.starts_since(since_s) == [("db", owner.name)]
    assert hosts.identity(owner) == identity and note in shell(owner, "virsh desc db")


def test_guests_move_and_never_run_twice(lab):
    first, second = lab.guests
    with closing(Hypervisors(lab)) as hosts:
        set_up(hosts, first, second)
        identity = hosts.identity(first)
        is_short = first.read_text("/etc/debian_version").startswith("13")
        if not is_short:
            print(f"BENCHMARK pauses in plain migrations: {plain_pauses_s(hosts, first, second)}")
            first, second = second, first
        hand_over(hosts, first, second)
        restart_libvirtd(hosts, first)
        print(f"BENCHMARK pauses in the drain: {drain_pauses_s(hosts, first, second)}")
        assert hosts.identity(second) == identity

        prepare_drill(hosts, second, first)
        print(f"BENCHMARK seconds after the power cut: {power_cut_times_s(hosts, second, first)}")
        assert hosts.identity(first) == identity
        if is_short:
            return

        until_recovered(hosts)
        cut_network(hosts, first, second)
        until_recovered(hosts)
        power_cut_in_migration(hosts, second, first)
        until_recovered(hosts)
        hosts.verify(first)
        assert hosts.identity(first) == identity
        power_cut_of_a_second_holder(hosts, first, second)
        until_recovered(hosts)
        hosts.shut_down()
