"""Limits on how long the layers below the error gates queue I/O for a dead storage box.

A request that waits there holds up the mirror, even after its member has been failed. Many
multipath maps queue for ever, NVMe over fabrics for ten minutes, and iSCSI for two. The error gate
can wait in their place, so they are made to fail I/O sooner, but only where nothing else uses them.

Each change is first recorded in a file, so that a later daemon can undo it.
"""

import logging
import re
from collections.abc import Collection, Iterator
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import Final

from mdcluster.host import blockdev, multipathd
from mdcluster.host.blockdev import read_attribute
from mdcluster.md.kernel.linux.dm import DmDevice, DmError

log = logging.getLogger(__name__)

TIMEOUT_S: Final = 20
TOLERATED_S: Final = 30
"""A transport's timeout stays if it is no longer than this."""
_NO_TIMEOUT: Final = {"recovery_tmo": "off", "fast_io_fail_tmo": "-1"}


def limit_queueing(records: Path, own: Collection[str]) -> None:
    """Make and undo the changes. `own` has the cluster's devices, as MAJOR:MINOR."""
    for device in multipathd.maps(blockdev.SYS):
        with suppress(DmError):  # The map has just been removed.
            _update_map(device, records, own)
    for attribute, disks in _transports():
        with suppress(OSError):  # The connection is down. The doctor reports a lasting failure.
            is_ours = bool(disks) and all(_only_serves_cluster(disk, own) for disk in disks)
            _update_timeout(attribute, records / attribute.parent.name, is_ours=is_ours)


def _only_serves_cluster(device: Path, own: Collection[str]) -> bool:
    """Return whether all I/O of the device comes from error gates or from the daemon."""
    if blockdev.is_error_gate(device):
        return True
    above, is_own = [*device.glob("holders/*")], read_attribute(device, "dev") in own
    if not is_own and not above:
        above = [one.parent for one in device.glob("*/partition")]
    return all(_only_serves_cluster(one, own) for one in above) if above else is_own


def _update_map(device: Path, records: Path, own: Collection[str]) -> None:
    """Stop a map's queueing only while it has no path. multipathd forgets that at each reload."""
    name = read_attribute(device, "dm/name")
    record, mapped = records / f"map-{name}", DmDevice(name)
    has_path = any(":" in one and state == "A" for one, state in pairwise(mapped.status().fields))
    if has_path or not _only_serves_cluster(device, own):
        if record.exists():
            multipathd.run("restorequeueing", "map", name)
            mapped.message("queue_if_no_path")  # multipathd may have missed the change.
            record.unlink()
    elif "queue_if_no_path" in mapped.status(table=True).fields:
        log.warning("multipath map %s has no path; it fails I/O until one returns", name)
        _write_record(record, "")
        mapped.message("fail_if_no_path")  # multipathd may be slow, or not running.
        multipathd.run("disablequeueing", "map", name)


def _transports() -> Iterator[tuple[Path, list[Path]]]:
    """Yield the timeout attribute and the disks of each iSCSI session and NVMe controller."""
    for attribute in blockdev.SYS.glob("class/iscsi_session/*/recovery_tmo"):
        yield attribute, [*attribute.parent.glob("device/target*/*/block/*")]
    for attribute in blockdev.SYS.glob("class/nvme/*/fast_io_fail_tmo"):
        # The path nvme0c1n2 belongs to the disk nvme0n2.
        names = (re.sub(r"c\d+", "", one.name) for one in attribute.parent.glob("nvme*n*"))
        yield attribute, [blockdev.SYS / "block" / name for name in names]


def _update_timeout(attribute: Path, record: Path, *, is_ours: bool) -> None:
    """Set the timeout in advance, since the kernel reads it when the connection breaks."""
    value = attribute.read_text().strip()
    if is_ours and not (value.isdecimal() and int(value) <= TOLERATED_S):
        _write_record(record, value if value.isdecimal() else _NO_TIMEOUT[attribute.name])
        attribute.write_text(str(TIMEOUT_S))
        log.info("%s: changed from %s to %d", attribute, value, TIMEOUT_S)
    elif not is_ours and record.exists():
        if value == str(TIMEOUT_S):  # Otherwise the administrator has set it since.
            attribute.write_text(record.read_text())
        record.unlink()


def _write_record(record: Path, text: str) -> None:
    record.parent.mkdir(exist_ok=True)
    record.write_text(text)
