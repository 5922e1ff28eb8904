"""The state that all jobs on the member disks share, and their guarded writes."""

import asyncio
import os
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import ClusterState, Entry, array_states
from mdcluster.core.model.foreign_writes import ForeignWrite
from mdcluster.core.model.ids import (
    CLUSTER_KEY,
    ZERO_VERSION,
    ArrayId,
    CommitVersion,
    DeviceId,
    NodeId,
)
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.rules.copies.erasing import Target, permit_overwrite
from mdcluster.core.rules.copies.fitting import block_size_refusal
from mdcluster.core.rules.copies.permits import Permit
from mdcluster.core.rules.old_copies import min_current_version
from mdcluster.core.timing import Timing
from mdcluster.errors import MdclusterError
from mdcluster.host import disk_io
from mdcluster.host.blockdev import DiskIdentity
from mdcluster.host.files import open_fd
from mdcluster.md.io import member as member_io
from mdcluster.members import area, errors
from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.members.discovery.disks import stable_name
from mdcluster.members.discovery.registry import DeviceRegistry
from mdcluster.members.foreign_writes import (
    ExpectedMetadata,
    judge_metadata,
    read_superblock_and_headers,
)
from mdcluster.members.forks import ForkDetector
from mdcluster.members.ownership import OwnerCheck, other_cluster
from mdcluster.members.records import read_last_commit
from mdcluster.members.superblocks import require_uuid
from mdcluster.metadata.errors import MetadataError
from mdcluster.scheduling.workers import IoTimeoutError, Workers
from mdcluster.write_gate import WriteGate


@dataclass(kw_only=True)
class DiskAccess:
    """One daemon's view of its disks and arrays. `MemberDisks` describes the fields."""

    me: NodeId
    gate: WriteGate
    timing: Timing
    workers: Workers
    registry: DeviceRegistry
    forks: ForkDetector
    ownership: OwnerCheck
    entries: Callable[[], Mapping[str, Entry]]
    in_use_by: Callable[[ArrayId], Mapping[DeviceId, DiskIdentity]]
    member_on: Callable[[DiskIdentity], DeviceId | None]
    version_on_members: Callable[[ArrayId], CommitVersion]
    is_only_daemon: Callable[[], bool]
    now_s: Callable[[], int]
    md_raises_block_size: bool = False  # of a running array
    area_caches: dict[DeviceId, area.AreaCache] = field(default_factory=dict)
    writes_in_flight: dict[object, ArrayId] = field(default_factory=dict)  # in worker threads

    def arrays(self) -> tuple[ArrayState, ...]:
        return array_states(self.entries().values())

    def state(self, array: ArrayId) -> ArrayState:
        entry = self.entries().get(array)
        if entry is not None and isinstance(entry.state, ArrayState):
            return entry.state
        raise errors.MembersError(f"array {array} is not known on this node")

    def cluster(self) -> ClusterState:
        entry = self.entries().get(CLUSTER_KEY)
        if entry is not None and isinstance(entry.state, ClusterState):
            return entry.state
        raise errors.MembersError("the cluster has not been bootstrapped yet; start all voters")

    def cluster_uuid(self) -> str | None:
        try:
            return str(require_uuid(self.cluster().uuid, "cluster"))
        except errors.MembersError:
            return None

    def annotate_scan(self, seen: DeviceScan) -> DeviceScan:
        ours = self.cluster_uuid()
        witness = self.cluster().witness if seen.witness_id and ours else None
        if witness is not None and witness.id == seen.witness_id:
            return replace(
                seen,
                problem=f"{seen.path} is the quorum disk of this cluster; to reuse it, first "
                "change [quorum] on all nodes and run mdcadm --reload",
            )
        owner = other_cluster(seen, ours)
        return replace(seen, other_cluster=owner) if owner else seen

    async def look(self, paths: Iterable[str]) -> dict[str, DeviceScan]:
        """Scan these devices now. Errors are reported in each result's `problem`."""
        names = tuple(dict.fromkeys(paths))
        scans = await self.registry.scan_devices(names)
        return {
            name: replace(seen, stable_path=stable_name(name))
            for name, seen in zip(names, scans, strict=True)
        }

    async def with_history(self, looks: Mapping[str, DeviceScan]) -> dict[str, DeviceScan]:
        """Add each disk's last commit, from its commit rings, to the scans. This reads megabytes.

        If a disk's cluster area has lost its header, another disk's header locates the rings.
        """
        shared = next((seen.header for seen in looks.values() if seen.header), None)

        async def add(seen: DeviceScan) -> DeviceScan:
            if (header := seen.header or shared) and not seen.problem:
                with suppress(IoTimeoutError):
                    read = partial(read_last_commit, seen.path, header)
                    found = await self.workers.run(seen.path, self.timing.prepare_deadline_ms, read)
                    seen = replace(seen, last_commit=found)
            return replace(seen, is_old_copy=self._is_outdated(seen))

        return dict(zip(looks, await asyncio.gather(*map(add, looks.values())), strict=True))

    def _is_outdated(self, seen: DeviceScan) -> bool:
        newest = max(
            seen.version or ZERO_VERSION,
            seen.last_commit.version if seen.last_commit else ZERO_VERSION,
        )
        return any(
            newest < min_current_version(state, member, self.version_on_members(state.uuid))
            for state in self.arrays()
            for member in state.in_sync
            if seen.member_ids == (state.uuid, member.device)
        )

    def attached_as(self, seen: DeviceScan) -> DeviceId | None:
        """Return the member as which md has attached the disk, whatever its metadata says now."""
        return None if seen.identity is None else self.member_on(seen.identity)

    def permit(
        self, seen: DeviceScan, device: DeviceId | None, becomes: DeviceId | None = None
    ) -> Permit | Refusal:
        """Ask to overwrite a disk whose metadata names `device`."""
        target = Target(
            seen.path, device, seen.twin, seen.device_id_in_nonce, self.attached_as(seen)
        )
        return permit_overwrite(target, self.arrays(), becomes)

    async def block_size_refusal(
        self, state: ArrayState, seen: DeviceScan, *, force: bool
    ) -> Refusal | None:
        """Compare the block sizes that the disk and the array have on this host."""
        disk_bytes = await self._block_bytes(seen)
        if disk_bytes <= state.block_bytes:
            return None
        # The recorded size lags behind a start, and old releases recorded none.
        paths = [path for m in state.writable if (path := self.registry.path_of(m.device))]
        members = await self.registry.scan_devices(paths, probe=False)
        array_bytes = max([state.block_bytes, *[await self._block_bytes(x) for x in members]])
        return block_size_refusal(
            state,
            seen.path,
            disk_bytes,
            array_bytes,
            force=force,
            md_raises=self.md_raises_block_size,
        )

    async def _block_bytes(self, seen: DeviceScan) -> int:
        if seen.identity is not None and seen.identity[0] != 0 and not seen.problem:
            with suppress(OSError, IoTimeoutError):
                probe = partial(_image_block_bytes, seen.path)
                found = await self.workers.run(seen.path, self.timing.probe_deadline_ms, probe)
                return max(found, seen.block_bytes)
        return seen.block_bytes

    async def refuse_if_adopted_elsewhere(self, paths: Iterable[str]) -> None:
        deadline_ms, check = self.timing.probe_deadline_ms, self.ownership.check
        calls = (self.workers.run(path, deadline_ms, partial(check, path)) for path in paths)
        for answer in await asyncio.gather(*calls, return_exceptions=True):
            if isinstance(answer, BaseException) and not isinstance(answer, IoTimeoutError):
                raise answer

    def write_if_owned[T](self, path: str, write: Callable[[], T]) -> T:
        """Call `write`, unless another cluster has adopted the member. This call blocks."""
        self.ownership.check(path)
        return write()

    def write_if_intact[T](
        self, path: str, expected: ExpectedMetadata, write: Callable[[], T]
    ) -> T:
        """Call `write` unless the member was adopted or overwritten. Writing would hide that."""
        metadata = None
        with suppress(MetadataError):  # Each check then tries for itself.
            metadata = read_superblock_and_headers(path)
        self.ownership.check(path, copies=metadata[1] if metadata else None)
        if isinstance(found := judge_metadata(path, expected, metadata), ForeignWrite):
            raise errors.OverwrittenError(found.text)
        return write()

    async def run_metadata_write[T](self, array: ArrayId, path: str, write: Callable[[], T]) -> T:
        """Run a metadata write in a thread. It counts as in flight even after it has timed out."""

        def counted() -> T:
            self.writes_in_flight[write] = array
            try:
                with disk_io.writing_for(array):
                    return write()
            finally:
                del self.writes_in_flight[write]

        return await self.workers.run(path, self.timing.write_deadline_ms, counted)

    async def try_metadata_write(
        self, array: ArrayId, path: str, call: Callable[[], None]
    ) -> Refusal | None:
        try:
            await self.run_metadata_write(array, path, call)
        except MdclusterError as error:
            return error.refusal
        return None


def _image_block_bytes(path: str) -> int:
    """Return the alignment that the embedded driver needs for an image file."""
    with open_fd(path, os.O_RDONLY | os.O_DIRECT) as fd:
        return member_io.probe_align(fd)
