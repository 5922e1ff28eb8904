"""Finds the members whose write cache stays on, although nobody has declared it protected."""

from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

from mdcluster.control.checkup import Finding, Topic, errors
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.cures import mdcadm
from mdcluster.core.model.ids import DeviceId
from mdcluster.host.caches.members import COMMAND_WAIT_MS, BlockingSwitch
from mdcluster.requests.write_caches import caching_disk, kept_on_text, storage_cure


def cache_dangers(
    arrays: Iterable[ArrayState], paths: Mapping[DeviceId, str], cluster: ClusterState | None
) -> Iterator[Finding]:
    """A cache that the daemon will switch off is no danger. A new cluster, or one whose
    installed release is too old, cannot record a declaration, so its kernels have to be told."""
    for state in (one for one in arrays if not one.released):
        exposed = (m.device for m in state.writable if not m.protected_cache)
        for path in filter(None, map(paths.get, exposed)):
            caches = BlockingSwitch().run(path, COMMAND_WAIT_MS, trial=True)
            if (disk := caching_disk(caches)) is None:
                continue
            if cluster and not cluster.is_below_floor:
                declaration = f"run {mdcadm(state.name, f'--protected-cache={path}')}"
            else:
                declaration = f"run {_override_command(disk, caches)} here, and at every boot"
            cure = storage_cure(disk, declaration)
            yield from errors(Topic.CACHES, f"{state.name}: {kept_on_text(path)}; {cure}")


def _override_command(disk: Path, paths: Iterable[Path]) -> str:
    mode, file = "write through", "queue/write_cache"
    if (disk / "device/scsi_disk").exists():
        mode, file = "temporary write through", "device/scsi_disk/*/cache_type"
    return f"echo {mode} | tee " + " ".join(f"/sys/block/{one.name}/{file}" for one in paths)
