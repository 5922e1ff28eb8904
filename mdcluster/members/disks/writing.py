"""Writes to the metadata of members: commits, bitmap slots and probes."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

from mdcluster.core.model.array import ArrayState, Member
from mdcluster.core.model.cluster import (
    ArrayEntry,
)
from mdcluster.core.model.ids import (
    ZERO_VERSION,
    CommitVersion,
    DeviceId,
)
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.rules.copies import verdicts
from mdcluster.errors import MdclusterError
from mdcluster.members import area, errors
from mdcluster.members.disks.access import DiskAccess
from mdcluster.members.disks.claiming import Claims
from mdcluster.members.disks.membership import CloneError, Membership
from mdcluster.members.foreign_writes import ExpectedMetadata, expected_metadata
from mdcluster.members.slots import zero_slot
from mdcluster.members.superblocks import require_uuid
from mdcluster.metadata.errors import WriteRejectedError
from mdcluster.scheduling.workers import IoTimeoutError
from mdcluster.write_gate import WriteGateClosedError

_Locate = Callable[[Member], Awaitable[str]]
WriteResults = tuple[tuple[DeviceId, ...], verdicts.FailedWrites]


class MemberWriter:
    """Writes to all members of an array in parallel, and gives a result for each."""

    def __init__(self, disks: DiskAccess, claims: Claims, membership: Membership) -> None:
        self._disks = disks
        self._membership = membership
        self._claims = claims

    async def write_superblocks(
        self, entry: ArrayEntry, on_members: CommitVersion, *, late_writes: bool
    ) -> WriteResults:
        """Write the commit to all non-faulty members. Return (written, failed with verdicts).

        An in-sync member whose last commit is older than `on_members` fails.
        `WriteSuperblocks` describes `late_writes`.

        If the write gate is closed, both results are empty, so that no member is blamed. Raise
        MembersError for a problem that prevents this node from writing to any member.
        """
        state = entry.state
        write = area.CommitWrite(
            entry, state, self._disks.cluster(), self._disks.me, self._disks.now_s(), on_members
        )
        area.check_commit_write(write)
        calls = (self._write_one(member, write, late_writes) for member in state.writable)
        answers = await asyncio.gather(*calls, return_exceptions=True)
        pairs = []
        for member, answer in zip(state.writable, answers, strict=True):
            if isinstance(answer, WriteGateClosedError):
                return (), ()
            if isinstance(answer, BaseException):
                raise answer
            pairs.append((member, answer))
        written = tuple(member.device for member, why in pairs if why is None)
        return written, tuple((member.device, why) for member, why in pairs if why is not None)

    async def _write_one(
        self, member: Member, commit_write: area.CommitWrite, late_writes: bool
    ) -> verdicts.WriteVerdict | None:
        """Write the commit, or return a verdict on the member. Raise if it is not to blame."""
        device = member.device
        cache = self._disks.area_caches.pop(device, None)
        opened = self._disks.in_use_by(commit_write.state.uuid).get(device)
        if cache is not None and opened != cache.identity:
            cache = None  # md does not have this disk open, so the path may lead to another disk.
        check, locked = (
            self._disks.gate.check,
            self._claims.claim_of(commit_write.state.uuid, device) is not None,
        )
        try:
            path = await self._membership.locate(commit_write.state, member)
            if late_writes and not (cache or locked) and await self._is_being_claimed(path, device):
                return verdicts.StillClaimed(f"{path} was claimed by a former writer")
            if commit_write.state.released:
                call = partial(area.release_member, path, member, commit_write, check)
                await self._disks.run_metadata_write(
                    commit_write.state.uuid, path, partial(self._disks.write_if_owned, path, call)
                )
            else:
                expected = expected_metadata(
                    commit_write.state, member, commit_write.version_on_members, opened
                )
                write = partial(
                    area.write_member, path, member, commit_write, cache, check, locked=locked
                )
                checked = partial(self._disks.write_if_intact, path, expected, write)
                self._disks.area_caches[device] = await self._disks.run_metadata_write(
                    commit_write.state.uuid, path, checked
                )
        except WriteGateClosedError, errors.NewerCommitError:
            raise
        except errors.AdoptedByOtherClusterError as error:
            return verdicts.OwnedElsewhere(str(error))
        except IoTimeoutError as error:
            return verdicts.Unreachable(str(error))
        except errors.OverwrittenError as error:
            if opened is None:
                self._disks.registry.forget(
                    device
                )  # Another disk may have taken the member's path.
            return verdicts.Overwritten(str(error))
        except MdclusterError as error:
            self._disks.registry.forget(
                device
            )  # Search for the device next time, in case it has moved.
            if isinstance(error, CloneError):
                return verdicts.OnlyClone(str(error))
            answered = isinstance(
                error, errors.WrongDeviceError | errors.OldCopyError | WriteRejectedError
            )
            return verdicts.Unusable(str(error)) if answered else verdicts.Unreachable(str(error))
        finally:
            # Release our O_EXCL lock, which would keep this host's md from opening the disk.
            self._claims.unlock(commit_write.state.uuid, device)
        self._claims.forget_claim(commit_write.state.uuid, device)
        return None

    async def _is_being_claimed(self, path: str, device: DeviceId) -> bool:
        """Whether the disk has a nonce but no commit yet, so that writing one may wipe its data."""
        seen = await self._disks.registry.scan_device(path, probe=False)
        return seen.nonce is not None and not (seen.device == device and seen.member_ids)

    async def zero_slot(self, state: ArrayState, index: int) -> Refusal | None:
        """Zero a dead incarnation's bitmap slot on all non-faulty members."""
        locate = partial(self._membership.locate, state)
        return await self._zero_slot_on_all(state, index, self._disks.gate.check, locate)

    async def clear_own_slot(self, state: ArrayState, index: int) -> Refusal | None:
        """Zero our new bitmap slot before the array is assembled. Return the errors, or None.

        Only this node writes the slot, so no write gate applies. Never call this once the
        incarnation has run the array, because a resync after its crash depends on the bits.
        """
        find = self._disks.registry.find  # These disks have been checked, and md will open them.
        return await self._zero_slot_on_all(
            state, index, area.skip_write_gate, lambda m: find(m.device)
        )

    async def _zero_slot_on_all(
        self, state: ArrayState, index: int, check: Callable[[], None], locate: _Locate
    ) -> Refusal | None:
        answers = await asyncio.gather(
            *(self._zero_slot_on_member(state, m, index, check, locate) for m in state.writable)
        )
        return errors.joined(answers)

    async def _zero_slot_on_member(
        self,
        state: ArrayState,
        member: Member,
        index: int,
        check: Callable[[], None],
        locate: _Locate,
    ) -> Refusal | None:
        try:
            path = await locate(member)
        except MdclusterError as error:
            return error.refusal
        call = partial(zero_slot, path, state, member, index, check)
        checked = partial(self._disks.write_if_owned, path, call)
        return await self._disks.try_metadata_write(state.uuid, path, checked)

    async def probe(self, state: ArrayState, device: DeviceId) -> Refusal | None:
        """Test that this node can write and read the member. Return the error, or None."""
        try:
            if member := state.member(device):
                path = await self._membership.locate_for_probe(state, member)
            else:
                path = await self._disks.registry.find(device)
            ids = (
                require_uuid(state.uuid, "array"),
                require_uuid(device, "device"),
                require_uuid(self._disks.me, "node"),
            )
            expected = ExpectedMetadata(state.uuid, device, ZERO_VERSION, None)
            call = partial(
                self._disks.write_if_intact, path, expected, partial(area.probe_member, path, *ids)
            )
            return await self._disks.workers.run(path, self._disks.timing.probe_deadline_ms, call)
        except MdclusterError as error:
            return error.refusal
