"""The daemon's interface to the member disks, with one method for each disk effect of the core.

Every device access runs in a worker thread with a deadline, so the event loop never waits for a
disk, and a slow disk delays only its own requests. Most methods return errors as text for the
core's events. A closed write gate is reported as "nothing was written", and the core retries once
the writer's lease is renewed. The other modules here do the work, and document the methods.
"""

import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import AdoptArray, DeviceClaim, NewMember
from mdcluster.core.model.cluster import Entry
from mdcluster.core.model.ids import (
    ARRAYS_MAX,
    ZERO_VERSION,
    ArrayId,
    CommitVersion,
    DeviceId,
    NodeId,
)
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.rules.copies.twins import Answer
from mdcluster.core.timing import Timing
from mdcluster.errors import MdclusterError
from mdcluster.host.blockdev import DiskIdentity
from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.members.discovery.registry import DeviceRegistry
from mdcluster.members.disks.access import DiskAccess
from mdcluster.members.disks.blank_slots import is_slot_blank
from mdcluster.members.disks.claiming import Claims, Nonces
from mdcluster.members.disks.erasing import Eraser
from mdcluster.members.disks.identifying import with_twins
from mdcluster.members.disks.membership import CallNode, Membership
from mdcluster.members.disks.verifying import FoundDevices, Verifier
from mdcluster.members.disks.writing import MemberWriter, WriteResults
from mdcluster.members.foreign_writes import ExpectedMetadata, expected_metadata
from mdcluster.members.forks import ForkDetector
from mdcluster.members.leave_records import LeaveRecordStore
from mdcluster.members.ownership import Ownership
from mdcluster.scheduling.workers import Workers
from mdcluster.write_gate import WriteGate


class MemberDisks:
    """The member disks of one daemon. Use it from a single event loop.

    `patterns`, `in_use` and `path_cache` are passed to `DeviceRegistry`. `entries` returns this
    node's newest entries. `version_on_members` returns a version that all of an array's disks have.
    `call_node` calls `mark_member` on other nodes.
    """

    def __init__(
        self,
        me: NodeId,
        gate: WriteGate,
        patterns: Iterable[str],
        timing: Timing,
        entries: Callable[[], Mapping[str, Entry]],
        now_s: Callable[[], int] = lambda: int(time.time()),
        in_use: Callable[[], Mapping[DeviceId, DiskIdentity]] = dict,
        *,
        path_cache: Path | None = None,
        is_only_daemon: Callable[[], bool] = lambda: True,
        in_use_by: Callable[[ArrayId], Mapping[DeviceId, DiskIdentity]] | None = None,
        member_on: Callable[[DiskIdentity], DeviceId | None] = lambda _: None,
        ownership: Ownership | None = None,
        version_on_members: Callable[[ArrayId], CommitVersion] = lambda _: ZERO_VERSION,
        md_raises_block_size: bool = False,
        call_node: CallNode | None = None,
    ) -> None:
        self.md_raises_block_size = md_raises_block_size
        self.workers = Workers(4 * ARRAYS_MAX)  # A dead box can hang a member of every array.
        self.registry = DeviceRegistry(
            patterns, self.workers, timing.probe_deadline_ms, in_use, path_cache, self._is_written
        )
        self.forks = ForkDetector(self.registry, self.workers, timing.probe_deadline_ms, entries)
        self.leave_records = LeaveRecordStore(self.registry.path_of)
        self._disks = disks = DiskAccess(
            me=me,
            gate=gate,
            timing=timing,
            workers=self.workers,
            registry=self.registry,
            forks=self.forks,
            ownership=ownership or Ownership(),
            entries=entries,
            in_use_by=in_use_by or (lambda _: in_use()),
            member_on=member_on,
            version_on_members=version_on_members,
            is_only_daemon=is_only_daemon,
            now_s=now_s,
            md_raises_block_size=md_raises_block_size,
        )
        self.registry.annotate = disks.annotate_scan
        disks.ownership.cluster_uuid = disks.cluster_uuid
        self._membership = Membership(disks, call_node)
        self._claims = Claims(disks, self._membership)
        self._writer = MemberWriter(disks, self._claims, self._membership)
        self._verifier = Verifier(disks, self._claims, self._membership)
        self._eraser = Eraser(disks, self._claims, self._membership)

    def _is_written(self, device: DeviceId) -> bool:
        return any(state.member(device) in state.writable for state in self.arrays())

    @property
    def paths(self) -> dict[DeviceId, str]:
        return self.registry.paths

    @property
    def former_paths(self) -> dict[DeviceId, str]:
        return self.registry.former_paths

    def version_on_members(self, array: ArrayId) -> CommitVersion:
        return self._disks.version_on_members(array)

    def is_writing(self) -> bool:
        return bool(self._disks.writes_in_flight)

    def expected_metadata(self, array: ArrayId) -> dict[DeviceId, ExpectedMetadata]:
        """Return the metadata expected on each member in use, or on all if the array is stopped."""
        entry, opened = self._disks.entries().get(array), self._disks.in_use_by(array)
        if entry is None or not isinstance(entry.state, ArrayState) or entry.state.released:
            return {}
        return {
            m.device: expected_metadata(
                entry.state, m, self._disks.version_on_members(array), opened.get(m.device)
            )
            for m in entry.state.writable
            if m.device in opened or not opened
        }

    async def present(self) -> dict[DeviceId, str]:
        """Scan now, and return the path of every member on this node, except ambiguous clones."""
        devices = [one.device for one in await self.registry.scan() if one.device is not None]
        known = self.registry.paths
        return {device: known[device] for device in devices if device in known}

    def arrays(self) -> tuple[ArrayState, ...]:
        return self._disks.arrays()

    def state(self, array: ArrayId) -> ArrayState:
        return self._disks.state(array)

    async def look(self, paths: Iterable[str]) -> dict[str, DeviceScan]:
        """Scan these devices now, and tell members from their clones."""
        scans = await self._disks.look(paths)
        told_apart = await with_twins(self._disks, self._membership, [*scans.values()])
        return dict(zip(scans, told_apart, strict=True))

    async def ask_owners(self, seen: DeviceScan) -> Answer:
        """Ask the nodes that run the disk's array whether the disk is the member or a clone."""
        with suppress(MdclusterError):
            if seen.array and seen.device:
                state = self.state(seen.array)
                if member := state.member(seen.device):
                    return await self._membership.ask(state, member, [seen])
        return Answer(is_missing=True)

    async def expected_users(self, device: DeviceId, path: str) -> tuple[NodeId, ...]:
        return await self._membership.expected_users(device, path)

    async def with_history(self, looks: Mapping[str, DeviceScan]) -> dict[str, DeviceScan]:
        return await self._disks.with_history(looks)

    def note_attached(self, array: ArrayId) -> None:
        self._membership.note_attached(array)

    def stop_marking(self) -> None:
        self._membership.stop_marking()

    async def mark_member(self, caller: NodeId, argument: str) -> list[int] | None:
        return await self._membership.mark_member(caller, argument)

    async def adoption(self, paths: Sequence[str], name: str | None, force: bool) -> AdoptArray:
        return await self._claims.adoption(paths, name, force)

    async def write_nonces(
        self,
        op: int,
        array: ArrayId,
        members: Sequence[NewMember],
        force: bool,
        adopt: AdoptArray | None = None,
    ) -> Nonces | Refusal:
        return await self._claims.write_nonces(op, array, members, force, adopt)

    async def drop_nonces(self, op: int) -> Refusal | None:
        return await self._claims.drop_nonces(op)

    async def paths_of(self, state: ArrayState) -> dict[DeviceId, str]:
        return await self._verifier.paths_of(state)

    async def prepare(self, claims: Sequence[DeviceClaim], *, named: bool = False) -> FoundDevices:
        return await self._verifier.prepare(claims, named=named)

    async def size_problem(self, array: ArrayId, size_sectors: int) -> Refusal | None:
        return await self._verifier.size_problem(array, size_sectors)

    async def write_superblocks(
        self, entry: Entry, on_members: CommitVersion = ZERO_VERSION, *, late_writes: bool = False
    ) -> WriteResults:
        return await self._writer.write_superblocks(entry, on_members, late_writes=late_writes)

    async def zero_slot(self, state: ArrayState, index: int) -> Refusal | None:
        return await self._writer.zero_slot(state, index)

    async def is_slot_blank(self, state: ArrayState, index: int) -> bool:
        return await is_slot_blank(self._disks, state, index)

    async def clear_own_slot(self, state: ArrayState, index: int) -> Refusal | None:
        return await self._writer.clear_own_slot(state, index)

    async def probe(self, state: ArrayState, device: DeviceId) -> Refusal | None:
        return await self._writer.probe(state, device)

    async def erase(
        self, array: ArrayId, device: DeviceId, path: str, force: bool
    ) -> Refusal | None:
        return await self._eraser.erase(array, device, path, force)
