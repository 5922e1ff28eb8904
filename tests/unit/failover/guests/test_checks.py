"""The findings that would break a guest's takeover."""

import os
from unittest.mock import MagicMock

import pytest

from mdcluster.core.model.failover import Layer, LayerKind
from mdcluster.failover.guests import checks
from mdcluster.failover.guests.domain import parse_domain
from mdcluster.failover.model.records import Blocker, Hazard, Spec, VolumeSpec
from mdcluster.handlers.failover.guest_checks import Inspector
from tests.support.guest_hosts import SPEC
from tests.support.mock_libvirt import MACHINE, disk_xml, guest_uuid, guest_xml

LAYERS = (Layer(LayerKind.LUKS, "secret"), Layer(LayerKind.LVM, "my-vg"))
STACKED = Spec((VolumeSpec("pool1"), VolumeSpec("images", "/srv/images")), layers=LAYERS)
PLAIN = guest_xml("web", "/dev/md/r")
CPU = "<cpu mode='custom'><model>EPYC</model></cpu>"
NETWORK = "<interface type='network'><source network='lan'/></interface>"


def with_devices(devices):
    return guest_xml("web", "/dev/md/r", devices=devices)


async def findings(host, xml, spec=SPEC):
    domain = parse_domain(xml)
    found = [*checks.file_problems(host.files, domain, spec)]
    found += [Blocker(text) async for text in checks.libvirt_problems(host.wrapper, [domain])]
    return [f"hazard: {one.text}" if isinstance(one, Hazard) else one.text for one in found]


def test_a_disk_is_judged_by_its_name(host):
    def is_on_arrays(path):
        return checks.uses_arrays(host.files, parse_domain(guest_xml("web", path)), STACKED)

    inside = "md/pool1 md_pool1p2 md/images3 my-vg/web mapper/my--vg-web mapper/secret"
    outside = "md/pool12 md/pool my/vg mapper/my--vg--2-web mapper/secret2 sda my-vg/../sda"
    assert all(is_on_arrays(f"/dev/{name}") for name in inside.split())
    assert not any(is_on_arrays(f"/dev/{name}") for name in outside.split())
    assert is_on_arrays("/srv/images/web.qcow2")
    assert not is_on_arrays("/srv/images2/web.qcow2")


async def test_a_sound_guest_has_no_findings(host):
    host.install_hook()
    host.write("mock/networks", "default\nlan")
    host.write("mock/cpus", "EPYC")
    host.write("srv/install.iso")
    devices = NETWORK + disk_xml("/srv/install.iso", "sda", "default", "<readonly/>")
    devices += "<disk type='file' device='cdrom'><target dev='sdb'/></disk>"
    host.define(xml := guest_xml("web", "/dev/md/r", devices=devices, extra=CPU))
    assert await findings(host, xml) == []


@pytest.mark.parametrize(
    ("xml", "beginning"),
    [
        (guest_xml("web", "/dev/sda"), "the disk vda of web, /dev/sda, is outside"),
        (guest_xml("web", "/dev/md/r", cache="writeback"), "hazard: the disk vda of web has the"),
        (guest_xml("web", "/dev/md/r", cache="unsafe"), "the disk vda of web has the cache mode"),
        (
            guest_xml("web", "/dev/md/r", machine="pc-q35-99"),
            "web needs the machine type pc-q35-99",
        ),
        (guest_xml("web", "/dev/md/r", extra=CPU), "web needs a CPU model"),
        (with_devices(NETWORK), "web needs the network lan"),
        (with_devices("<hostdev/>"), "hazard: web uses a device of its host"),
        (with_devices(disk_xml("/a.iso", extra="<readonly/>")), "web needs /a.iso"),
        (
            with_devices("<disk type='volume'><source pool='p' volume='v'/></disk>"),
            "the disk  of web, p/v, is outside",
        ),
        (PLAIN.replace("br0", "br1"), "web needs the bridge or interface br1"),
        (PLAIN.replace("CODE_4M", "CODE"), "web needs /usr/share/OVMF/OVMF_CODE.fd"),
        (PLAIN.replace("/var/lib/libvirt/qemu/nvram", "/root"), "the UEFI variables of web in"),
        (
            PLAIN.replace("'2.0'/>", f"'2.0'><encryption secret='{guest_uuid('x')}'/></backend>"),
            "web needs libvirt's secret",
        ),
    ],
    ids=lambda value: "" if "<" in value else value,
)
async def test_a_definition_that_would_not_work_here(host, xml, beginning):
    (found,) = await findings(host, xml)
    assert found.startswith(beginning)


@pytest.mark.parametrize(
    ("path", "text", "beginning"),
    [
        ("etc/libvirt/qemu/autostart/web.xml", "", "hazard: web starts at boot"),
        ("var/lib/libvirt/qemu/save/web.save", "", "hazard: web has a saved state"),
        ("etc/libvirt/qemu/web.xml", guest_xml("x", "/dev/sda"), "another guest is also called"),
        (
            "etc/libvirt/qemu/old.xml",
            PLAIN.replace("<name>web", "<name>old"),
            "web is still defined here as old; run virsh domrename old web",
        ),
        ("etc/libvirt/hooks/qemu.d/mdcluster", "an old one", "libvirt's hook is too old"),
        ("mock/stopped", "", "libvirt does not answer"),
    ],
    ids=lambda value: value[:30],
)
async def test_a_host_that_is_in_the_way(host, path, text, beginning):
    host.write(path, text)
    (found,) = await findings(host, PLAIN)
    assert found.startswith(beginning)


async def test_firmware_that_libvirt_would_choose_must_exist(host):
    head = f"<os firmware='efi'><type machine='{MACHINE}'/></os>"
    xml = PLAIN[: PLAIN.index("<os>")] + head + PLAIN.partition("</os>")[2]
    assert await findings(host, xml) == []
    (host.root / "usr/share/OVMF").rename(host.root / "gone")
    assert await findings(host, xml) == ["web needs UEFI firmware, which is missing; install ovmf"]


async def test_the_host_must_not_open_the_volumes_on_a_guests_disk(host):
    (found,) = await findings(host, PLAIN, SPEC._replace(layers=LAYERS[1:]))
    assert "holds the volume group my-vg, which the host has opened too" in found


async def test_the_daemons_virsh_does_not_inherit_its_scheduling_policy(monkeypatch):
    """`SCHED_BATCH` stands in for `SCHED_RR`, which needs privileges."""
    monkeypatch.setattr(os, "SCHED_RR", os.SCHED_BATCH)
    inspector = Inspector(*(MagicMock() for _ in range(5)))
    os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
    try:
        done = await inspector._run("r", "sh", "-c", "chrt -p $$")
    finally:
        os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))
    assert "SCHED_OTHER" in done.output
