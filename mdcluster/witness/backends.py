"""Selection of the witness's storage (disk or etcd), and its checks for `mdclusterd --check`."""

from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from typing import TYPE_CHECKING

from mdcluster.config.quorum import QuorumSettings
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.feature_table import Feature
from mdcluster.core.rules.cluster.witness_votes import target_votes
from mdcluster.errors import MdclusterError
from mdcluster.witness.client import Backend, WitnessError
from mdcluster.witness.disk import QuorumDisk

if TYPE_CHECKING:
    from mdcluster.witness.etcd import EtcdWitness


def open_backend(settings: QuorumSettings, cluster: Callable[[], ClusterState]) -> Backend:
    if not settings.disk:
        return _open_etcd(settings, cluster().uuid)
    return QuorumDisk(settings.disk, lambda: cluster().supports(Feature.REUSED_WITNESS_SLOTS))


def _open_etcd(settings: QuorumSettings, cluster: str) -> EtcdWitness:
    try:
        from mdcluster.witness.etcd import EtcdWitness  # noqa: PLC0415 - needs mdcluster[etcd]
    except ImportError as error:
        raise WitnessError(f"[quorum] etcd: {error}; install mdcluster[etcd]") from None
    return EtcdWitness(settings, cluster)


def quorum_warnings(settings: QuorumSettings, voters: int) -> Iterator[str]:
    """Yield warnings about the witness's settings and reachability, without writing to it."""
    if not settings.location:
        if voters == 2:
            yield (
                "clusterips has two voters and there is no witness: when one node fails, the other "
                "suspends all writes until mdcadm --continue-without; set [quorum] disk or etcd"
            )
        return
    if not target_votes(voters, settings.last_man_standing):
        yield f"the witness has no vote while the number of voters is odd ({voters})"
    try:
        if settings.disk:
            QuorumDisk(settings.disk).read()
            return
        with closing(_open_etcd(settings, "check")) as etcd:
            etcd.probe()
    except (MdclusterError, OSError) as error:
        yield f"the witness cannot be used: {error}"
    else:
        yield from filter(None, [quota_warning(settings)])


def quota_warning(settings: QuorumSettings) -> str | None:
    """Return a warning if etcd's quota is filling up, or None. This opens a separate connection."""
    with suppress(MdclusterError), closing(_open_etcd(settings, "check")) as etcd:
        return etcd.quota_warning()
    return None
