"""Detection of each member's site, and warnings about site layouts that risk the quorum."""

import asyncio
import os
from collections.abc import Callable, Iterator
from urllib.parse import urlsplit

from mdcluster.config.clusterips import ClusterFile
from mdcluster.config.settings import Settings
from mdcluster.config.sites import SiteSettings
from mdcluster.core.events import Event, SitesFound
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.rules.cluster.votes import majority
from mdcluster.core.rules.cluster.witness_votes import target_votes
from mdcluster.members.disks.member_disks import MemberDisks
from mdcluster.scheduling.tasks import every

POLL_S = 2.0


async def report_member_sites(
    sites: Callable[[], SiteSettings], disks: MemberDisks, feed: Callable[[Event], None]
) -> None:
    """Report the members' sites to the core until cancelled. A vanished device keeps its site."""
    reported = SitesFound(())
    async for _ in every(POLL_S, at_once=True):
        known = [member for state in disks.access.arrays() for member in state.members]
        if sites().devices or any(member.site for member in known):
            paths = disks.registry.paths
            mine = {m.device: paths[m.device] for m in known if m.device in paths}
            if (found := await asyncio.to_thread(_sites_of, sites(), mine)) != reported:
                feed(reported := found)


def _sites_of(settings: SiteSettings, paths: dict[DeviceId, str]) -> SitesFound:
    there = {device: path for device, path in paths.items() if os.path.exists(path)}
    sites = settings.sites_of(list(there.values()))
    return SitesFound(tuple(sorted(zip(there, sites, strict=True))))


def site_warnings(settings: Settings, file: ClusterFile) -> Iterator[str]:
    by_device = settings.sites.sites_by_device()
    for path, sites in sorted(by_device.items()):
        if len(sites) > 1:
            yield f"[sites] lists {path} at {' and '.join(sites)}, so it has no site; list it once"
    named = {node.site for node in file.nodes if node.site}
    for site, _ in settings.sites.devices:
        if named and site not in named and not _witness_depends_on(settings, file, site):
            yield f"[sites] {site}: no node has site={site} in clusterips; check the spelling"
    if named and not settings.sites.devices:
        yield "nodes have sites, but members have none: list each site's devices in [sites]"
    if named and (unplaced := [node.name for node in file.voters if not node.site]):
        yield f"clusterips gives no site to {', '.join(unplaced)}; add site=NAME"
    for site in sorted(named) if len(named) > 1 else ():
        yield from _quorum_warnings(settings, file, site)


def _quorum_warnings(settings: Settings, file: ClusterFile, site: str) -> Iterator[str]:
    voters, quorum = len(file.voters), settings.quorum
    left = sum(node.site != site for node in file.voters)
    has_witness = quorum.disk or quorum.etcd
    witness_votes = target_votes(voters, quorum.last_man_standing) if has_witness else 0
    needed = majority(voters + witness_votes)
    if left >= needed:
        return
    if left + witness_votes < needed:
        yield (
            f"the loss of site {site} would leave {left} of {voters} voters, which is no quorum; "
            "give both sites as many voters, and put a witness or a voter in a third place"
        )
    elif _witness_depends_on(settings, file, site):
        yield f"the witness would be lost with site {site}, and the quorum too; move it elsewhere"


def _witness_depends_on(settings: Settings, file: ClusterFile, site: str) -> bool:
    quorum = settings.quorum
    if quorum.disk:
        return settings.sites.sites_of([quorum.disk]) == [site]
    hosts = {a.host for node in file.nodes if node.site == site for a in node.addresses}
    there = sum(urlsplit(url).hostname in hosts for url in quorum.etcd)
    return bool(there) and 2 * there >= len(quorum.etcd)
