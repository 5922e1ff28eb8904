"""Reads the guests' bundles from the members' images, to tell when a change is safe."""

import mmap

from mdcluster.errors import MdclusterError
from mdcluster.failover.guests.pool import bundles
from mdcluster.members import guest_area
from mdcluster.metadata.guest_area import MAGIC, GuestRegion
from tests.walk.pool.model import Files, chains, normalized


def _bundles(image):
    with image.open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as data:
        region = GuestRegion(data.find(MAGIC), len(data))
    if region.start_bytes < 0:
        return {}
    places = guest_area.read_copies(str(image), region, None).newest.guests
    blobs = {uuid: guest_area.read_blob(str(image), region, one) for uuid, one in places.items()}
    return {uuid: bundles.decode(blob or b"", uuid) for uuid, blob in blobs.items()}


def _facts(bundle):
    files = bundle.variables, bundle.tpm.get("tpm2/tpm2-00.permall")
    states = (bundles.expanded(one).decode() if one else "" for one in files)
    return Files(normalized(bundle.xml), *states), chains(bundle.running_xml or bundle.xml)


def difference(rig):
    """Describe how a member in sync differs from the model, or return ''."""
    wanted = {x.uuid: (x.files, x.disks or chains(x.files.definition)) for x in rig.model.guests}
    for image in rig.members:
        try:
            found = {uuid: _facts(bundle) for uuid, bundle in _bundles(image).items()}
        except MdclusterError as error:  # The read may have met a write.
            return f"{image.name}: {error}"
        for guest in rig.model.everyone:
            if (has := found.get(guest.uuid)) != (needs := wanted.get(guest.uuid)):
                return f"{image.name} has {guest.name} as {has}, instead of {needs}"
    return ""
