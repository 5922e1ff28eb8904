"""`--continue-without`: the checks before a node continues without its only peer's vote."""

from collections.abc import Callable
from functools import partial
from typing import Final

from mdcluster.control.dry_run import ChangePlan, DryRunData, NodePlan
from mdcluster.control.verbs import ContinueWithoutArgs
from mdcluster.core.events import PeerWaived
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import CLUSTER_KEY, DeviceId, NodeId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.ties.waiver import sole_peer
from mdcluster.core.view import NodeView
from mdcluster.errors import MdclusterError, RequestError
from mdcluster.members.discovery.registry import DeviceRegistry
from mdcluster.members.ownership import adopted_elsewhere_message
from mdcluster.members.survivor import has_newer_commit, write_continue_without_mark
from mdcluster.requests.names import find_nodes
from mdcluster.scheduling.workers import Workers
from mdcluster.status.views import node_names

DEADLINE_MS: Final = 10_000


class ContinueWithoutRequest:
    """A request to run a two-node cluster without the peer. Methods refuse with RequestError."""

    def __init__(self, view: NodeView, registry: DeviceRegistry, args: ContinueWithoutArgs) -> None:
        self._view = view
        self._registry = registry
        self._force = args.force
        self._workers = Workers()
        self._entries = {entry.key: entry for entry in view.entries}
        self.peer = _dead_peer(view, args.node)
        self._peer_name = node_names(view)[self.peer]
        states = (entry.state for entry in view.entries)
        arrays = (s for s in states if isinstance(s, ArrayState) and not s.released)
        self._array_by_in_sync_member = {
            member.device: s.name for s in arrays for member in s.in_sync
        }

    async def plan(self) -> DryRunData:
        await self._refuse_if_outdated(await self._find_members())
        steps = ("marks the members", f"becomes the writer and declares {self._peer_name} fenced")
        risk = f"data may be corrupted if {self._peer_name} can still write"
        nodes = (NodePlan(self._view.name, steps),)
        change = ChangePlan("ContinueWithout", nodes, afterwards=(risk,))
        return DryRunData(self._view.name, (change,))

    async def declare_peer_dead(self) -> PeerWaived:
        view, paths = self._view, await self._find_members()
        await self._refuse_if_outdated(paths)
        cluster = self._entries[CLUSTER_KEY]
        for path, device in paths.items():
            if device in self._array_by_in_sync_member:
                write = partial(
                    write_continue_without_mark, path, cluster, view.me.node, view.term + 1
                )
                await self._run_on_member(device, path, write)
        await self._refuse_if_outdated(paths)  # Recheck: the peer may be running this command too.
        return PeerWaived(self.peer, view.term)

    async def _find_members(self) -> dict[str, DeviceId]:
        """Return this cluster's visible members by path, including members of unknown arrays."""
        scans = await self._registry.scan()
        for seen in scans:
            if (
                seen.other_cluster
                and seen.device in self._array_by_in_sync_member
                and not self._force
            ):
                why = adopted_elsewhere_message(seen.path, seen.other_cluster)
                hint = "use that cluster; --force continues with the other arrays only"
                raise RequestError(Refusal(Code.NEEDS_FORCE, why.cause, hint))
        paths = {
            seen.path: seen.device
            for seen in scans
            if seen.device and seen.header
            if str(seen.header.cluster_uuid) == self._view.cluster.uuid
        }
        for device in self._array_by_in_sync_member.keys() - paths.values():
            self._refuse_unchecked_member(device, f"member {device} was not found")
        return paths

    async def _refuse_if_outdated(self, paths: dict[str, DeviceId]) -> None:
        for path, device in paths.items():
            read = partial(has_newer_commit, path, self._entries, self._view.me.node)
            if await self._run_on_member(device, path, read):
                cause = (
                    f"this node is out of date: {path} shows that {self._peer_name} went on alone"
                )
                raise RequestError(Refusal(Code.CONFLICT, cause, f"start {self._peer_name}"))

    async def _run_on_member(
        self, device: DeviceId, path: str, call: Callable[[], bool | None]
    ) -> bool:
        try:
            return bool(await self._workers.run(path, DEADLINE_MS, call))
        except MdclusterError as error:
            self._refuse_unchecked_member(device, str(error))
            return False

    def _refuse_unchecked_member(self, device: DeviceId, why: str) -> None:
        if device in self._array_by_in_sync_member and not self._force:
            cause = (
                "cannot verify that this node is up to date on "
                f"{self._array_by_in_sync_member[device]}: {why}"
            )
            hint = f"use --force only if {self._peer_name} has not run alone since both were up"
            raise RequestError(Refusal(Code.NEEDS_FORCE, cause, hint))


def _dead_peer(view: NodeView, name: str) -> NodeId:
    named, peer = find_nodes(node_names(view), name), sole_peer(view.cluster, view.me.node)
    if peer is None:
        cause = "--continue-without is for one of exactly two voters without a witness"
        raise RequestError(Refusal(Code.INVALID, cause, "see mdcadm --why"))
    if peer not in named:
        hint = f"that is {node_names(view)[peer]}"
        raise RequestError(Refusal(Code.INVALID, f"{name} is not the other voter", hint))
    if peer in view.up:
        raise RequestError(Refusal(Code.CONFLICT, f"{name} is connected", "power it off first"))
    if view.writer is not None and view.waived != peer:
        cause = "the writer's lease has not expired yet"
        raise RequestError(Refusal(Code.BUSY, cause, "try again in a few seconds"))
    return peer
