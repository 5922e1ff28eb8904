"""The reads that precede md's use of a disk. `core/rules/copies/` judges their results."""

import asyncio
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from mdcluster.core.model.array import ArrayState, Member, MemberState
from mdcluster.core.model.foreign_writes import ForeignWrite, ForeignWriteKind
from mdcluster.core.model.ids import ZERO_VERSION, ArrayId, CommitVersion, DeviceId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.copies import survivors, views
from mdcluster.core.rules.copies.records import Copies, DiskFinding, Evidence
from mdcluster.md.driver import Driver
from mdcluster.members.discovery.device_scan import scan_device
from mdcluster.members.disks.member_disks import MemberDisks
from mdcluster.members.foreign_writes import ExpectedMetadata, judge_metadata
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.superblock import BLOCK, ROLE_MAX, SECTOR
from mdcluster.runtime.effects.array_records import EXPECTED_ERRORS

SAMPLES = 8
"""A source counts as unreadable only if this many blocks fail, since it may have bad sectors."""


@dataclass(frozen=True, slots=True)
class CopyChecks:
    driver: Driver
    disks: MemberDisks

    async def find_old_copy(
        self, state: ArrayState, commit: CommitVersion, on_members: CommitVersion
    ) -> ForeignWrite | None:
        """Look at each member that md has yet to open. A read that hangs raises an error."""
        paths = await self.disks.verifier.paths_of(state, finds_open=False)
        opened = self.driver.in_use_by(state.uuid)

        async def check(member: Member, path: str) -> ForeignWrite | None:
            least = views.version_to_find(state, member, commit, on_members)
            expected = ExpectedMetadata(state.uuid, member.device, least, None)
            read = partial(judge_metadata, path, expected)
            found = await self.disks.workers.run(path, self.disks.registry.deadline_ms, read)
            if not isinstance(found, ForeignWrite) or found.kind is not ForeignWriteKind.OLD_COPY:
                return None
            cause = f"{path} is an old copy, without the writer's commit (events {least.events})"
            return ForeignWrite(found.kind, f"{cause}; {views.REMAP_ADVICE}")

        new = (m for m in state.writable if m.device in paths and m.device not in opened)
        results = await asyncio.gather(*(check(m, paths[m.device]) for m in new))
        return next(filter(None, results), None)

    async def first_start_refusal(self, state: ArrayState) -> Refusal | None:
        """Return an error if no commit has reached all members yet, and one has lost its nonce."""
        is_new = self.disks.access.version_on_members(state.uuid) == ZERO_VERSION
        if not is_new or state.uuid in self.driver.arrays():
            return None
        unclaimed = await self._find_unclaimed(state, state.writable)
        paths = {device: path for device, (path, _) in unclaimed.items()}
        return Refusal(Code.FAILED, views.unclaimed_refusal(state, paths)) if paths else None

    async def find_unclaimed_targets(self, state: ArrayState) -> dict[DeviceId, ForeignWrite]:
        """Return the new recovery targets whose disks have since been put to another use."""
        targets = [one for one in state.members if one.state is MemberState.RECOVERING]
        unclaimed = await self._find_unclaimed(state, targets)
        return {device: write for device, (_, write) in unclaimed.items()}

    async def _find_unclaimed(
        self, state: ArrayState, members: Iterable[Member]
    ) -> dict[DeviceId, tuple[str, ForeignWrite]]:
        """Look at those of the members that md has yet to open. Return the path and the finding
        for each that has neither the array's superblock nor a nonce."""
        opened = self.driver.in_use_by(state.uuid)
        new = [one for one in members if one.device not in opened]
        if not new:
            return {}
        paths = await self.disks.verifier.paths_of(state, finds_open=False)
        found = [(one, paths[one.device]) for one in new if one.device in paths]
        run, deadline_ms = self.disks.workers.run, self.disks.registry.deadline_ms
        writes = await asyncio.gather(
            *(run(path, deadline_ms, partial(_find_other_use, path, state, m)) for m, path in found)
        )
        pairs = zip(found, writes, strict=True)
        return {one.device: (path, write) for (one, path), write in pairs if write}

    async def target_refusal(self, array: ArrayId, paths: Mapping[DeviceId, str]) -> Refusal | None:
        """Read the sources, if one of the disks to be overwritten has older data of the array.

        While other nodes run the array, they do this instead, because one of them will copy."""
        state = next((one for one in self.disks.access.arrays() if one.uuid == array), None)
        if state is None or (state.running and array not in self.driver.arrays()):
            return None
        for device, path in paths.items():
            if await self._has_older_data(state, device, path):
                seen = await asyncio.gather(*(self._look_at(state, m) for m in state.in_sync))
                pairs = zip(state.in_sync, seen, strict=True)
                copies = Copies(state, {m.device: Evidence(found, 0) for m, found in pairs})
                return survivors.target_refusal(copies, path or device, since_ms=0)
        return None

    async def restart_advice(self, array: ArrayId) -> Refusal | None:
        """Return the driver's refusal if the last copy is not lost, but back as a new device."""
        await self.disks.registry.scan()
        if self.disks.registry.reappeared_members.isdisjoint(self.driver.in_use_by(array)):
            return None
        return await self.driver.why_not_change(array, reshape=False)

    async def _has_older_data(self, state: ArrayState, device: DeviceId, path: str) -> bool:
        if copy := Copies(state).get(device):
            return copy.member not in state.writable
        registry = self.disks.registry
        seen = await registry.scan_device(registry.path_of(device) or path, probe=False)
        had_role = seen.superblock is not None and seen.superblock.role <= ROLE_MAX
        return had_role and seen.array == state.uuid

    async def _look_at(self, state: ArrayState, member: Member) -> DiskFinding:
        registry, device = self.disks.registry, member.device
        with suppress(*EXPECTED_ERRORS):
            await registry.find(device)
        # A scan misses a member whose superblock is unreadable, but md can still copy from it.
        if path := registry.path_of(device) or registry.former_paths.get(device):
            expected = self.disks.expected_metadata(state.uuid).get(device)
            read = partial(_read_source, path, state, member, expected)
            with suppress(*EXPECTED_ERRORS):
                return await self.disks.workers.run(
                    f"{path} (data)", self.disks.registry.deadline_ms, read
                )
        return DiskFinding.UNREACHABLE


def _find_other_use(path: str, state: ArrayState, member: Member) -> ForeignWrite | None:
    found = judge_metadata(path, ExpectedMetadata(state.uuid, member.device, ZERO_VERSION, None))
    if found is not None:
        return found if isinstance(found, ForeignWrite) else None
    seen = scan_device(path, probe=False)
    if seen.is_claimed and seen.nonce and str(seen.nonce.device) != member.device:
        return ForeignWrite(ForeignWriteKind.WIPED, f"{path} was claimed by another command")
    return None


def _read_source(
    path: str, state: ArrayState, member: Member, expected: ExpectedMetadata | None
) -> DiskFinding:
    if expected and isinstance(
        judge_metadata(path, expected._replace(identity=None)), ForeignWrite
    ):
        return DiskFinding.OVERWRITTEN
    stride_bytes = state.size_sectors * SECTOR // SAMPLES // BLOCK * BLOCK
    with DeviceReader(path) as reader:
        for number in range(SAMPLES):
            with suppress(*EXPECTED_ERRORS):
                reader.read(member.data_offset_sectors * SECTOR + number * stride_bytes, BLOCK)
                return DiskFinding.INTACT
    return DiskFinding.UNREACHABLE
