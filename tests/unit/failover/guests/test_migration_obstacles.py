"""The devices, jobs and CPUs that keep a failover's guests from migrating."""

import pytest

from mdcluster.core.model.failover import Action
from mdcluster.failover.guests.libvirt.domain import parse_domain
from mdcluster.failover.guests.moves import migratable, obstacles
from mdcluster.failover.host.host import Host
from mdcluster.failover.model.records import HostSetup, Job, Progress
from tests.support.guest_hosts import SPEC as ON_R
from tests.support.mock_libvirt import disk_xml, guest_xml


def running(devices="", extra="", **options):
    return parse_domain(guest_xml("web", "/dev/md/r1", devices=devices, extra=extra, **options))


def cd(path, policy=""):
    inside = f"<source file='{path}' {policy}/><target dev='sda'/><readonly/>"
    return f"<disk type='file' device='cdrom'>{inside}</disk>"


VIRTIOFS = "<filesystem><driver type='virtiofs'/></filesystem>"
INVTSC = "<cpu><model>x</model><feature policy='require' name='invtsc'/></cpu>"
NIC = "<interface type='network'><source network='{}'/><actual type='{}'/></interface>".format


@pytest.mark.parametrize(
    ("domain", "cause"),
    [
        (running("<hostdev type='pci'/>"), "a device of its host"),
        (running(NIC("sriov", "hostdev")), "a device of its host"),
        (running("<interface type='vdpa'/>"), "vDPA"),
        (running(VIRTIOFS), "virtiofsd"),
        (running("<filesystem type='mount'/>"), "9p"),
        (running("<shmem role='peer'/>"), "shared memory"),
        (running("<video><model><acceleration accel3d='yes'/></model></video>"), "3D"),
        (running(disk_xml("/dev/md/r2", "vdb", extra="<transient/>")), "transient disk"),
        (running(extra=INVTSC), "invtsc"),
        (running(extra="<launchSecurity type='sev'/>"), "encrypted memory"),
        (running(cache="writeback"), "the disk vda of web has the cache mode writeback"),
    ],
)
def test_a_device_that_libvirt_or_qemu_would_refuse_is_named(host, domain, cause):
    [text] = migratable.obstacles(host.files, domain)
    assert cause in text


def test_devices_that_can_migrate_pass(host):
    host.write("usr/share/qemu/vhost-user/50-virtiofsd.json", '{"features": ["migrate-precopy"]}')
    devices = cd("/x.iso") + VIRTIOFS + "<shmem role='master'/>" + NIC("default", "network")
    devices += "<hostdev type='usb'><source startupPolicy='optional'/></hostdev>"
    devices += "<interface type='hostdev'><teaming type='transient'/></interface>"
    clock = "<clock><timer name='tsc' frequency='2000000000'/></clock>"
    assert not [*migratable.obstacles(host.files, running(devices, INVTSC + clock))]


def test_only_a_network_that_ends_at_its_host_is_named():
    domain = running(NIC("default", "network") + NIC("lan", "bridge") + "<interface type='user'/>")
    assert [*migratable.local_networks(domain)] == ["the network default", "user-mode networking"]


def test_the_target_needs_an_inserted_cd_unless_it_is_optional(host):
    def obstacle(policy=""):
        domains = [running(cd("/seed.iso", policy))]
        return obstacles.summary(obstacles.of_arrival(host.files, domains, ON_R))

    assert obstacle().endswith("is missing; copy it, or run virsh change-media web sda --eject")
    assert obstacle("startupPolicy='optional'") is None
    host.write("seed.iso")
    assert obstacle() is None


async def obstacle_of_move(host):
    setup = HostSetup("a", True, virsh_program=str(host.program))
    progress = Progress(Job("g", 1, Action.RUN, ON_R), setup)
    agent_host = Host(host.root, host.mailbox, None, None, None, None, None)
    move = ON_R.guests, "b"
    found = await obstacles.of_departure(agent_host, host.commands, progress, move, {}.get)
    assert {one.guest for one in found.guests} <= {"db"}
    return obstacles.summary(filter(None, (found.obstacle, *(x.text for x in found.guests))))


async def test_the_last_guests_jobs_snapshots_and_overlays_are_found(host):
    host.define_all()
    host.virsh("start", "web")
    host.virsh("start", "db")
    assert await obstacle_of_move(host) is None
    overlay = "--diskspec", "vda,file=/var/db.qcow2"
    host.virsh("snapshot-create-as", "db", "before upgrade", "--disk-only", *overlay)
    host.switch("db.backup")
    status = host.root / "run/libvirt/qemu/db.xml"
    status.write_text(status.read_text().replace("<monitor", "<blockjobs active='yes'/><monitor"))
    text = await obstacle_of_move(host)
    assert "db has a block job" in text and "db is busy with a backup" in text
    assert "virsh snapshot-delete db '--snapshotname=before upgrade' --metadata" in text
    assert "/var/db.qcow2, is outside the failover's arrays" in text


EXPANDED = "<cpu check='full'><model>Skylake-Server-IBRS</model>{}</cpu>".format(
    "<feature policy='require' name='pku'/>"
)


@pytest.mark.parametrize(
    ("cpu", "target", "cause"),
    [
        ("<cpu mode='host-passthrough'/>", (85, "pku"), None),
        ("<cpu mode='host-passthrough'/>", (85, "pku", "md-clear"), None),
        ("<cpu mode='host-passthrough'/>", (106, "pku"), "b has another model"),
        ("<cpu mode='maximum'/>", (85,), "which b cannot offer"),
        (EXPANDED, (106, "pku", "sha-ni"), None),
        (EXPANDED, (85,), "a CPU that b cannot offer"),
    ],
)
async def test_the_targets_cpu_must_offer_what_the_guest_runs_with(hosts, cpu, target, cause):
    a, b = hosts
    a.set_cpu(85, "pku")
    b.set_cpu(*target)
    found = await obstacles.of_target(a.wrapper, b.wrapper, "b", [running(extra=cpu)])
    assert [cause in text and "named CPU model" in text for text in found] == [True] * bool(cause)


async def test_the_target_needs_the_machine_type_and_the_networks(hosts):
    a, b = hosts
    domain = running(NIC("default", "network"), machine="pc-q35-10.0")
    machine, network = await obstacles.of_target(a.wrapper, b.wrapper, "b", [domain])
    assert machine.startswith("web needs the machine type pc-q35-10.0 on b")
    assert network == "web needs the network default, which is inactive on b"
