"""The bounds on guests that start or migrate together, and the work that they share."""

import asyncio
from unittest.mock import patch

import pytest

from mdcluster.failover.guests import bounds
from mdcluster.failover.guests.libvirt.domain import GuestError
from mdcluster.failover.guests.libvirt.virsh import Virsh
from mdcluster.failover.guests.volumes import GuestVolumes
from mdcluster.failover.parts.part import PartError
from mdcluster.failover.parts.volumes import Volumes
from tests.support.guest_hosts import SPEC

UNORDERED = SPEC._replace(guests=(), libvirt=True)


@pytest.mark.parametrize(
    ("cpus", "link_mbit", "starts", "migrations"),
    [(2, 10_000, 4, 2), (6, 10_000, 6, 3), (64, 1000, 16, 2), (64, -1, 16, 2), (64, 25_000, 16, 8)],
)
def test_the_bounds_follow_the_host(host, cpus, link_mbit, starts, migrations):
    host.set_hardware(cpus=cpus, link_mbit=link_mbit)
    host.write("sys/class/net/vnet0/speed", "10000")  # A guest's tap device is no link.
    assert (bounds.starts(host.files), bounds.migrations(host.files)) == (starts, migrations)


async def test_a_takeover_defines_the_guests_side_by_side(hosts):
    a, b = hosts
    a.define_all()
    await a.own().is_up()
    a.close()
    both, define = asyncio.Barrier(2), Virsh.define

    async def together(virsh, xml):
        await both.wait()
        await define(virsh, xml)

    part = b.own(epoch=2)
    b.progress = b.progress._replace(job=b.progress.job._replace(spec=UNORDERED))
    with patch.object(Virsh, "define", together):
        assert await part.is_up()
    assert b.running() == ["db", "web"]


async def test_a_guest_without_its_volume_takes_no_memory_from_the_next(host):
    async def prepare(_, domain):
        await asyncio.sleep(0.05)
        if domain.name == host.progress.pool[0]:
            raise GuestError("the volume vg/x does not exist")

    host.define_all()
    host.set_memory(mib=100)
    part = host.own()
    host.progress = host.progress._replace(job=host.progress.job._replace(spec=UNORDERED))
    with patch.object(GuestVolumes, "prepare", prepare):
        await part.is_up()
    assert host.running() == [host.progress.pool[1]]


@pytest.mark.parametrize(
    ("names", "calls"), [("abc", ["a", "bc"]), ("abx", ["a", "bx", "b", "x"]), ("x", ["x"])]
)
async def test_waiting_guests_share_a_run_of_lvm_but_not_its_error(host, names, calls):
    seen = []

    async def prepare(_, wanted):
        seen.append("".join(sorted(name for _, name in wanted)))
        await asyncio.sleep(0)
        if ("vg", "x") in wanted:
            raise PartError("x does not exist")

    host.own()
    volumes = GuestVolumes(host.host, host, host.pool)
    with patch.object(Volumes, "prepare", prepare):
        maps = (volumes._map({("vg", name)}) for name in names)
        results = await asyncio.gather(*maps, return_exceptions=True)
    assert seen == calls
    assert [one is not None for one in results] == [name == "x" for name in names]
