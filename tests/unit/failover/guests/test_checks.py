"""The findings that would break a guest's takeover."""

import os
from unittest.mock import MagicMock

import pytest

from mdcluster.core.model.failover import Layer, LayerKind
from mdcluster.failover.guests.checks import checks
from mdcluster.failover.guests.checks.safeguards import shutdown_problem
from mdcluster.failover.guests.checks.validation import VALID_S, Validator, trial_xml
from mdcluster.failover.guests.libvirt.domain import parse_domain
from mdcluster.failover.guests.libvirt.virsh import Virsh
from mdcluster.failover.model.records import Blocker, Hazard
from mdcluster.handlers.failover.guest_checks import Inspector
from tests.support.guest_hosts import SPEC
from tests.support.mock_libvirt import MACHINE, disk_xml, guest_uuid, guest_xml

LAYERS = (Layer(LayerKind.LUKS, "secret"), Layer(LayerKind.LVM, "my-vg"))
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


def refusal(host, xml, *, is_author=False):
    return checks.start_refusal(host.files, parse_domain(xml), SPEC, is_author=is_author)


@pytest.mark.parametrize(
    "xml",
    [
        with_devices(disk_xml("/var/tmp/overlay", "vdb")),
        with_devices("<disk type='network'><source protocol='rbd' name='a'/></disk>"),
        with_devices("<disk type='nvme'><source type='pci' namespace='1'/></disk>"),
        PLAIN.replace(
            "dev='/dev/md/r'/>",
            "dev='/dev/md/r'><dataStore type='file'><source file='/data'/></dataStore></source>",
        ),
        PLAIN.replace("/var/lib/libvirt/qemu/nvram", "/root"),
        PLAIN.replace("'2.0'/>", "'2.0'><source type='dir' path='/root'/></backend>"),
    ],
    ids=["overlay", "network", "nvme", "data file", "variables", "tpm"],
)
def test_only_the_host_that_wrote_data_outside_the_arrays_starts_from_it(host, xml):
    host.write("var/tmp/overlay", "of an earlier backup")
    assert refusal(host, xml)
    assert refusal(host, xml, is_author=True) is None


def test_a_start_is_refused_only_where_that_helps(host):
    assert refusal(host, guest_xml("web", "/dev/md/r", cache="unsafe")) is None
    assert refusal(host, with_devices("<shmem name='a'/>")) is None
    assert "br1" in refusal(host, PLAIN.replace("br0", "br1"), is_author=True)


async def test_names_in_advice_stay_one_word(host):
    host.write("etc/libvirt/qemu/autostart/web 2.xml")
    host.write("var/lib/libvirt/qemu/save/web 2.save")
    xml = guest_xml("web 2", "/dev/md/r", devices=NETWORK.replace("lan", "lan;reboot"))
    text = " ".join(await findings(host, xml))
    for words in ("--disable 'web 2'", "-remove 'web 2'", "start 'lan;reboot'"):
        assert words in text


async def test_libvirt_is_asked_once_about_each_definition(host):
    def trials():
        return sum("domxml-to-native" in one for one in calls)

    async def rejected():
        found = await validator.rejections(virsh, domains, await virsh.versions())
        return [one.name for one, _ in found]

    async def run(*argv):
        calls.append(argv)
        return await host.commands.run(*argv)

    calls, now_s = [], 0
    virsh, validator = Virsh(run, str(host.program)), Validator(lambda: now_s)
    watchdog = "<watchdog model='itco' action='reset'/>"
    domains = [parse_domain(guest_xml(x, "/dev/md/r", devices=watchdog)) for x in ("a", "b")]
    domains.append(parse_domain(PLAIN))
    host.write("mock/unknown-models", "itco")
    assert (await rejected(), trials()) == (["a", "b"], 3)
    assert (await rejected(), trials()) == (["a", "b"], 4)
    host.write("mock/unknown-models")
    assert (await rejected(), trials()) == ([], 6)
    assert (await rejected(), trials()) == ([], 6)
    domains = domains[2:]
    host.write("mock/version", "11.3.0")
    assert (await rejected(), trials()) == ([], 7)
    now_s += VALID_S
    assert (await rejected(), trials()) == ([], 8)


async def test_an_older_libvirt_rejects_a_newer_definition(host):
    host.write("mock/unknown-models", "itco")
    (found,) = await findings(host, with_devices("<watchdog model='itco'/>"))
    assert found.startswith("libvirt rejects the definition of web")
    assert "itco" in found


def test_the_trial_touches_no_device_of_the_host():
    tpm = "<tpm><backend type='passthrough'/></tpm>"
    trial = parse_domain(trial_xml(parse_domain(with_devices(f"{NETWORK}{tpm}<hostdev/>"))))
    assert (trial.bridges, trial.networks, trial.has_host_devices) == ((), (), False)
    assert trial.disks == parse_domain(PLAIN).disks


def test_a_hosts_shutdown_needs_libvirt_guests(host):
    assert shutdown_problem(host.root) is None  # There is no systemd.
    host.write("run/systemd/system/any")
    for path in (
        "etc/systemd/system/multi-user.target.wants/libvirt-guests.service",
        "run/systemd/units/invocation:libvirt-guests.service",
    ):
        assert "systemctl enable --now libvirt-guests" in shutdown_problem(host.root)
        host.write(path)
    script = 'ON_SHUTDOWN="{}"\ngueststatus() {{\n        ON_SHUTDOWN="shutdown"\n}}'
    host.write("usr/lib/libvirt/libvirt-guests.sh", script.format("suspend"))
    assert "ON_SHUTDOWN=shutdown in /etc/default/libvirt-guests" in shutdown_problem(host.root)
    host.write("usr/lib/libvirt/libvirt-guests.sh", script.format("shutdown"))
    host.write("etc/default/libvirt-guests", "#ON_SHUTDOWN=suspend")
    assert shutdown_problem(host.root) is None
    host.write("etc/default/libvirt-guests", "# Action\nON_SHUTDOWN=suspend")
    assert "saves the guests' memory" in shutdown_problem(host.root)
    host.write("etc/libvirt/qemu.conf", 'auto_shutdown_try_shutdown = "all"')
    assert shutdown_problem(host.root) is None


async def test_the_daemons_virsh_does_not_inherit_its_scheduling_policy(monkeypatch):
    """`SCHED_BATCH` stands in for `SCHED_RR`, which needs privileges."""
    monkeypatch.setattr(os, "SCHED_RR", os.SCHED_BATCH)
    inspector = Inspector(*(MagicMock() for _ in range(6)))
    os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
    try:
        done = await inspector._run("r", "sh", "-c", "chrt -p $$")
    finally:
        os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))
    assert "SCHED_OTHER" in done.output
