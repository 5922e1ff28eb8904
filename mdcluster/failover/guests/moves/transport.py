"""Chooses how a migrating guest's memory crosses the network. Both ways encrypt and authenticate.

libvirt's tunnel through ssh needs no set-up, but all memory passes through both libvirtd processes
and one connection. QEMU's own TLS connections can fill a fast link, but need certificates and open
ports. Certificates alone are no sign of that, since they may be meant for VNC. So each host must
ask for TLS in libvirt's own settings.
"""

import asyncio
import logging
import re
from collections.abc import Awaitable, Callable
from contextlib import suppress
from enum import Enum
from typing import Final

from mdcluster.failover.guests.libvirt.libvirt_files import LibvirtFiles
from mdcluster.failover.guests.libvirt.virsh import QUERY_S
from mdcluster.failover.host.commands import CommandOutcome
from mdcluster.host.blockdev import read_attribute

log = logging.getLogger("mdcluster.daemon")

_SETTINGS_FILE: Final = "etc/libvirt/qemu.conf"
# Without the second, the target might take a guest's memory from anybody.
_TLS_SETTINGS: Final = ("migrate_tls_force", "migrate_tls_x509_verify")
_SSH: Final = ("ssh", "-T", "-o", "BatchMode=yes", "--")


class Transport(Enum):
    """Each value has the options for `virsh migrate`."""

    TUNNEL = ("--tunnelled",)
    TLS = ("--tls", "--parallel", "--parallel-connections=4")


def asks_for_tls(settings: str) -> bool:
    """Return whether the text of a qemu.conf sets each of the two settings to 1, and only to 1."""
    values = (re.findall(rf"(?m)^\s*{name}\s*=\s*([^\s#]*)", settings) for name in _TLS_SETTINGS)
    return all({*found} == {"1"} for found in values)


async def choose(
    run: Callable[..., Awaitable[CommandOutcome]], files: LibvirtFiles, peer: str
) -> Transport:
    """Return TLS if both this host and `peer` ask for it."""
    if not asks_for_tls(read_attribute(files.root, _SETTINGS_FILE)):
        return Transport.TUNNEL
    with suppress(OSError):  # This includes the timeout.
        async with asyncio.timeout(QUERY_S):
            # The file's other lines may have passwords.
            done = await run(*_SSH, peer, f"grep migrate_tls_ /{_SETTINGS_FILE}")
        if not done.code and asks_for_tls(done.output):
            return Transport.TLS
    wanted = " and ".join(f"{name} = 1" for name in _TLS_SETTINGS)
    log.warning("no TLS to %s, because ssh does not find %s in its qemu.conf", peer, wanted)
    return Transport.TUNNEL
