"""The format of a guest's bundle, and the XML with its running devices."""

import zlib
from pathlib import Path

import msgpack
import pytest

from mdcluster.failover.guests.libvirt.domain import GuestError
from mdcluster.failover.guests.pool import packing
from mdcluster.failover.guests.pool.bundles import Bundle, decode, encode, expanded
from mdcluster.failover.guests.pool.running_devices import carried_over, running_xml
from tests.support.mock_libvirt import disk_xml, guest_uuid, guest_xml

XML, UUID = guest_xml("web", "/dev/md/r1"), guest_uuid("web")
PLUGGED = disk_xml("/dev/md/r2", "vdb", extra="<alias name='virtio-disk1'/><privateData/>")
CD = "<disk type='file' device='cdrom'><source file='/a.iso'/><target dev='sda'/></disk>"


def test_a_bundle_of_format_2_opens_whole():
    bundle = decode((Path(__file__).parents[3] / "fixtures/guest-bundles-2").read_bytes(), UUID)
    assert (bundle.author, bundle.is_stub, expanded(bundle.variables)) == ("a", False, b"variables")
    assert expanded(bundle.tpm["tpm2/tpm2-00.permall"]) == b"tpm"
    assert [one.target for one in bundle.domain.disks] == ["vda", "vdb"] and "vdb" not in bundle.xml


@pytest.mark.parametrize(
    "fields",
    [
        {"format": 3},
        {"tpm": {"../../outside": b""}},
        {"tpm": {"tpm2/..": b""}},
        {"tpm": []},
        {"variables": "text"},
        {"xml": guest_xml("db", "/dev/md/r2")},
        {"running_xml": XML.replace("<name>web", "<name>db")},
        {"xml": XML.replace("<name>", "<name>../")},
        {"xml": "<!DOCTYPE x []>" + XML},
        {"xml": XML + " " * (2 << 20)},
    ],
    ids=range(10),
)
def test_a_bad_bundle_is_refused(fields):
    good = encode(bundle := Bundle("a", XML))
    assert decode(good, UUID) == bundle
    packed = {key: zlib.compress(x.encode()) if "xml" in key else x for key, x in fields.items()}
    with pytest.raises(GuestError):
        decode(msgpack.packb(msgpack.unpackb(good) | packed), UUID)


@pytest.mark.parametrize(
    "path", ["/etc/other", "/var/lib/libvirt/qemu/nvram/../../../../../etc/other"]
)
def test_a_definition_cannot_direct_the_variables_to_another_file(host, path):
    other = host.write("etc/other", "kept")
    xml = XML.replace("/var/lib/libvirt/qemu/nvram/web_VARS.fd", path)
    bundle = Bundle("a", xml, variables=zlib.compress(b"new"))
    packing.restore_state(host.files, bundle, only_missing=False)
    assert other.read_text() == "kept"


def status(**settings):
    return f"<domstatus>{guest_xml('web', '/dev/md/r1', **settings)}</domstatus>"


def test_only_disks_and_network_cards_come_from_the_running_guest():
    assert running_xml(XML, status(mib=80, devices=CD)) == ""
    controller = "<controller type='scsi' index='0'/>"
    xml = running_xml(XML, status(mib=80, devices=PLUGGED + CD + controller))
    assert all(word in xml for word in ("/dev/md/r2", "scsi", "65536"))
    assert not any(word in xml for word in ("alias", "privateData", "cdrom"))
    assert "vdb" not in running_xml(guest_xml("web", "/dev/md/r1", devices=PLUGGED), status())


def test_only_an_edit_of_the_devices_replaces_those_that_a_guest_last_ran_with():
    running = running_xml(XML, status(devices=PLUGGED))
    kept = carried_over(running, XML, guest_xml("web", "/dev/md/r1", mib=80))
    assert "/dev/md/r2" in kept and "81920" in kept
    assert carried_over(running, XML, guest_xml("web", "/dev/md/r3")) == ""
