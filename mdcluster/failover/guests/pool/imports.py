"""The guests that `--failover` would take from this host's libvirt. All calls block."""

import shlex
from collections.abc import Collection, Mapping

from mdcluster.core.model.failover import GUESTS_MAX
from mdcluster.failover.guests.checks.checks import uses_arrays
from mdcluster.failover.guests.libvirt.domain import GuestError
from mdcluster.failover.guests.libvirt.libvirt_files import LibvirtFiles
from mdcluster.failover.guests.libvirt.local import LocalGuests
from mdcluster.failover.guests.pool.packing import Packer
from mdcluster.failover.guests.pool.receipts import Newer, Receipts
from mdcluster.failover.guests.pool.sealing import without_passwords
from mdcluster.failover.model.records import Spec


def new_guests(
    files: LibvirtFiles,
    receipts: Receipts,
    spec: Spec,
    named: Collection[str],
    stored: Mapping[str, tuple[str, str]],
    *,
    takes_all: bool,
    array_names: Collection[str] = (),
) -> list[str]:
    """Return the definitions, without passwords, of the `named` guests. With `takes_all`, add those
    of the other guests that run on the arrays. Leave out one whose stored bundle is newer.

    `stored` has the UUID and the digest of each guest in the area, by name. The area may be from an
    earlier failover, after which the guests were run by hand.
    """
    scan, packer, found = LocalGuests(files).scan(), Packer(files, ""), []
    defined = {guest.name for guest in scan.guests.values()}
    for name in sorted({*named} - defined - stored.keys()):
        cause = scan.errors.get(name, "it is not defined on this host; see virsh list --all")
        raise GuestError(f"cannot take the guest {name}: {cause}")
    digests, names = dict(stored.values()), {*stored}
    for uuid, guest in scan.guests.items():
        if guest.name in named or (
            takes_all and uses_arrays(files, guest.domain, spec, array_names)
        ):
            newer = receipts.newer(guest, packer, digests.get(uuid, ""))
            if newer is Newer.UNKNOWN:
                raise GuestError(_conflict(guest.name))
            names.add(guest.name)
            if newer is Newer.HOST and (guest.is_running or guest.name in named):
                found.append(packer.pack(guest, None).domain)
    if len(names) > GUESTS_MAX:
        raise GuestError(f"a failover has at most {GUESTS_MAX} guests; put some on another array")
    return [without_passwords(one.xml) for one in found]


def _conflict(guest: str) -> str:
    name = shlex.quote(guest)
    cause = f"the array has a definition of {name} from an earlier failover, and this host another"
    cures = f"run virsh start {name} to keep this host's, or virsh undefine --keep-nvram {name}"
    return f"{cause}; {cures} to use the array's"
