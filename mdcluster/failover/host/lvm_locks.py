"""LVM's locks of the volume groups that two hosts have active during a live migration.

Neither host would notice the other's change to such a group. LVM locks the file V_NAME with
`flock`: shared to read the group, and exclusive to change or activate it. So while this agent holds
a shared lock, reports work, and commands that would change the group wait.
"""

import fcntl
import logging
import os
from collections.abc import Collection, Iterable
from pathlib import Path

from mdcluster.core.model.failover import Duty, LayerKind
from mdcluster.failover.host.lvm_settings import Run, locking_directory
from mdcluster.failover.model.records import Job, Spec

log = logging.getLogger("mdcluster.daemon")


def groups_of(spec: Spec) -> list[str]:
    return [layer.name for layer in spec.layers if layer.kind is LayerKind.LVM]


def shared_groups(jobs: Iterable[Job]) -> set[str]:
    """Return the volume groups of the failovers that are in a live migration."""
    sharing = (job for job in jobs if job.assignment.duty is not Duty.ALONE)
    return {group for job in sharing for group in groups_of(job.spec)}


class VolumeGroupLocks:
    def __init__(self) -> None:
        self._fds: dict[str, int] = {}

    def holds(self, group: str) -> bool:
        return group in self._fds

    async def take(self, run: Run, root: Path, group: str) -> bool:
        """Return whether the group is locked now. It is not while an LVM command changes it."""
        if not self.holds(group):
            try:
                directory = root / (await locking_directory(run)).lstrip("/")
                self._fds[group] = _lock(directory / f"V_{group}")
            except OSError as error:
                log.warning("the volume group %s is not locked yet: %s", group, error)
        return self.holds(group)

    def keep_only(self, groups: Collection[str]) -> None:
        for group in self._fds.keys() - groups:
            os.close(self._fds.pop(group))


def _lock(path: Path) -> int:
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    fd = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    try:
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
        # The last holder of the lock deletes the file, and a deleted file keeps nobody out.
        if not os.path.samestat(os.fstat(fd), path.stat()):
            raise BlockingIOError(f"LVM has replaced {path}")
    except OSError:
        os.close(fd)
        raise
    return fd
