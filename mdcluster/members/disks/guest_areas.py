"""The guest areas of an array's members, read and written as one.

* A finished write is on every attached member, so any member in sync can answer a read.
* A recovering member is never asked for the directory. Before its recovery can end, `mirror`
  replaces its directory, whatever generation that has. If no member in sync can be read, the member
  is marked as lost, so that it passes neither for an old pool nor for an empty one. But it keeps
  its old guests, and the recovery waits, while the source of its data is out of reach too.
* The members are written one after the other. So a power cut, or the late write of a deposed
  writer, can damage only one of them. The next verification repairs that from the others.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final, NamedTuple

from mdcluster.core.model.array import ArrayState, Member, MemberState, SyncKind
from mdcluster.core.model.cures import mdcadm
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.rules.copies.records import DiskFinding
from mdcluster.errors import MdclusterError
from mdcluster.members import guest_area
from mdcluster.members.disks.access import DiskAccess
from mdcluster.members.disks.membership import Membership
from mdcluster.members.errors import MembersError
from mdcluster.members.foreign_writes import expected_metadata, judge_metadata
from mdcluster.members.guest_area import DirectoryCopies, lost_directory, region_of
from mdcluster.members.superblocks import require_uuid
from mdcluster.metadata.device import DeviceWriter
from mdcluster.metadata.errors import DeviceError, MetadataError
from mdcluster.metadata.guest_area import (
    BlobPlacement,
    Directory,
    Owner,
    digest_of,
    extents_of,
    newest_of,
    plan_changes,
)
from mdcluster.metadata.superblock import BLOCK
from mdcluster.scheduling.tasks import start_job

log = logging.getLogger(__name__)

SLOW_MEMBER_WAIT_S: Final = 0.5
"""How long a reader that has an answer still waits for the other members."""
MIRROR_TRIES_MAX: Final = 8
"""How often a recovery tries a source that fails, since reading a bad sector can take seconds."""

_ZEROED_BLOCKS_MAX: Final = 1024


class GuestAreaError(MdclusterError):
    """The guests cannot be read from an array's members, or stored there."""


class AreaLostError(GuestAreaError):
    """All members in sync answer, but none knows the guests. The next change begins a new list."""


class NoRoomError(GuestAreaError):
    """The blobs of `guests` do not fit, and are marked as outdated. Other changes are stored."""

    def __init__(self, message: str, guests: Iterable[str]) -> None:
        super().__init__(message)
        self.guests = tuple(guests)


class GuestIndex(NamedTuple):
    digests: Mapping[str, str]  # by the guest's UUID; '' if its newest blob is not stored
    is_mirrored: bool  # every attached member that was readable has this same directory
    room_bytes: int
    is_blank: bool = False  # The area was never written, not even for a pool without guests.


def lost_area_error(name: str) -> AreaLostError:
    return AreaLostError(
        f"{name} has no list of guests; run {mdcadm('--failover-remove', name)}, and repeat "
        "--failover on the node that last ran them"
    )


def attached_members(state: ArrayState) -> tuple[Member, ...]:
    recovering = (one for one in state.members if one.state is MemberState.RECOVERING)
    return () if state.released else (*state.in_sync, *recovering)


class GuestAreas:
    def __init__(self, disks: DiskAccess, membership: Membership) -> None:
        self._disks = disks
        self._membership = membership
        self.locks: defaultdict[ArrayId, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._generation = 0  # the highest one that this daemon has tried to write
        self._verified_terms: dict[ArrayId, int] = {}
        self._mirror_tries: dict[ArrayId, tuple[tuple[int, int], int]] = {}

    # --- on any node ---------------------------------------------------------------------------

    async def index(self, array: ArrayId) -> GuestIndex:
        survey = self._survey(array, self._disks.gate.check)
        await survey.poll_directories()
        if not survey.known_directories():
            await self._disks.registry.refresh()  # A scan is costly, so it is the last resort.
            await survey.poll_directories()
        newest = survey.newest()
        return GuestIndex(
            {guest: one.digest for guest, one in newest.guests.items()},
            survey.is_mirrored(newest),
            survey.region.block_count * BLOCK,
            is_blank=not newest.generation,
        )

    async def read(self, array: ArrayId, guest: str, digest: str) -> bytes:
        survey = self._survey(array, self._disks.gate.check)
        if (blob := await survey.first_intact(guest, digest)) is None:
            await self._disks.registry.refresh()
            blob = await survey.first_intact(guest, digest)
        if blob is None:
            raise GuestAreaError(
                f"no member of {survey.state.name} has an intact copy of guest {guest}; check the "
                "members with mdcadm --detail, or define the guest again on the failover's owner"
            )
        return blob

    # --- on the writer -------------------------------------------------------------------------

    async def write(
        self, array: ArrayId, changes: Mapping[str, bytes | None], check: Callable[[], object]
    ) -> tuple[set[DeviceId], tuple[str, ...]]:
        """Store the changes, and return the members that have them and the guests without room.

        The caller holds the array's lock. `check` runs before each write, besides the write gate's.
        """
        survey, term = self._survey(array, check), self._disks.gate.term
        await survey.read_for_writing(self._membership)
        try:
            base = survey.newest()
        except AreaLostError:
            if not changes:
                raise
            base = replace(lost_directory(survey.region), is_lost=False)
        survey.give_up_unreadable(survey.members)
        seen = (copies.newest.generation for copies in survey.copies.values())
        generation = max(max(self._generation, *seen) + 1, term << 32)
        plan = plan_changes(base, changes, survey.region.block_count, generation)
        if not survey.region.block_count:
            return {one.device for one in survey.members}, plan.without_room
        self._generation = generation + len(plan.steps)
        survey.blobs = {digest_of(blob): blob for blob in changes.values() if blob is not None}
        # Even a pool without guests gets a directory, which tells it from a blank area.
        steps = plan.steps or (replace(base, generation=base.generation or generation),)
        verifies_all = not changes or self._verified_terms.get(array) != term
        for member in survey.readable_members():
            try:
                await survey.verify(member, base.guests if verifies_all else changes)
                for step in steps:
                    await survey.store(member, step)
                if verifies_all:
                    await survey.sweep(member)
            except MdclusterError as error:
                survey.errors[member.device] = error
        survey.raise_first_error(survey.members)
        if not changes and not survey.is_mirrored(survey.newest()):
            raise GuestAreaError(
                f"some guests cannot be copied between the members of {survey.state.name}; look "
                "for read errors in the kernel log"
            )
        self._verified_terms[array] = term
        return {one.device for one in survey.members}, plan.without_room

    def needs_mirror(self, array: ArrayId) -> bool:
        """Return whether the array's recovery must call `mirror` before it goes on."""
        entry = self._disks.entries().get(array)
        if entry is None or not isinstance(state := entry.state, ArrayState):
            return False
        if state.sync is None or state.sync.kind is not SyncKind.RECOVER:
            return False
        return self._tries(state)[1] < MIRROR_TRIES_MAX

    def _tries(self, state: ArrayState) -> tuple[tuple[int, int], int]:
        recovery = self._disks.gate.term, state.last_sync_serial
        known = self._mirror_tries.get(state.uuid)
        return known if known and known[0] == recovery else (recovery, 0)

    async def mirror(self, array: ArrayId) -> None:
        """Make the recovering members equal to those in sync, as far as those can be read.

        Raise if a recovering member keeps a directory with which it must not become in sync."""
        async with self.locks[array]:
            if not self.needs_mirror(array):
                return
            survey = self._survey(array, self._disks.gate.check)
            recovery, tries = self._tries(survey.state)
            await survey.read_for_writing(self._membership)
            targets = [one for one in survey.members if one.state is MemberState.RECOVERING]
            try:
                source = survey.newest()
            except GuestAreaError as error:
                if survey.is_source_out_of_reach() and any(map(survey.has_guests, targets)):
                    raise
                log.warning("%s", error)
                source = lost_directory(survey.region)
            survey.give_up_unreadable(targets)
            done = [await survey.replace_area(member, source) for member in targets]
            is_complete = all(done) and not source.is_lost
            self._mirror_tries[array] = recovery, MIRROR_TRIES_MAX if is_complete else tries + 1

    def _survey(self, array: ArrayId, check: Callable[[], object]) -> _Survey:
        try:
            return _Survey(self._disks, self._disks.state(array), check)
        except MembersError as error:
            raise GuestAreaError(str(error)) from None


@dataclass
class _Survey:
    """What one operation has found on the attached members, and its access to them."""

    disks: DiskAccess
    state: ArrayState
    check: Callable[[], object]
    paths: dict[DeviceId, str] = field(default_factory=dict)
    copies: dict[DeviceId, DirectoryCopies] = field(default_factory=dict)
    errors: dict[DeviceId, MdclusterError] = field(default_factory=dict)
    blobs: dict[str, bytes] = field(default_factory=dict)  # the new ones, by their digests
    # The blobs that failed a verification. They are damaged, or else could not be read.
    damaged: set[tuple[DeviceId, BlobPlacement]] = field(default_factory=set)
    doubtful: set[tuple[DeviceId, BlobPlacement]] = field(default_factory=set)

    def __post_init__(self) -> None:
        self.members = attached_members(self.state)
        self.region = region_of(self.state)
        cluster = require_uuid(self.disks.cluster().uuid, "cluster")
        self.owner = Owner(cluster, require_uuid(self.state.uuid, "array"))
        self._term = self.disks.gate.term

    # --- access to one member ------------------------------------------------------------------

    def _if_member[T](self, member: Member, call: Callable[[str], T]) -> Callable[[], T]:
        """Another disk at the member's path would pass for a member without guests."""
        disks, array, path = self.disks, self.state.uuid, self.paths[member.device]
        opened = disks.in_use_by(array).get(member.device)
        expected = expected_metadata(self.state, member, disks.version_on_members(array), opened)

        def checked() -> T:
            disks.ownership.check(path)
            if judge_metadata(path, expected) is not DiskFinding.INTACT:
                raise MembersError(f"{path} cannot be read, or is not the current member")
            return call(path)

        return checked

    async def _read[T](self, member: Member, call: Callable[[str], T]) -> T:
        """Reads have their own queue, so that they never hold up a commit."""
        key, deadline_ms = (
            f"{self.paths[member.device]} (guests)",
            self.disks.timing.probe_deadline_ms,
        )
        return await self.disks.workers.run(key, deadline_ms, self._if_member(member, call))

    async def _write(self, member: Member, call: Callable[[DeviceWriter], None]) -> None:
        """Each call writes little, so that a commit can pass between two of them."""

        def check() -> None:
            self.check()
            attached = attached_members(self.disks.state(self.state.uuid))
            is_attached = any(one.device == member.device for one in attached)
            if not is_attached or self.disks.gate.term != self._term:
                raise MembersError(f"{self.state.name} or its writer has changed; try again")
            self.disks.gate.check()

        def write(path: str) -> None:
            with DeviceWriter(path, check, bypass_udev=True) as gated:
                call(gated)

        path = self.paths[member.device]
        await self.disks.run_metadata_write(self.state.uuid, path, self._if_member(member, write))

    # --- reading -------------------------------------------------------------------------------

    def _copies_at(self, path: str) -> DirectoryCopies:
        return guest_area.read_copies(path, self.region, self.owner)

    async def _read_at_known_path[T](self, member: Member, call: Callable[[str], T]) -> T:
        if (path := self.disks.registry.path_of(member.device)) is None:
            raise MembersError(f"device {member.device} was not found on this node")
        self.paths[member.device] = path
        return await self._read(member, call)

    async def poll_directories(self) -> None:
        """Read the directories. Once one with guests is known, wait only briefly for the others."""

        async def ask(member: Member) -> None:
            try:
                self.copies[member.device] = await self._read_at_known_path(member, self._copies_at)
                self.errors.pop(member.device, None)
            except MdclusterError as error:
                self.errors[member.device] = error

        jobs = {start_job("guest area", ask(member)) for member in self.members}
        try:
            while jobs and not any(one.generation for one in self.known_directories()):
                jobs = (await asyncio.wait(jobs, return_when=asyncio.FIRST_COMPLETED))[1]
            if jobs:
                await asyncio.wait(jobs, timeout=SLOW_MEMBER_WAIT_S)
        finally:
            for job in jobs:
                job.cancel()

    async def first_intact(self, guest: str, digest: str) -> bytes | None:
        def read_at(path: str) -> bytes | None:
            found = self._copies_at(path).newest.guests.get(guest)
            is_listed = found is not None and found.digest == digest
            return guest_area.read_blob(path, self.region, found) if found and is_listed else None

        async def ask(member: Member) -> bytes | None:
            with suppress(MdclusterError):
                return await self._read_at_known_path(member, read_at)
            return None

        jobs = [start_job("guest area", ask(member)) for member in self.state.in_sync]
        try:
            for answer in asyncio.as_completed(jobs):
                if (blob := await answer) is not None:
                    return blob
        finally:
            for job in jobs:
                job.cancel()
        return None

    async def read_for_writing(self, membership: Membership) -> None:
        """Read the directories behind this node's earlier writes, even those that timed out."""

        async def ask(member: Member) -> None:
            try:
                path = self.paths[member.device] = await membership.locate(self.state, member)
                self.copies[member.device] = await self.disks.workers.run(
                    path,
                    self.disks.timing.write_deadline_ms,
                    self._if_member(member, self._copies_at),
                )
            except MdclusterError as error:
                self.errors[member.device] = error

        await asyncio.gather(*map(ask, self.members))

    def give_up_unreadable(self, members: Iterable[Member]) -> None:
        """Have directories with bad sectors rewritten, which may also cure the sectors."""
        for member in members:
            if isinstance(self.errors.get(member.device), DeviceError):
                del self.errors[member.device]
                self.copies[member.device] = DirectoryCopies(lost_directory(self.region), None)

    def is_source_out_of_reach(self) -> bool:
        """Return whether a member in sync has failed to answer, other than by a bad directory."""
        errors = (self.errors.get(member.device) for member in self.state.in_sync)
        return any(one and not isinstance(one, MetadataError) for one in errors)

    def has_guests(self, member: Member) -> bool:
        return member.device in self.copies and bool(self.copies[member.device].newest.guests)

    def readable_members(self) -> list[Member]:
        return [one for one in self.members if one.device in self.copies]

    def is_mirrored(self, directory: Directory) -> bool:
        return all(copies.equal(directory) for copies in self.copies.values())

    def known_directories(self) -> list[Directory]:
        answers = (self.copies.get(member.device) for member in self.state.in_sync)
        return [one.newest for one in answers if one and not one.newest.is_lost]

    def newest(self) -> Directory:
        if known := self.known_directories():
            return newest_of(known)
        self.raise_first_error(self.state.in_sync)
        if not self.members:
            raise GuestAreaError(f"{self.state.name} has been released")
        raise lost_area_error(self.state.name)

    def raise_first_error(self, members: Iterable[Member]) -> None:
        for member in members:
            if error := self.errors.get(member.device):
                raise GuestAreaError(f"cannot reach the guests on {self.state.name}: {error}")

    async def _read_blob(self, member: Member, placement: BlobPlacement) -> bytes | None:
        read = partial(guest_area.read_blob, region=self.region, placement=placement)
        return await self._read(member, read)

    async def verify(self, member: Member, guests: Iterable[str]) -> None:
        listed = self.copies[member.device].newest.guests
        for placement in (listed[x] for x in guests if x in listed and listed[x].digest):
            try:
                if await self._read_blob(member, placement) is None:
                    self.damaged.add((member.device, placement))
            except DeviceError:
                self.doubtful.add((member.device, placement))

    async def _find_blob(self, digest: str) -> bytes | None:
        if digest in self.blobs:
            return self.blobs[digest]
        for member in self.readable_members():
            listed = self.copies[member.device].newest.guests.values()
            for placement in (one for one in listed if one.digest == digest):
                with suppress(MdclusterError):
                    if (blob := await self._read_blob(member, placement)) is not None:
                        return blob
        return None

    # --- writing -------------------------------------------------------------------------------

    async def store(self, member: Member, target: Directory) -> None:
        """Bring the member to `target`. A blob that no member can supply is outdated there."""
        device, copies = member.device, self.copies[member.device]
        before = copies.newest
        missing = {
            guest: one
            for guest, one in target.guests.items()
            if one.digest and (before.guests.get(guest) != one or (device, one) in self.damaged)
        }
        doubtful = {guest: x for guest, x in target.guests.items() if (device, x) in self.doubtful}
        if copies.equal(target) and not (missing or doubtful):
            return
        # A blob may go only to reserved blocks in which neither copy of the directory has another.
        needed = {block for one in missing.values() for block in one.blocks}
        interim = replace(
            before.outdating(guest for guest, x in before.guests.items() if x.blocks & needed),
            reserved_blocks=max(before.reserved_blocks, target.reserved_blocks),
        )
        if not any(copies) or (missing and not copies.equal(interim)):
            await self._write_directory(member, interim)
        for guest, placement in (doubtful | missing).items():
            if (blob := await self._find_blob(placement.digest)) is not None:
                write = partial(
                    guest_area.write_blob, region=self.region, placement=placement, blob=blob
                )
                await self._write(member, write)
                self.damaged.discard((device, placement))
                self.doubtful.discard((device, placement))
            elif guest in missing:
                log.warning("array %s: no member can supply guest %s", self.state.name, guest)
                target = target.outdating([guest])
        await self._write_directory(member, target)
        # A returning disk's blobs may lie beyond the blocks that its new directory reserves.
        beyond = range(target.reserved_blocks, before.reserved_blocks)
        await self._zero(member, {*before.blocks, *beyond} - target.blocks)

    async def sweep(self, member: Member) -> None:
        """Zero the blobs that a crash or a damaged directory has left behind. They hold keys."""
        directory = self.copies[member.device].newest
        await self._zero(member, {*range(directory.reserved_blocks)} - directory.blocks)

    async def _zero(self, member: Member, blocks: set[int]) -> None:
        ordered = sorted(blocks)
        for at in range(0, len(ordered), _ZEROED_BLOCKS_MAX):
            extents = extents_of(ordered[at : at + _ZEROED_BLOCKS_MAX])
            zero = partial(guest_area.zero_blocks, region=self.region, extents=extents)
            await self._write(member, zero)

    async def _write_directory(self, member: Member, directory: Directory) -> None:
        before = self.copies[member.device]
        await self._write(
            member,
            lambda gated: guest_area.write_directory(
                gated, self.region, self.owner, directory, before
            ),
        )
        self.copies[member.device] = DirectoryCopies(directory, directory)

    async def replace_area(self, member: Member, source: Directory) -> bool:
        """Give a recovering member the area of `source`. Return whether it has all of it."""
        if not self.region.block_count:
            return True
        self.raise_first_error([member])
        try:
            await self.verify(member, source.guests)
            await self.store(member, source)
            if not source.is_lost:
                await self.sweep(member)
        except MdclusterError as error:
            log.warning("array %s: cannot copy the guests: %s", self.state.name, error)
            await self._write_directory(member, lost_directory(self.region))
        return self.copies[member.device].equal(source)
