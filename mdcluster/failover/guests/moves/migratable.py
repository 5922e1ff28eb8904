"""What keeps a running guest from migrating to any host. Everything here reads libvirt's files.

libvirt and QEMU refuse these only when the guest's turn has come, and the earlier guests have left.
The rules follow libvirt's `qemuMigrationSrcIsAllowed` and `qemuMigrationSrcIsSafe`, and QEMU's own
blockers. QEMU is not asked for those, since a command on its monitor would taint the guest.
"""

from collections.abc import Iterator
from typing import Final
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

from mdcluster.failover.guests.libvirt.domain import Domain
from mdcluster.failover.guests.libvirt.libvirt_files import LibvirtFiles
from mdcluster.failover.guests.libvirt.virsh import command

_FIXED: Final = {
    "devices/interface[@type='vdpa']": "a vDPA network card",
    "devices/tpm/backend[@type='passthrough']": "the TPM of its host",
    "devices/disk/transient": "a transient disk",
    "devices/disk[@type='nvme']": "an NVMe disk of its host",
    "devices/disk/target[@bus='nvme']": "an emulated NVMe disk",
    "devices/video/model/acceleration[@accel3d='yes']": "3D acceleration",
    "devices/shmem/model[@type='ivshmem']": "a legacy shared memory device",
    "launchSecurity": "encrypted memory",
}
_SAFE_CACHE_MODES: Final = ("none", "directsync")


def obstacles(files: LibvirtFiles, domain: Domain) -> Iterator[str]:
    """`domain` is from the guest's status file. This blocks."""
    name, uuid = domain.name, domain.uuid
    root = ElementTree.fromstring(domain.xml)
    if files.has_block_job(name) and not files.has_push_backup(name):
        yield f"{name} has a block job or a backup; wait for its end"
    for snapshot in files.snapshots(name):
        cure = command("snapshot-delete", name, uuid, f"--snapshotname={snapshot}", "--metadata")
        yield f"libvirt has a record of the snapshot {snapshot} of {name}; forget it with {cure}"
    for device in dict.fromkeys(_fixed_devices(files, root)):
        yield f"{name} has {device}, with which no guest can migrate"
    for disk in root.iterfind("devices/disk[source][target]"):
        cache = next((x.attrib["cache"] for x in disk.iterfind("driver[@cache]")), "default")
        is_exempt = any(disk.find(one) is not None for one in ("readonly", "shareable"))
        if not (is_exempt or disk.get("type") == "network" or cache in _SAFE_CACHE_MODES):
            target = next(x.get("dev") for x in disk.iterfind("target"))
            cause = f"has the cache mode {cache}, with which a migration could corrupt it"
            yield f"the disk {target} of {name} {cause}; set cache='none', and start {name} anew"


def _fixed_devices(files: LibvirtFiles, root: Element) -> Iterator[str]:
    yield from (label for path, label in _FIXED.items() if root.find(path) is not None)
    passed = "hostdev", "interface[@type='hostdev']", "interface/actual[@type='hostdev']/.."
    for device in (one for path in passed for one in root.iterfind(f"devices/{path}")):
        # QEMU unplugs a teamed network card, and the target does without an optional USB device.
        leaving = "teaming[@type='transient']", "source[@startupPolicy='optional']"
        if all(device.find(one) is None for one in leaving):
            yield "a device of its host"
    if any(one.get("role") != "master" for one in root.iterfind("devices/shmem")):
        yield "a shared memory device without role='master'"
    for share in root.iterfind("devices/filesystem"):
        if share.find("driver[@type='virtiofs']") is None:
            yield "a directory shared by 9p"
        elif not files.has_migratable_virtiofsd():
            yield "a directory shared by this host's version of virtiofsd"
    has_invariant_tsc = root.find("cpu/feature[@name='invtsc'][@policy='require']") is not None
    if has_invariant_tsc and root.find("clock/timer[@name='tsc'][@frequency]") is None:
        yield "the CPU feature invtsc without a fixed TSC frequency"


def local_networks(domain: Domain) -> Iterator[str]:
    """Yield a label for each of the running guest's networks that ends at its host, as with NAT.

    For a network of libvirt's that leads to a bridge or an interface, <actual> has another type.
    """
    root = ElementTree.fromstring(domain.xml)
    for card in root.iterfind("devices/interface[@type='network']"):
        if all(one.get("type") == "network" for one in card.iterfind("actual")):
            yield from (f"the network {one.get('network')}" for one in card.iterfind("source"))
    if root.find("devices/interface[@type='user']") is not None:
        yield "user-mode networking"
