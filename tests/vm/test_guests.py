"""A failover of two libvirt guests, through a drain, power cuts and a cut network, in one boot.

A second failover has a file system, whose takeover is the benchmark's reference. With pytest's
`-s`, the lines `BENCHMARK` have the times. Debian 13 runs only the drain and the first power cut.
"""

import os
import time
from contextlib import closing

import pytest

from tests.vm.cluster import machines
from tests.vm.cluster.installed import installed_lab_args
from tests.vm.cluster.machines import NAMES, Hypervisors
from tests.vm.cluster.recipes import LIMIT_S, shell

LAB = installed_lab_args(48, count=4)
pytestmark = pytest.mark.kernel("6.12")
FILE_SYSTEM = """
mdcadm --create /dev/md/data -R -l1 -n2 --assume-clean --exclusive /dev/mapper/d[34]
mkfs.ext4 -q -E lazy_itable_init=0 /dev/md_data
mdcadm --failover data --mount=/srv/data
"""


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


def plain_pause_s(hosts, first, second):
    """Migrate both guests away and back by hand, and return the longest pause."""
    hosts.share_pool(second)
    since_s = time.monotonic()
    for source, target in ((first, second), (second, first)):
        for name in NAMES:
            shell(source, machines.migration(name, target, "--tunnelled"))
        hosts.until_counting(target)
    pause_s = hosts.longest_pause_s(since_s)
    # The failover must bring the definitions itself.
    shell(second, "virsh undefine web; virsh undefine --nvram db")
    shell(second, "vgchange -an guests; mdcadm --deactivate /dev/md/pool")
    return pause_s


def hand_over(hosts, owner):
    since_s = time.monotonic()
    shell(owner, "mdcadm --failover pool --guest=web --guest=db")
    until_owned(hosts, owner)
    hosts.verify(owner)
    assert not hosts.starts_since(since_s)


def drain_pause_s(hosts, source, target):
    since_s = time.monotonic()
    shell(source, f"mdcadm --drain {source.name}")
    hosts.verify(target)
    assert not hosts.starts_since(since_s) and not hosts.fenced()
    assert not shell(source, "virsh list --name").split()
    pause_s = hosts.longest_pause_s(since_s)
    shell(source, f"mdcadm --undrain {source.name}")
    return pause_s


def power_cut_times_s(hosts, owner, survivor):
    """Return the times until the survivor runs each guest's QEMU, and has mounted the reference."""
    until_owned(hosts, owner, "data")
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
    return times_s


def cut_network(hosts, owner, survivor):
    hosts.make_writer(survivor)  # The writer keeps the quorum disk, so the owner loses.
    hosts.lab.network.isolate(owner.name)
    hosts.verify(survivor)
    owner.wait_dead(LIMIT_S)
    hosts.lab.network.heal()


def power_cut_in_migration(hosts, source, target):
    """The first guest has arrived and keeps running. The second is on its way, and must boot."""
    hosts.slow_migrations(source)
    since_s = time.monotonic()
    source.spawn("move", f"mdcadm --failover-move pool {target.name}")
    hosts.until_migrating(source, "db")
    source.power_cut()
    hosts.verify(target)
    until_owned(hosts, target)
    assert hosts.starts_since(since_s) == [("db", target.name)]


def test_guests_move_and_never_run_twice(lab):
    first, second = lab.guests
    with closing(Hypervisors(lab)) as hosts:
        hosts.install()
        identity = hosts.identity(first)
        plain_s = plain_pause_s(hosts, first, second)
        hand_over(hosts, first)
        drain_s = drain_pause_s(hosts, first, second)
        print(f"BENCHMARK pause: drain {drain_s:.2f} s, plain migration {plain_s:.2f} s")
        assert hosts.identity(second) == identity

        shell(second, FILE_SYSTEM)
        # Without its own files, the survivor depends on the failover's copy.
        first.run(f"rm -f {machines.VARIABLES}")
        print(f"BENCHMARK seconds after the power cut: {power_cut_times_s(hosts, second, first)}")
        assert hosts.identity(first) == identity
        if first.read_text("/etc/debian_version").startswith("13"):
            return

        until_recovered(hosts)
        cut_network(hosts, first, second)
        until_recovered(hosts)
        power_cut_in_migration(hosts, second, first)
        until_recovered(hosts)
        hosts.verify(first)
        hosts.shut_down()
