"""Reserving disks with nonces, from the checks until a commit reaches them or is given up."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from mdcluster.core.model.changes import AdoptArray, NewMember
from mdcluster.core.model.ids import (
    ArrayId,
    DeviceId,
)
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.adoption import with_owner
from mdcluster.core.rules.copies.permits import Permit
from mdcluster.core.rules.forks import resolves_fork
from mdcluster.core.rules.protected_caches import with_protected_caches
from mdcluster.errors import MdclusterError
from mdcluster.host.blockdev import DiskIdentity
from mdcluster.members import errors, overwriting
from mdcluster.members.adoption import (
    PlainMember,
    check_for_newer_member,
    plan_adoption,
    read_plain_member,
)
from mdcluster.members.claims import ClaimedDisk, undo_claim, why_not_claim
from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.members.disks.access import DiskAccess
from mdcluster.members.disks.identifying import with_twins
from mdcluster.members.disks.membership import Membership
from mdcluster.members.errors import round_refusal

PENDING_CLAIMS_MAX = 64

Nonces = tuple[tuple[DeviceId, bytes], ...]


class Claims:
    """The writer's claims on disks that are to become members."""

    def __init__(self, disks: DiskAccess, membership: Membership) -> None:
        self._disks = disks
        self._membership = membership
        self._claims_by_op: dict[int, list[ClaimedDisk]] = {}
        self._disks_being_claimed: set[DiskIdentity | None] = set()

    @property
    def claimed_disks(self) -> list[ClaimedDisk]:
        return [one for marked in self._claims_by_op.values() for one in marked]

    def claim_of(self, array: ArrayId, device: DeviceId) -> ClaimedDisk | None:
        ids = array, device
        claims = self.claimed_disks
        return next((m for m in claims if (str(m.nonce.array), str(m.nonce.device)) == ids), None)

    def unlock(self, array: ArrayId, device: DeviceId) -> None:
        if one := self.claim_of(array, device):
            one.lock.release()

    def forget_claim(self, array: ArrayId, device: DeviceId) -> None:
        """Forget the nonce of a disk that now has a superblock, so that it is never undone."""
        if settled := self.claim_of(array, device):
            for op, claimed in list(self._claims_by_op.items()):
                self._claims_by_op[op] = [one for one in claimed if one is not settled]
                if not self._claims_by_op[op]:
                    del self._claims_by_op[op]

    async def adoption(self, paths: Sequence[str], name: str | None, force: bool) -> AdoptArray:
        deadline_ms = self._disks.timing.probe_deadline_ms
        calls = (
            self._disks.workers.run(path, deadline_ms, partial(read_plain_member, path, force))
            for path in paths
        )
        found = await asyncio.gather(*calls, return_exceptions=True)
        for error in found:
            if isinstance(error, BaseException):
                raise error
        plains = [one for one in found if isinstance(one, PlainMember)]
        change = plan_adoption(plains, name)
        if force and (
            problem := check_for_newer_member(change, await self._disks.registry.scan(paths))
        ):
            raise errors.MembersError(str(problem))
        return change

    async def _adoption_mismatch(self, adopt: AdoptArray, force: bool) -> Refusal | None:
        """Read the members again, and return why they no longer match `adopt`, or None."""
        try:
            name = None if adopt.state.set_name else adopt.state.name  # the user's --name, if any
            found = await self.adoption(adopt.paths, name, force)
        except MdclusterError as error:
            return round_refusal(str(error))
        declared = {member.device for member in adopt.members if member.protected_cache}
        if with_protected_caches(found, declared) == with_owner(adopt, None):
            return None
        return round_refusal(
            f"{adopt.state.name}: its members have changed since they were read, or differ on "
            "this node; try again"
        )

    async def write_nonces(
        self,
        op: int,
        array: ArrayId,
        members: Sequence[NewMember],
        force: bool,
        adopt: AdoptArray | None = None,
    ) -> Nonces | Refusal:
        """Write a nonce to each disk. Return the nonce of each device."""
        members = [await self._with_local_path(member) for member in members]
        if lost := next((m.device for m in members if not m.path), None):
            return Refusal(Code.NOT_FOUND, f"member {lost} was not found")
        scans: Sequence[DeviceScan] = await self._disks.registry.scan_devices(
            m.path for m in members
        )
        if any(seen.device != m.device for m, seen in zip(members, scans, strict=True)):
            scans = await with_twins(self._disks, self._membership, scans)
        if adopt is not None and resolves_fork(adopt):
            problem = _why_fork_members_changed(adopt, scans)
        elif adopt is not None:
            problem = await self._adoption_mismatch(adopt, force)
        else:
            problem = await self._why_forked(members, scans, force)
            problem = problem or why_not_claim(
                array, members, scans, self._disks.arrays(), force, Code.PREPARE_FAILED
            )
            problem = problem or await self._block_size_problem(array, members, scans, force)
        permits = []
        for member, seen in zip(members, scans, strict=True):
            permit = self._disks.permit(seen, seen.device, member.device)
            if isinstance(permit, Refusal):
                return problem if problem and self._disks.attached_as(seen) is None else permit
            permits.append(permit)
        if problem := problem or self._concurrent_claim_problem(scans):
            return problem
        wanted = {seen.identity for seen in scans}
        self._disks_being_claimed |= wanted
        try:
            return await self._claim_all(op, array, members, scans, permits)
        finally:
            self._disks_being_claimed -= wanted

    async def _why_forked(
        self, members: Sequence[NewMember], scans: Sequence[DeviceScan], force: bool
    ) -> Refusal | None:
        """Return an error if a disk holds a fork of its array. `force` allows it, but no re-add."""
        for member, seen in zip(members, scans, strict=True):
            overruled = force and seen.device != member.device
            if not overruled and (
                why := await self._disks.forks.why_not_use(seen, Code.PREPARE_FAILED)
            ):
                return why
        return None

    async def _block_size_problem(
        self, array: ArrayId, members: Sequence[NewMember], scans: Sequence[DeviceScan], force: bool
    ) -> Refusal | None:
        for state in (one for one in self._disks.arrays() if one.uuid == array):
            for member, seen in zip(members, scans, strict=True):
                known = state.member(member.device) or state.removed_member(member.device)
                accepted = force or known is not None
                if why := await self._disks.block_size_refusal(state, seen, force=accepted):
                    return why
        return None

    def _concurrent_claim_problem(self, scans: Sequence[DeviceScan]) -> Refusal | None:
        taken = self._disks_being_claimed | {
            one.identity for one in self.claimed_disks if not one.lock.released
        }
        busy = next((seen.path for seen in scans if seen.identity in taken), None)
        if busy is None:
            return None
        return Refusal(
            Code.BUSY, f"{busy}: Device or resource busy (it is being added to an array)"
        )

    async def _claim_all(
        self,
        op: int,
        array: ArrayId,
        members: Sequence[NewMember],
        scans: Sequence[DeviceScan],
        permits: Sequence[Permit],
    ) -> Nonces | Refusal:
        disks = zip(members, scans, permits, strict=True)
        answers = await asyncio.gather(*(self._claim_disk(array, *disk) for disk in disks))
        claimed = [answer for answer in answers if isinstance(answer, ClaimedDisk)]
        problems = [answer for answer in answers if isinstance(answer, Refusal)]
        if problems:
            await self._undo_claims(claimed)
            return problems[0]
        while len(self._claims_by_op) >= PENDING_CLAIMS_MAX:
            for one in self._claims_by_op.pop(next(iter(self._claims_by_op))):
                one.lock.release()
        self._claims_by_op[op] = claimed
        return tuple((m.device, one.nonce.value) for m, one in zip(members, claimed, strict=True))

    async def _with_local_path(self, member: NewMember) -> NewMember:
        """Give a current or former member its path on this host, which is found by UUID."""
        arrays = self._disks.arrays()
        if not any(a.member(member.device) or a.removed_member(member.device) for a in arrays):
            return member
        registry, device = self._disks.registry, member.device
        path = registry.path_of(device) or registry.former_paths.get(device)
        if path is None or (await registry.scan_device(path, probe=False)).device != device:
            # A returning disk may have a new name. Automatic re-adds give no path, and share scans.
            if member.path or not registry.has_recent_scan:
                await registry.scan(only=[device])
            path = registry.path_of(device)
        return member if path is None else replace(member, path=path)

    async def _claim_disk(
        self, array: ArrayId, member: NewMember, seen: DeviceScan, permit: Permit
    ) -> ClaimedDisk | Refusal:
        # md on this host keeps a faulty member open with O_EXCL until the member is removed.
        attached = any(
            state.member(member.device) not in (None, *state.writable)
            and any(incarnation.node == self._disks.me for incarnation in state.running)
            for state in self._disks.arrays()
        )
        call = partial(
            overwriting.claim,
            permit,
            seen,
            array,
            member,
            self._disks.gate.check,
            exclusive=not attached,
        )
        try:
            disk = await self._disks.run_metadata_write(array, member.path, call)
        except MdclusterError as error:
            return round_refusal(str(error))
        self._disks.area_caches.pop(member.device, None)
        self._disks.registry.remember(member.device, member.path)
        return disk

    async def drop_nonces(self, op: int) -> Refusal | None:
        """Restore the blocks that operation `op` overwrote with nonces. Return errors, or None."""
        return await self._undo_claims(self._claims_by_op.pop(op, []))

    async def _undo_claims(self, claimed: Sequence[ClaimedDisk]) -> Refusal | None:
        calls = (
            self._disks.try_metadata_write(
                ArrayId(str(one.nonce.array)),
                one.path,
                partial(undo_claim, one, self._disks.gate.check),
            )
            for one in claimed
        )
        answers = await asyncio.gather(*calls)
        for one in claimed:
            self._disks.registry.forget(DeviceId(str(one.nonce.device)))
        return errors.joined(answers)


def _why_fork_members_changed(adopt: AdoptArray, scans: Sequence[DeviceScan]) -> Refusal | None:
    for member, seen in zip(adopt.members, scans, strict=True):
        same = (seen.array, seen.device) == (adopt.array, member.device) and not seen.other_cluster
        if not same or seen.version is None or seen.version.events > adopt.events:
            return round_refusal(
                seen.problem or f"{member.path} has changed since it was read; try again"
            )
    return None
