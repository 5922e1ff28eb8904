"""The agent's access to the host. Tests supply a fake one."""

import asyncio
import os
from collections.abc import Callable
from concurrent.futures import Executor, ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import Final

from mdcluster.failover.host.batches import Batches
from mdcluster.failover.host.commands import Commands
from mdcluster.failover.host.lvm_locks import VolumeGroupLocks
from mdcluster.failover.host.network import Network
from mdcluster.failover.host.prober import Prober
from mdcluster.failover.model.records import MAPPER, HostSetup, Mailbox, Spec
from mdcluster.host.blockdev import read_attribute
from mdcluster.host.devnames import kernel_names
from mdcluster.host.mounts import mounts_of
from mdcluster.scheduling.workers import Workers

MIGRATIONS_MAX: Final = 8
"""The guests of all failovers that migrate at once. Each takes one of libvirtd's 20 workers."""
LOGINS_MAX: Final = 4
"""The migrations that may be connecting at once. Each opens two ssh connections, and sshd drops
some if more than ten have yet to log in (its `MaxStartups`)."""


def array_device(root: Path, array: str) -> str:
    """Return the path of the device that the array has, or will have once it is active.

    The path uses the kernel's name, because /dev/md/NAME could lead to a foreign array.
    """
    block, names = root / "sys/block", kernel_names(array)
    kinds = {name: read_attribute(block / name, "md/metadata_version") for name in names}
    ours = [name for name in names if kinds[name] == "external:mdcluster"]
    free = [name for name in names if not kinds[name]]
    return f"/dev/{(*ours, *free, names[-1])[0]}"


@dataclass(frozen=True)
class Host:
    root: Path
    mailbox: Mailbox
    network: Network
    commands_of: Callable[[str], Commands]
    kill: Callable[[int, int], None]
    now_ms: Callable[[], int]
    reset_later: Callable[[], None]
    # Checks repeat, so those that hang would use up asyncio's few threads, which a stop needs.
    check_threads: Workers = field(default_factory=Workers)
    prober: Prober = field(default_factory=Prober)
    unit_queries: Batches[dict[str, str]] = field(default_factory=Batches)
    # A hung network driver blocks every call about addresses and links, which must not delay
    # a pause. With only one thread, the removal of an address never overtakes its addition.
    network_thread: Executor = field(default_factory=lambda: ThreadPoolExecutor(1))
    migrations: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(MIGRATIONS_MAX))
    logins: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(LOGINS_MAX))

    @cached_property
    def lvm_locks(self) -> VolumeGroupLocks:
        return VolumeGroupLocks(self.root, self.mailbox)

    def lease_left_ms(self) -> int:
        return self.mailbox.lease_ms() - self.now_ms()

    def permit(self, spec: Spec) -> Path:
        """Return the file without which systemd starts none of the failover's units."""
        return self.mailbox.directory / f"{spec.name}.runs-here"

    def device(self, array: str, setup: HostSetup) -> str:
        """Return the device path for `array`, even if the device does not exist yet.

        `array` is an array's name, NAME/N for its partition N, or a path, which is returned as it
        is. If the daemon serves the arrays itself (the embedded driver), the result is an NBD
        socket.
        """
        if array.startswith("/"):
            return array
        name, _, partition = array.partition("/")
        if setup.is_embedded:
            return f"{setup.nbd_dir}/{name}.sock"
        device = array_device(self.root, name)
        if partition in ("", "0"):
            return device
        return f"{device}p{partition}" if device[-1].isdigit() else device + partition

    def block_dir(self, device: str) -> Path:
        """Return the device's directory in sysfs, which does not exist if the device does not."""
        block, name = self.root / "sys/block", os.path.basename(device)
        if not device.startswith(MAPPER):
            partition = self.root / "sys/class/block" / name
            return partition if (partition / "partition").exists() else block / name
        found = (one for one in block.glob("dm-*") if read_attribute(one, "dm/name") == name)
        return next(found, block / "dm-absent")

    def mount_points(self, device: str) -> tuple[set[str], set[str]]:
        """Return the mount points of `device`, and those of all other mounts on this host.

        This reads only the mount table and sysfs, so it never waits for an array's I/O.
        """
        number = read_attribute(self.block_dir(device), "dev")
        mounts = {*mounts_of(self.root / "proc/self").values()}
        own = {one for one in mounts if one.number == number or one.source == device}
        return {str(one.point) for one in own}, {str(one.point) for one in mounts - own}
