"""Whatever a guest needs from its host is verified there, or reported."""

from pathlib import Path

import pytest

from mdcluster.failover.guests.checks import checks, memory
from mdcluster.failover.guests.checks.validation import trial_xml
from mdcluster.failover.guests.libvirt.domain import number_set, parse_domain
from mdcluster.failover.model.records import Blocker, Hazard, VolumeSpec
from tests.support.guest_hosts import SPEC
from tests.support.mock_libvirt import disk_xml, guest_xml

CD = "<disk type='{}' device='cdrom'><source {}/><target dev='sda'/><readonly/></disk>"
VNC = "<graphics type='vnc' listen='{0}'><listen type='address' address='{0}'/></graphics>"
FILTER = "<interface type='bridge'><source bridge='br0'/><filterref filter='own'/></interface>"
SHARE = "<filesystem type='mount'><source dir='/srv/a'/><target dir='/a'/><readonly/></filesystem>"
POOL = "<poolstate><pool><target><path>/srv</path></target></pool></poolstate>"
ONLINE_CPUS, ONLINE_NODES = (f"sys/devices/system/{one}/online" for one in ("cpu", "node"))
TRIE = "  |-- 192.0.2.{}\n     /24 link UNICAST\n     /32 host LOCAL\n  |-- 192.0.2.255\n"


def problems(host, devices="", top="", spec=SPEC):
    domain = parse_domain(guest_xml("web", "/dev/md/r", devices=devices, extra=top))
    return [*checks.file_problems(host.files, domain, spec)]


@pytest.mark.parametrize(
    ("xml", "words", "cure"),
    [
        (CD.format("file", "file='/a' startupPolicy='requisite'"), "needs /a", {"a": ""}),
        (
            CD.format("volume", "pool='isos' volume='a'"),
            "needs the storage pool isos",
            {"run/libvirt/storage/isos.xml": POOL, "srv/a": ""},
        ),
        (SHARE, "needs /srv/a", {"srv/a/file": ""}),
        (VNC.format("192.0.2.11"), "listens on 192.0.2.11", {"proc/net/fib_trie": TRIE.format(11)}),
        (VNC.format("fd00::1"), "listens on fd00::1", {"proc/net/if_inet6": f"fd{1:030} 02 40"}),
        (FILTER, "the network filter own", {"etc/libvirt/nwfilter/own.xml": "<filter/>"}),
        ("<serial type='file'><source path='/logs/a'/></serial>", "needs /logs,", {"logs/b": ""}),
        ("<serial type='pty'><log file='/logs/a'/></serial>", "needs /logs,", {"logs/b": ""}),
        ("<rng><backend model='random'>/dev/hwrng</backend></rng>", "hwrng", {"dev/hwrng": ""}),
        ("<vcpu cpuset='0-46,^3'>1</vcpu>", "has only 0-15", {ONLINE_CPUS: "0-2,4-47"}),
        ("<cputune><vcpupin vcpu='0' cpuset='46'/></cputune>", "CPUs 46", {ONLINE_CPUS: "0-47"}),
        ("<numatune><memory nodeset='1'/></numatune>", "NUMA nodes 1", {ONLINE_NODES: "0-1"}),
    ],
    ids=lambda value: value if isinstance(value, str) and "<" not in value else "",
)
def test_a_need_is_a_finding_until_the_host_has_it(host, xml, words, cure):
    host.write(ONLINE_CPUS, "0-15")
    host.write("proc/net/fib_trie", TRIE.format(12))
    parts = {"top" if xml.startswith(("<vcpu", "<cputune", "<numa")) else "devices": xml}
    (found,) = problems(host, **parts)
    assert isinstance(found, Blocker)
    assert words in found.text
    for path, text in cure.items():
        host.write(path, text)
    assert problems(host, **parts) == []


@pytest.mark.parametrize(
    ("devices", "top", "words"),
    [
        ("<shmem name='a'/>", "", "<devices/shmem>"),
        ("<of-the-future/>", "", "<devices/of-the-future>"),
        ("<video><of-the-future/></video>", "", "<devices/video/of-the-future>"),
        ("<video><model future='/a'/></video>", "", "attribute future of <devices/video/model>"),
        ("<video><model dev='card0'/></video>", "", "attribute dev of"),
        ("<interface type='ethernet'/>", "", "<devices/interface> of the type ethernet"),
        ("<input type='evdev'/>", "", "of the type evdev"),
        ("<graphics type='spice'><gl enable='yes'/></graphics>", "", "<devices/graphics/gl>"),
        (CD.format("network", "protocol='https' name='a'"), "", "<devices/disk/source>"),
        (VNC.format("alpha.example"), "", "listens on alpha.example"),
        ("", "<vcpu placement='auto'>1</vcpu>", "<vcpu>"),
        ("", "<q:commandline xmlns:q='urn:q'/>", "<commandline>"),
        ("", "<seclabel type='static' model='selinux'/>", "<seclabel>"),
        ("", "<vcpu cpuset='1'>1</vcpu>", "pinned to the CPUs 1"),  # This host lists no CPUs.
    ],
    ids=lambda value: value[:24],
)
def test_what_no_check_can_verify_is_reported(host, devices, top, words):
    (found,) = problems(host, devices, top)
    assert isinstance(found, Hazard)
    assert words in found.text
    assert "no check can verify" in found.text


def test_a_base_image_outside_the_arrays_is_never_safe(host):
    def based_on(*paths):
        chain = "".join(f"<backingStore type='file'><source file='{one}'/>" for one in paths)
        disk = disk_xml("/dev/md/r1", "vdb", extra=chain + "</backingStore>" * len(paths))
        return [type(one) for one in problems(host, disk)]

    assert based_on("/dev/md/r2") == []
    assert based_on("/dev/md/r2", "/srv/base") == [Blocker]
    host.write("srv/base")
    assert based_on("/dev/md/r2", "/srv/base") == [Hazard]


def test_a_serial_port_of_the_host_cannot_move(host):
    serial = "<serial type='dev'><source path='/dev/ttyUSB0'/></serial>"
    assert [type(one) for one in problems(host, serial)] == [Blocker, Hazard]
    host.write("dev/ttyUSB0")
    assert [type(one) for one in problems(host, serial)] == [Hazard]


def test_a_filter_needs_those_that_it_includes(host):
    includes = "<filter><filterref filter='own'/><filterref filter='inner'/></filter>"
    host.write("etc/libvirt/nwfilter/own.xml", includes)
    (found,) = problems(host, FILTER)
    assert "the network filter inner" in found.text


def test_a_console_may_listen_on_the_failovers_address_and_a_free_port(host):
    console = VNC.format("192.0.2.11").replace("listen=", "autoport='no' port='5901' listen=")
    spec = SPEC._replace(address="192.0.2.11/24")
    host.write("proc/net/tcp", "0: 00000000:170C 00000000:0000 0A 0")
    assert problems(host, console, spec=spec) == []
    host.write("proc/net/tcp", "0: 00000000:170D 00000000:0000 0A 0")
    (found,) = problems(host, console, spec=spec)
    assert "the port 5901, which is in use" in found.text


def test_huge_pages_are_counted_apart_from_other_memory(host):
    def lack(*guests):
        definitions = (guest_xml(f"g{n}", "/dev/md/r", **one) for n, one in enumerate(guests))
        return memory.shortfall(host.files, map(parse_domain, definitions))

    def huge(mib, pages="", cells=""):
        backing = f"<memoryBacking><hugepages>{pages}</hugepages></memoryBacking>"
        return {"mib": mib, "extra": f"{backing}<cpu><numa>{cells}</numa></cpu>"}

    sizes_kib = {"MemTotal": 10_000 << 10, "Hugepagesize": 2048, "Hugetlb": 8000 << 10}
    host.write("proc/meminfo", "".join(f"{x}: {kib} kB\n" for x, kib in sizes_kib.items()))
    host.write("sys/kernel/mm/hugepages/hugepages-2048kB/free_hugepages", "4000")
    assert lack(huge(8000), {"mib": 1000}) is None
    assert lack({"mib": 1001}) == "1001 MiB of memory are needed, and 1000 MiB are left"
    assert lack(huge(4000), huge(4002, "<page size='2048'/>")) == (
        "8002 MiB of huge pages of 2048 KiB are needed, and 8000 MiB are left"
    )
    assert "of 1048576 KiB are needed, and 0 MiB" in lack(huge(1024, "<page size='1048576'/>"))
    one_cell = "<page size='2048' nodeset='1'/>", f"<cell id='1' memory='{2000 << 10}'/>"
    assert lack(huge(4000, *one_cell)).startswith("2000 MiB of memory")


def test_a_disk_on_another_failover_is_named_as_such(host):
    other = SPEC._replace(volumes=(VolumeSpec("r2"),))
    disks = disk_xml("/dev/md/r2", "vdb") + disk_xml("/dev/sda", "vdc")
    domain = parse_domain(guest_xml("web", "/dev/md/r1", devices=disks))
    (found,) = checks.straddling_problems(host.files, domain, SPEC, other, ["r", "r2"])
    assert found.text.startswith("the disk vdb of web, /dev/md/r2, is on the failover of r2")


def test_an_optional_medium_may_be_missing(host):
    assert problems(host, CD.format("file", "file='/a' startupPolicy='optional'")) == []


def test_a_list_of_cpus_is_read_as_libvirt_does():
    assert number_set("0-3,^2, 7") == {0, 1, 3, 7}
    assert len(number_set("0-99999999999")) < 100_000


@pytest.mark.parametrize(
    "file", sorted(Path(__file__).with_name("samples").glob("*.xml")), ids=lambda one: one.stem
)
def test_a_usual_guest_has_no_finding(host, file):
    domain = parse_domain(file.read_text())
    for path in domain.boot_files:
        host.write(path[1:])
    assert [*checks.file_problems(host.files, domain, SPEC)] == []


def test_libvirts_trial_needs_no_advice_from_numad():
    placed = "<vcpu placement='auto'>1</vcpu><numatune><memory placement='auto'/></numatune>"
    trial = trial_xml(parse_domain(guest_xml("web", "/dev/md/r", extra=placed)))
    assert "<vcpu>1</vcpu>" in trial
    assert "numatune" not in trial


@pytest.mark.parametrize(
    ("mode", "address", "passes"),
    [("connect", "127.0.0.1", True), ("connect", "logs", False), ("bind", "127.0.0.1", False)],
)
def test_a_serial_port_may_send_udp_to_its_own_host(host, mode, address, passes):
    serial = f"<serial type='udp'><source mode='{mode}' host='{address}' service='7001'/></serial>"
    assert (not problems(host, serial)) is passes
