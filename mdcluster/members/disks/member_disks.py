"""The daemon's member disks, with one part for each job on them.

Every device access runs in a worker thread with a deadline, so the event loop never waits for a
disk, and a slow disk delays only its own requests. Most of the parts' methods return their errors,
for the core's events. A closed write gate is reported as "nothing was written", and the core
retries once the writer's lease is renewed.
"""

import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import AdoptArray
from mdcluster.core.model.cluster import Entry
from mdcluster.core.model.ids import (
    ARRAYS_MAX,
    ArrayId,
    CommitVersion,
    DeviceId,
    NodeId,
)
from mdcluster.core.rules.copies.twins import Answer
from mdcluster.core.timing import Timing
from mdcluster.errors import MdclusterError
from mdcluster.host.blockdev import DiskIdentity
from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.members.discovery.registry import DeviceRegistry
from mdcluster.members.disks.access import DiskAccess
from mdcluster.members.disks.claiming import Claims
from mdcluster.members.disks.erasing import Eraser
from mdcluster.members.disks.guest_areas import GuestAreas
from mdcluster.members.disks.identifying import with_twins
from mdcluster.members.disks.membership import CallNode, Membership
from mdcluster.members.disks.verifying import Verifier
from mdcluster.members.disks.writing import MemberWriter
from mdcluster.members.foreign_writes import ExpectedMetadata, expected_metadata
from mdcluster.members.forks import ForkDetector
from mdcluster.members.leave_records import LeaveRecordStore
from mdcluster.members.ownership import OwnerCheck
from mdcluster.scheduling.workers import Workers
from mdcluster.write_gate import WriteGate


class MemberDisks:
    """The member disks of one daemon. Use it from a single event loop.

    `patterns`, `in_use` and `path_cache` are passed to `DeviceRegistry`. `entries` returns this
    node's newest entries. `version_on_members` returns a version that all of an array's disks have.
    `call_node` calls `mark_member` on other nodes.

    The disk effects go to the parts. This class itself is the `DeviceScanner` of the requests.
    """

    def __init__(
        self,
        me: NodeId,
        gate: WriteGate,
        patterns: Iterable[str],
        timing: Timing,
        entries: Callable[[], Mapping[str, Entry]],
        *,
        in_use: Callable[[], Mapping[DeviceId, DiskIdentity]],
        path_cache: Path | None,
        is_only_daemon: Callable[[], bool],
        in_use_by: Callable[[ArrayId], Mapping[DeviceId, DiskIdentity]],
        member_on: Callable[[DiskIdentity], DeviceId | None],
        ownership: OwnerCheck,
        version_on_members: Callable[[ArrayId], CommitVersion],
        md_raises_block_size: bool,
        call_node: CallNode | None,
        now_s: Callable[[], int] = lambda: int(time.time()),
    ) -> None:
        self.md_raises_block_size = md_raises_block_size
        self.workers = Workers(4 * ARRAYS_MAX)  # A dead box can hang a member of every array.
        self.registry = DeviceRegistry(
            patterns,
            self.workers,
            timing.probe_deadline_ms,
            in_use,
            path_cache,
            self._is_written,
            self._annotate,
        )
        self.forks = ForkDetector(self.registry, self.workers, timing.probe_deadline_ms, entries)
        self.leave_records = LeaveRecordStore(self.registry.path_of)
        self.access = disks = DiskAccess(
            me=me,
            gate=gate,
            timing=timing,
            workers=self.workers,
            registry=self.registry,
            forks=self.forks,
            ownership=ownership,
            entries=entries,
            in_use_by=in_use_by,
            member_on=member_on,
            version_on_members=version_on_members,
            is_only_daemon=is_only_daemon,
            now_s=now_s,
            md_raises_block_size=md_raises_block_size,
        )
        disks.ownership.cluster_uuid = disks.cluster_uuid
        self.membership = Membership(disks, call_node)
        self.claims = Claims(disks, self.membership)
        self.writer = MemberWriter(disks, self.claims, self.membership)
        self.verifier = Verifier(disks, self.claims, self.membership)
        self.eraser = Eraser(disks, self.claims, self.membership)
        self.guest_areas = GuestAreas(disks, self.membership)

    def _annotate(self, seen: DeviceScan) -> DeviceScan:
        return self.access.annotate_scan(seen)

    def _is_written(self, device: DeviceId) -> bool:
        return any(state.member(device) in state.writable for state in self.access.arrays())

    @property
    def paths(self) -> dict[DeviceId, str]:
        return self.registry.paths

    @property
    def former_paths(self) -> dict[DeviceId, str]:
        return self.registry.former_paths

    def arrays_being_written(self) -> list[ArrayId]:
        return list(self.access.writes_in_flight.values())

    def expected_metadata(self, array: ArrayId) -> dict[DeviceId, ExpectedMetadata]:
        """Return the metadata expected on each member in use, or on all if the array is stopped."""
        entry, opened = self.access.entries().get(array), self.access.in_use_by(array)
        if entry is None or not isinstance(entry.state, ArrayState) or entry.state.released:
            return {}
        return {
            m.device: expected_metadata(
                entry.state, m, self.access.version_on_members(array), opened.get(m.device)
            )
            for m in entry.state.writable
            if m.device in opened or not opened
        }

    async def present(self) -> dict[DeviceId, str]:
        """Scan now, and return the path of every member on this node, except ambiguous clones."""
        devices = [one.device for one in await self.registry.scan() if one.device is not None]
        known = self.registry.paths
        return {device: known[device] for device in devices if device in known}

    async def look(self, paths: Iterable[str]) -> dict[str, DeviceScan]:
        """Scan these devices now, and tell members from their clones."""
        scans = await self.access.look(paths)
        told_apart = await with_twins(self.access, self.membership, [*scans.values()])
        return dict(zip(scans, told_apart, strict=True))

    async def ask_owners(self, seen: DeviceScan) -> Answer:
        """Ask the nodes that run the disk's array whether the disk is the member or a clone."""
        with suppress(MdclusterError):
            if seen.array and seen.device:
                state = self.access.state(seen.array)
                if member := state.member(seen.device):
                    return await self.membership.ask(state, member, [seen])
        return Answer(is_missing=True)

    async def with_history(self, looks: Mapping[str, DeviceScan]) -> dict[str, DeviceScan]:
        return await self.access.with_history(looks)

    async def adoption(self, paths: Sequence[str], name: str | None, force: bool) -> AdoptArray:
        return await self.claims.adoption(paths, name, force)
