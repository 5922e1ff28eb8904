"""The daemon's interface to the member disks, with one method for each disk effect of the core.

Every device access runs in a worker thread with a deadline, so the event loop never waits for a
disk, and a slow disk delays only its own requests. Most methods return errors as text for the
core's events. A closed write gate is reported as "nothing was written", and the core retries once
the writer's lease is renewed.
"""

import asyncio
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TypeVar

from mdcluster.blockdev import DiskIdentity, duplicate_device_advice
from mdcluster.core.model.array import ArrayState, Member
from mdcluster.core.model.changes import AdoptArray, DeviceClaim, NewMember
from mdcluster.core.model.cluster import ClusterState, Entry
from mdcluster.core.model.cures import DEVICE, Hint, mdcadm
from mdcluster.core.model.ids import (
    CLUSTER_KEY,
    ZERO_VERSION,
    ArrayId,
    CommitVersion,
    DeviceId,
    NodeId,
)
from mdcluster.core.model.reasons import Code, Reason
from mdcluster.core.rules.creation import why_not_erase
from mdcluster.core.rules.forks import resolves_fork
from mdcluster.core.rules.old_copies import min_current_version
from mdcluster.core.timing import Timing
from mdcluster.errors import MdclusterError
from mdcluster.members import area, errors
from mdcluster.members.adoption import (
    PlainMember,
    check_for_newer_member,
    plan_adoption,
    read_plain_member,
)
from mdcluster.members.claims import ClaimedDisk, claim_disk, undo_claim, why_not_claim
from mdcluster.members.discovery.device_scan import DeviceScan, identity_of, lock_exclusive
from mdcluster.members.discovery.disks import stable_name
from mdcluster.members.discovery.registry import DeviceRegistry
from mdcluster.members.erasing import erase
from mdcluster.members.foreign_writes import ExpectedMetadata, expected_metadata, find_foreign_write
from mdcluster.members.forks import ForkDetector
from mdcluster.members.leave_records import LeaveRecordStore
from mdcluster.members.ownership import Ownership, adopted_elsewhere_message, other_cluster
from mdcluster.members.records import read_last_commit
from mdcluster.members.slots import zero_slot
from mdcluster.members.superblocks import require_uuid
from mdcluster.metadata.errors import WriteRejectedError
from mdcluster.metadata.scan import read_member
from mdcluster.workers import IoTimeoutError, Workers
from mdcluster.write_gate import WriteGate, WriteGateClosedError

PENDING_CLAIMS_MAX = 64
STABLE_PATH_ADVICE = "use a path that is the same on all nodes, see /dev/disk/by-id"
WriteResults = tuple[tuple[DeviceId, ...], tuple[tuple[DeviceId, str], ...]]
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class FoundDevices:
    """The result of `MemberDisks.prepare`, which becomes the core's `Prepared` event."""

    problem: str
    found: tuple[tuple[DeviceId, CommitVersion], ...] = ()
    missing: tuple[tuple[DeviceId, str], ...] = ()


class MemberDisks:
    """The member disks of one daemon. Use it from a single event loop.

    `patterns`, `in_use` and `path_cache` are passed to `DeviceRegistry`. `entries` returns this
    node's newest entries. `version_on_members` returns a version that all of an array's disks have.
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
    ) -> None:
        self._version_on_members = version_on_members
        self._writes_in_flight: set[object] = set()  # metadata writes in worker threads
        self._me = me
        self._gate = gate
        self._timing = timing
        self._entries = entries
        self._now_s = now_s
        self.workers = Workers()
        self._in_use_by = in_use_by or (lambda _: in_use())
        self._member_on = member_on
        self._is_only_daemon = is_only_daemon
        self.registry = DeviceRegistry(
            patterns, self.workers, timing.probe_deadline_ms, in_use, path_cache
        )
        self.registry.annotate = self._annotate_scan
        self._ownership = ownership or Ownership()
        self._ownership.cluster_uuid = self._cluster_uuid
        self.forks = ForkDetector(self.registry, self.workers, timing.probe_deadline_ms, entries)
        self.leave_records = LeaveRecordStore(self.registry.path_of)
        self._area_caches: dict[DeviceId, area.AreaCache] = {}
        self._claims_by_op: dict[int, list[ClaimedDisk]] = {}
        self._disks_being_claimed: set[DiskIdentity | None] = set()

    # --- shared checks and queries ----------------------------------------------------------

    def _cluster(self) -> ClusterState:
        entry = self._entries().get(CLUSTER_KEY)
        if entry is not None and isinstance(entry.state, ClusterState):
            return entry.state
        raise errors.MembersError("the cluster has not been bootstrapped yet; start all voters")

    def _annotate_scan(self, seen: DeviceScan) -> DeviceScan:
        ours = self._cluster_uuid()
        witness = self._cluster().witness if seen.witness_id and ours else None
        if witness is not None and witness.id == seen.witness_id:
            return replace(
                seen,
                problem=f"{seen.path} is the quorum disk of this cluster; to reuse it, first "
                "change [quorum] on all nodes and run mdcadm --reload",
            )
        owner = other_cluster(seen, ours)
        return replace(seen, other_cluster=owner) if owner else seen

    def _write_if_owned(self, path: str, write: Callable[[], T]) -> T:
        """Call `write`, unless another cluster has adopted the member. This call blocks."""
        self._ownership.check(path)
        return write()

    def _write_if_intact(self, path: str, expected: ExpectedMetadata, write: Callable[[], T]) -> T:
        """Call `write` unless the member was adopted or overwritten. Writing would hide that."""
        self._ownership.check(path)
        if why := find_foreign_write(path, expected):
            raise errors.OverwrittenError(why)
        return write()

    async def _run_metadata_write(self, path: str, write: Callable[[], T]) -> T:
        """Run a metadata write in a thread. `is_writing` counts it even after it has timed out."""

        def counted() -> T:
            self._writes_in_flight.add(write)
            try:
                return write()
            finally:
                self._writes_in_flight.discard(write)

        return await self.workers.run(path, self._timing.write_deadline_ms, counted)

    def is_writing(self) -> bool:
        return bool(self._writes_in_flight)

    def expected_metadata(self, array: ArrayId) -> dict[DeviceId, ExpectedMetadata]:
        """Return the metadata expected on each member in use, or on all if the array is stopped."""
        entry, opened = self._entries().get(array), self._in_use_by(array)
        if entry is None or not isinstance(entry.state, ArrayState) or entry.state.released:
            return {}
        return {
            m.device: expected_metadata(
                entry.state, m, self._version_on_members(array), opened.get(m.device)
            )
            for m in entry.state.writable
            if m.device in opened or not opened
        }

    async def _refuse_if_adopted_elsewhere(self, paths: Iterable[str]) -> None:
        deadline_ms, check = self._timing.probe_deadline_ms, self._ownership.check
        calls = (self.workers.run(path, deadline_ms, partial(check, path)) for path in paths)
        for answer in await asyncio.gather(*calls, return_exceptions=True):
            if isinstance(answer, BaseException) and not isinstance(answer, IoTimeoutError):
                raise answer

    def arrays(self) -> tuple[ArrayState, ...]:
        states = (entry.state for entry in self._entries().values())
        return tuple(state for state in states if isinstance(state, ArrayState))

    def state(self, array: ArrayId) -> ArrayState:
        entry = self._entries().get(array)
        if entry is not None and isinstance(entry.state, ArrayState):
            return entry.state
        raise errors.MembersError(f"array {array} is not known on this node")

    async def paths_of(self, state: ArrayState) -> dict[DeviceId, str]:
        """Return the paths of the non-faulty members that this node can find, for `assemble`.

        Raise AdoptedByOtherClusterError if another cluster owns a member that md has not opened.
        """
        for member in state.writable:
            # Drop our O_EXCL lock, in case we claimed the disk and a later writer committed it.
            self._unlock(state.uuid, member.device)
        wanted = [member.device for member in state.writable]
        if not all(map(self.registry.path_of, wanted)):
            await self.registry.scan(only=wanted)
        paths = {device: path for device in wanted if (path := self.registry.path_of(device))}
        opened = self._in_use_by(state.uuid)
        await self._refuse_if_adopted_elsewhere(
            path for device, path in paths.items() if device not in opened
        )
        return paths

    @property
    def paths(self) -> dict[DeviceId, str]:
        return self.registry.paths

    @property
    def former_paths(self) -> dict[DeviceId, str]:
        return self.registry.former_paths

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
                    found = await self.workers.run(
                        seen.path, self._timing.prepare_deadline_ms, read
                    )
                    seen = replace(seen, last_commit=found)
            return replace(seen, is_old_copy=self._is_outdated(seen))

        return dict(zip(looks, await asyncio.gather(*map(add, looks.values())), strict=True))

    def _is_outdated(self, seen: DeviceScan) -> bool:
        newest = max(
            seen.version or ZERO_VERSION,
            seen.last_commit.version if seen.last_commit else ZERO_VERSION,
        )
        return any(
            newest < min_current_version(state, member, self._version_on_members(state.uuid))
            for state in self.arrays()
            for member in state.in_sync
            if seen.member_ids == (state.uuid, member.device)
        )

    async def present(self) -> dict[DeviceId, str]:
        """Scan now, and return the path of every member on this node, except ambiguous clones."""
        devices = [one.device for one in await self.registry.scan() if one.device is not None]
        known = self.registry.paths
        return {device: known[device] for device in devices if device in known}

    # --- writing superblocks ----------------------------------------------------------------

    async def write_superblocks(
        self, entry: Entry, on_members: CommitVersion = ZERO_VERSION, *, late_writes: bool = False
    ) -> WriteResults:
        """Write the commit to all non-faulty members. Return (written, failed with reasons).

        An in-sync member whose last commit is older than `on_members` fails. A member that another
        cluster adopted fails with `Code.CONFLICT`, and one that may be unreachable with
        `Code.UNAVAILABLE`. `WriteSuperblocks` describes the other codes and `late_writes`.

        If the write gate is closed, both results are empty, so that no member is blamed. Raise
        MembersError for a problem that prevents this node from writing to any member.
        """
        state = entry.state
        if not isinstance(state, ArrayState):
            return (), ()
        write = area.CommitWrite(entry, state, self._cluster(), self._me, self._now_s(), on_members)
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
        written = tuple(member.device for member, why in pairs if not why)
        return written, tuple((member.device, why) for member, why in pairs if why)

    async def _write_one(
        self, member: Member, commit_write: area.CommitWrite, late_writes: bool
    ) -> str:
        """Write the commit. Return the member's error or ''. Raise if it is not to blame."""
        device = member.device
        cache = self._area_caches.pop(device, None)
        opened = self._in_use_by(commit_write.state.uuid).get(device)
        if cache is not None and opened != cache.identity:
            cache = None  # md does not have this disk open, so the path may lead to another disk.
        check, locked = (
            self._gate.check,
            self._claim_of(commit_write.state.uuid, device) is not None,
        )
        try:
            path = await self.registry.find(device)
            if late_writes and not (cache or locked) and await self._is_being_claimed(path, device):
                return Reason(Code.BUSY, f"{path} was claimed by a former writer")
            if commit_write.state.released:
                call = partial(area.release_member, path, member, commit_write, check)
                await self._run_metadata_write(path, partial(self._write_if_owned, path, call))
            else:
                expected = expected_metadata(
                    commit_write.state, member, commit_write.version_on_members, opened
                )
                write = partial(
                    area.write_member, path, member, commit_write, cache, check, locked=locked
                )
                checked = partial(self._write_if_intact, path, expected, write)
                self._area_caches[device] = await self._run_metadata_write(path, checked)
        except (WriteGateClosedError, errors.NewerCommitError):
            raise
        except errors.AdoptedByOtherClusterError as error:
            return Reason(Code.CONFLICT, str(error))
        except IoTimeoutError as error:
            return Reason(Code.UNAVAILABLE, str(error))
        except errors.OverwrittenError as error:
            if opened is None:
                self.registry.forget(device)  # Another disk may have taken the member's path.
            return Reason(Code.INVALID, str(error))
        except MdclusterError as error:
            self.registry.forget(device)  # Search for the device next time, in case it has moved.
            answered = isinstance(
                error, errors.WrongDeviceError | errors.OldCopyError | WriteRejectedError
            )
            return str(error) if answered else Reason(Code.UNAVAILABLE, str(error))
        finally:
            # Release our O_EXCL lock, which would keep this host's md from opening the disk.
            self._unlock(commit_write.state.uuid, device)
        self._forget_claim(commit_write.state.uuid, device)
        return ""

    async def _is_being_claimed(self, path: str, device: DeviceId) -> bool:
        """Whether the disk has a nonce but no commit yet, so that writing one may wipe its data."""
        seen = await self.registry.scan_device(path, probe=False)
        return seen.nonce is not None and not (seen.device == device and seen.member_ids)

    @property
    def _claimed_disks(self) -> list[ClaimedDisk]:
        return [one for marked in self._claims_by_op.values() for one in marked]

    def _claim_of(self, array: ArrayId, device: DeviceId) -> ClaimedDisk | None:
        ids = array, device
        claims = self._claimed_disks
        return next((m for m in claims if (str(m.nonce.array), str(m.nonce.device)) == ids), None)

    def _unlock(self, array: ArrayId, device: DeviceId) -> None:
        if one := self._claim_of(array, device):
            one.lock.release()

    def _forget_claim(self, array: ArrayId, device: DeviceId) -> None:
        """Forget the nonce of a disk that now has a superblock, so that it is never undone."""
        if settled := self._claim_of(array, device):
            for op, claimed in list(self._claims_by_op.items()):
                self._claims_by_op[op] = [one for one in claimed if one is not settled]
                if not self._claims_by_op[op]:
                    del self._claims_by_op[op]

    # --- adoption ---------------------------------------------------------------------------

    async def adoption(self, paths: Sequence[str], name: str | None, force: bool) -> AdoptArray:
        deadline_ms = self._timing.probe_deadline_ms
        calls = (
            self.workers.run(path, deadline_ms, partial(read_plain_member, path, force))
            for path in paths
        )
        found = await asyncio.gather(*calls, return_exceptions=True)
        for error in found:
            if isinstance(error, BaseException):
                raise error
        change = plan_adoption([one for one in found if isinstance(one, PlainMember)], name)
        if force and (problem := check_for_newer_member(change, await self.registry.scan(paths))):
            raise errors.MembersError(problem)
        return change

    async def _adoption_mismatch(self, adopt: AdoptArray, force: bool) -> str:
        """Read the members again, and return why they no longer match `adopt`, or ''."""
        try:
            name = None if adopt.state.set_name else adopt.state.name  # the user's --name, if any
            found = await self.adoption(adopt.paths, name, force)
        except MdclusterError as error:
            return str(error)
        if found == adopt:
            return ""
        return (
            f"{adopt.state.name}: its members have changed since they were read, or differ on "
            "this node; try again"
        )

    # --- claiming new disks with nonces -----------------------------------------------------

    async def write_nonces(
        self,
        op: int,
        array: ArrayId,
        members: Sequence[NewMember],
        force: bool,
        adopt: AdoptArray | None = None,
    ) -> tuple[str, tuple[tuple[DeviceId, bytes], ...]]:
        """Write a nonce to each disk. Return (error, ()) or ('', the nonce of each device)."""
        members = [await self._with_local_path(member) for member in members]
        if lost := next((m.device for m in members if not m.path), None):
            return Reason(Code.NOT_FOUND, f"member {lost} was not found"), ()
        scans = await self.registry.scan_devices(m.path for m in members)
        for member, seen in zip(members, scans, strict=True):
            if problem := self._why_attached(seen, member.device):
                return problem, ()
        if adopt is not None and resolves_fork(adopt):
            problem = _why_fork_members_changed(adopt, scans)
        elif adopt is not None:
            problem = await self._adoption_mismatch(adopt, force)
        else:
            problem = await self._why_forked(members, scans, force)
            problem = problem or why_not_claim(array, members, scans, self.arrays(), force)
            if not (problem or force):
                problem = await self._block_size_problem(array, members, scans)
        if problem := problem or self._concurrent_claim_problem(scans):
            return problem, ()
        wanted = {seen.identity for seen in scans}
        self._disks_being_claimed |= wanted
        try:
            return await self._claim_all(op, array, members, scans)
        finally:
            self._disks_being_claimed -= wanted

    def _why_attached(self, seen: DeviceScan, device: DeviceId) -> str:
        """Refuse a disk that md has attached as another member, whatever its metadata says now."""
        attached = None if seen.identity is None else self._member_on(seen.identity)
        if attached is None or attached == device:
            return ""
        return why_not_erase(attached, seen.path, (a for a in self.arrays() if a.member(attached)))

    async def _why_forked(
        self, members: Sequence[NewMember], scans: Sequence[DeviceScan], force: bool
    ) -> str:
        """Return an error if a disk holds a fork of its array. `force` allows it, but no re-add."""
        for member, seen in zip(members, scans, strict=True):
            overruled = force and seen.device != member.device
            if not overruled and (why := await self.forks.why_not_use(seen)):
                return why
        return ""

    async def _block_size_problem(
        self, array: ArrayId, members: Sequence[NewMember], scans: Sequence[DeviceScan]
    ) -> str:
        """Return a refusal if a new member has a larger block size than the array, or ''.

        The array would keep that size permanently, which can make its file systems unreadable.
        """
        state = next((one for one in self.arrays() if one.uuid == array), None)
        if state is None:
            return ""
        paths = [path for m in state.in_sync if (path := self.registry.path_of(m.device))]
        there = await self.registry.scan_devices(paths)
        block_bytes = max((one.block_bytes for one in there if not one.problem), default=4096)
        block_bytes = max(block_bytes, state.block_bytes)
        for member, seen in zip(members, scans, strict=True):
            known = state.member(member.device) or state.removed_member(member.device)
            if seen.block_bytes > block_bytes and not known:
                return Reason(
                    Code.NEEDS_FORCE,
                    f"{seen.path} has blocks of {seen.block_bytes} bytes, but the array has "
                    f"{block_bytes}: its file systems and partition tables may become "
                    "unreadable; use --force if they support the larger block size, which the "
                    "array then keeps",
                )
        return ""

    def _concurrent_claim_problem(self, scans: Sequence[DeviceScan]) -> str:
        taken = self._disks_being_claimed | {
            one.identity for one in self._claimed_disks if not one.lock.released
        }
        busy = next((seen.path for seen in scans if seen.identity in taken), "")
        return busy and Reason(
            Code.BUSY, f"{busy}: Device or resource busy (it is being added to an array)"
        )

    async def _claim_all(
        self, op: int, array: ArrayId, members: Sequence[NewMember], scans: Sequence[DeviceScan]
    ) -> tuple[str, tuple[tuple[DeviceId, bytes], ...]]:
        pairs = zip(members, scans, strict=True)
        answers = await asyncio.gather(*(self._claim_disk(array, m, seen) for m, seen in pairs))
        claimed = [answer for answer in answers if isinstance(answer, ClaimedDisk)]
        problems = [answer for answer in answers if isinstance(answer, str)]
        if problems:
            await self._undo_claims(claimed)
            return problems[0], ()
        while len(self._claims_by_op) >= PENDING_CLAIMS_MAX:
            for one in self._claims_by_op.pop(next(iter(self._claims_by_op))):
                one.lock.release()
        self._claims_by_op[op] = claimed
        values = tuple((m.device, one.nonce.value) for m, one in zip(members, claimed, strict=True))
        return "", values

    async def _with_local_path(self, member: NewMember) -> NewMember:
        """Give a current or former member its path on this host, which is found by UUID."""
        arrays = self.arrays()
        if not any(a.member(member.device) or a.removed_member(member.device) for a in arrays):
            return member
        path = self.registry.path_of(member.device)
        if (
            path is None
            or (await self.registry.scan_device(path, probe=False)).device != member.device
        ):
            await self.registry.scan()  # A returning disk may have a new name.
            path = self.registry.path_of(member.device)
        return member if path is None else replace(member, path=path)

    async def _claim_disk(
        self, array: ArrayId, member: NewMember, seen: DeviceScan
    ) -> ClaimedDisk | str:
        # md on this host keeps a faulty member open with O_EXCL until the member is removed.
        attached = any(
            state.member(member.device) not in (None, *state.writable)
            and any(incarnation.node == self._me for incarnation in state.running)
            for state in self.arrays()
        )
        call = partial(claim_disk, seen, array, member, self._gate.check, exclusive=not attached)
        try:
            disk = await self._run_metadata_write(member.path, call)
        except MdclusterError as error:
            return str(error)
        self._area_caches.pop(member.device, None)
        self.registry.remember(member.device, member.path)
        return disk

    async def drop_nonces(self, op: int) -> str:
        """Restore the blocks that operation `op` overwrote with nonces. Return errors, or ''."""
        return await self._undo_claims(self._claims_by_op.pop(op, []))

    async def _undo_claims(self, claimed: Sequence[ClaimedDisk]) -> str:
        calls = (
            self._try_metadata_write(one.path, partial(undo_claim, one, self._gate.check))
            for one in claimed
        )
        problems = [why for why in await asyncio.gather(*calls) if why]
        for one in claimed:
            self.registry.forget(DeviceId(str(one.nonce.device)))
        return "; ".join(problems)

    async def _try_metadata_write(self, path: str, call: Callable[[], None]) -> str:
        try:
            await self._run_metadata_write(path, call)
        except MdclusterError as error:
            return str(error)
        return ""

    # --- erasing metadata -------------------------------------------------------------------

    async def erase(self, array: ArrayId, device: DeviceId, path: str, force: bool) -> str:
        """Erase a device's md and cluster metadata. Return the error, or ''.

        `path` is only a hint. `force` also erases a forked disk, or a disk of another cluster.
        """
        scans = await self.registry.scan([path])
        seen = [one for one in scans if one.member_ids == (array, device)]
        if len(seen) != 1:
            found = " and ".join(one.path for one in seen) or f"none of {len(scans)} devices"
            return f"{path}: {found} on the writer has that superblock"
        why = self._why_not_erase(seen[0], array, device, force)
        if why := why or ("" if force else await self.forks.why_not_use(seen[0])):
            return why
        call = partial(erase, seen[0], self._gate.check)
        why = await self._try_metadata_write(seen[0].path, call)
        self._area_caches.pop(device, None)
        self.registry.forget(device)
        return why

    def _why_not_erase(
        self, seen: DeviceScan, array: ArrayId, device: DeviceId, force: bool
    ) -> str:
        if seen.nonce in [one.nonce for one in self._claimed_disks]:
            return Reason(Code.BUSY, f"{seen.path} is being added to an array")
        known = self.arrays()
        if problem := why_not_erase(device, seen.path, known):
            return problem
        header = seen.header
        ours = any(state.uuid == array for state in known)
        ours |= header is not None and str(header.cluster_uuid) == self._cluster_uuid()
        if force or (ours and not seen.other_cluster):
            return ""
        owner = f"cluster {header.cluster_name}" if header is not None else "an unknown cluster"
        return Reason(
            Code.NEEDS_FORCE,
            f"{seen.path} belongs to {owner}; use --force only if that cluster no longer exists",
        )

    # --- verifying devices in a round before a commit ---------------------------------------

    async def prepare(self, claims: Sequence[DeviceClaim], *, named: bool = False) -> FoundDevices:
        """Find each device by the nonce in its claim or, without one, by its superblock's UUID.

        `named` means that the user gave the paths on this host, so each path must lead to the disk
        that has the writer's nonce. In the result, `found` has each member's commit version, which
        is `ZERO_VERSION` for a new disk. `problem` is set if a device has a clone or was used apart
        from its array, and then no device may be used.
        """
        for claim in claims:
            if claim.path:
                self.registry.add_path_hint(claim.device, claim.path)
        hints = [claim.path for claim in claims if claim.path]
        scans = await self.registry.scan(hints, only=[claim.device for claim in claims])
        if adopted := _missing_if_adopted_elsewhere(claims, scans):
            return FoundDevices("", (), adopted)
        if why := await self._why_in_sync_member_forked(claims, scans):
            return FoundDevices(why)
        found: list[tuple[DeviceId, CommitVersion]] = []
        missing: list[tuple[DeviceId, str]] = []
        for claim in claims:
            seen = [one for one in scans if _matches_claim(one, claim)]
            same = [one for one in scans if one.device == claim.device]
            if len(seen) > 1:
                return FoundDevices(
                    _duplicate_problem(claim, seen, "the nonce" if claim.nonce else "the UUID")
                )
            if len(same) > 1:  # Disks with one UUID cannot be told apart once the nonce is erased.
                return FoundDevices(_duplicate_problem(claim, same, "the UUID"))
            if not seen:
                if not same:  # Keep the path if a commit has replaced the nonce by a superblock.
                    self.registry.forget(claim.device)
                why = self._why_missing(claim, scans)
                missing.append((claim.device, f"{why}; {STABLE_PATH_ADVICE}" if named else why))
                continue
            self.registry.remember(claim.device, seen[0].path, seen[0].identity)
            why = _path_mismatch(seen[0], claim) if named else ""
            why = why or _plain_md_problem(seen[0], claim)
            why = why or self._other_cluster_problem(seen[0], claim)
            if seen[0].lost_header and not claim.nonce:
                why = why or _overwritten_hint(seen[0], self.arrays())
            why = why or self._why_too_small_after_grow(seen[0], claim)
            if why := why or await self._in_use_problem(seen[0], claim):
                missing.append((claim.device, why))
                continue
            try:
                found.append((claim.device, await self._commit_version_on_disk(seen[0], claim)))
            except IoTimeoutError as error:
                missing.append((claim.device, str(error)))
        await self.registry.save_paths()
        return FoundDevices("", tuple(found), tuple(missing))

    async def size_problem(self, array: ArrayId, size_sectors: int) -> str:
        """Return an error if a member is too small for this component size on this host, or ''."""
        state = self.state(array)
        paths = await self.paths_of(state)
        scans = await self.look(paths.values())
        present = (m for m in state.writable if m.device in paths)
        found = (_size_problem(scans[paths[m.device]], m, size_sectors) for m in present)
        return next(filter(None, found), "")

    def _why_too_small_after_grow(self, seen: DeviceScan, claim: DeviceClaim) -> str:
        """Return an error if the array grew, but this host still sees the disk's old size."""
        for state in self.arrays() if not claim.nonce else ():
            if member := state.member(claim.device):
                return _size_problem(seen, member, state.used_sectors)
        return ""

    async def _why_in_sync_member_forked(
        self, claims: Sequence[DeviceClaim], scans: Sequence[DeviceScan]
    ) -> str:
        """Return an error if an in-sync member holds a fork, so that no start omits its data."""
        opened = {claim.device for claim in claims if not claim.nonce}
        for seen in (one for one in scans if one.device in opened):
            entry = self._entries().get(seen.array or "")
            in_sync = entry.state.in_sync if entry and isinstance(entry.state, ArrayState) else ()
            if any(m.device == seen.device for m in in_sync) and (
                why := await self.forks.why_not_use(seen)
            ):
                return why
        return ""

    async def _commit_version_on_disk(self, seen: DeviceScan, claim: DeviceClaim) -> CommitVersion:
        """Return the disk's commit version. For a re-add, also consult its commit rings."""
        if seen.device != claim.device or seen.version is None:
            return ZERO_VERSION
        if not claim.nonce:
            return seen.version
        members = (
            state.member(claim.device) or state.removed_member(claim.device)
            for state in self.arrays()
        )
        least = max(
            (member.version_at_failure for member in members if member is not None),
            default=ZERO_VERSION,
        )
        if seen.version >= least:
            return seen.version
        read, deadline_ms = partial(read_member, seen.path), self._timing.prepare_deadline_ms
        device = await self.workers.run(seen.path, deadline_ms, read)
        return max(seen.version, CommitVersion(*device.newest_version))

    async def _in_use_problem(self, seen: DeviceScan, claim: DeviceClaim) -> str:
        """Return an error if a new disk is in use on this host, for example mounted, or ''.

        The check skips former members, which md may still have attached here. It also skips hosts
        with several daemons, where another daemon may be the writer and have locked the disk.
        """
        known = (a.member(claim.device) or a.removed_member(claim.device) for a in self.arrays())
        if claim.nonce and (why := self._why_attached(seen, claim.device)):
            return why
        if not claim.nonce or any(known) or not self._is_only_daemon():
            return ""
        for one in self._claimed_disks:
            if one.identity == seen.identity and not one.lock.released:
                return "" if one.nonce.value == claim.nonce else f"{seen.path} is already claimed"
        try:
            call = partial(_raise_if_in_use, seen.path)
            await self.workers.run(seen.path, self._timing.probe_deadline_ms, call)
        except MdclusterError as error:
            return str(error)
        return ""

    def _other_cluster_problem(self, seen: DeviceScan, claim: DeviceClaim) -> str:
        """Return an error if another cluster owns the disk, unless our nonce now claims it."""
        ours = self._cluster_uuid()
        if (
            claim.nonce
            or seen.header is None
            or ours is None
            or str(seen.header.cluster_uuid) == ours
        ):
            return ""
        return f"{seen.path} belongs to cluster {seen.header.cluster_name}, not to this one"

    def _cluster_uuid(self) -> str | None:
        try:
            return str(require_uuid(self._cluster().uuid, "cluster"))
        except errors.MembersError:
            return None

    def _why_missing(self, claim: DeviceClaim, scans: Sequence[DeviceScan]) -> str:
        hinted = next((one for one in scans if one.path == claim.path), None)
        if hinted is not None and hinted.problem:
            return hinted.problem
        what = "the writer's identification mark (nonce)" if claim.nonce else "its superblock"
        marks = ((one.path, one.nonce) for one in scans if one.nonce is not None)
        marked = next((path for path, nonce in marks if str(nonce.device) == claim.device), "")
        if marked and not claim.nonce:
            return (
                f"{marked} was reserved for it but has since been used for something else, so it "
                "is left untouched"
            )
        for one in scans if not claim.nonce else ():
            if one.ids_if_overwritten and one.ids_if_overwritten[1] == claim.device:
                return _overwritten_hint(one, self.arrays())
        where = f" (given as {claim.path})" if claim.path else ""
        return f"none of {len(scans)} devices here shows {what}{where}"

    # --- zeroing bitmap slots ---------------------------------------------------------------

    async def zero_slot(self, state: ArrayState, index: int) -> str:
        """Zero a dead incarnation's bitmap slot on all non-faulty members. Return errors, or ''."""
        return await self._zero_slot_on_all(state, index, self._gate.check)

    async def clear_own_slot(self, state: ArrayState, index: int) -> str:
        """Zero our new bitmap slot before the array is assembled. Return the errors, or ''.

        Only this node writes the slot, so no write gate applies. Never call this once the
        incarnation has run the array, because a resync after its crash depends on the bits.
        """
        return await self._zero_slot_on_all(state, index, area.skip_write_gate)

    async def _zero_slot_on_all(
        self, state: ArrayState, index: int, check: Callable[[], None]
    ) -> str:
        answers = await asyncio.gather(
            *(self._zero_slot_on_member(state, m, index, check) for m in state.writable)
        )
        return "; ".join(why for why in answers if why)

    async def _zero_slot_on_member(
        self, state: ArrayState, member: Member, index: int, check: Callable[[], None]
    ) -> str:
        try:
            path = await self.registry.find(member.device)
        except errors.MembersError as error:
            return str(error)
        call = partial(zero_slot, path, state, member, index, check)
        checked = partial(self._write_if_owned, path, call)
        return await self._try_metadata_write(path, checked)

    # --- probing members --------------------------------------------------------------------

    async def probe(self, state: ArrayState, device: DeviceId) -> str:
        """Test that this node can write and read the member. Return the error, or ''."""
        try:
            path = await self.registry.find(device)
            ids = (
                require_uuid(state.uuid, "array"),
                require_uuid(device, "device"),
                require_uuid(self._me, "node"),
            )
            expected = ExpectedMetadata(state.uuid, device, ZERO_VERSION, None)
            call = partial(
                self._write_if_intact, path, expected, partial(area.probe_member, path, *ids)
            )
            return await self.workers.run(path, self._timing.probe_deadline_ms, call)
        except MdclusterError as error:
            return str(error)


def _missing_if_adopted_elsewhere(
    claims: Sequence[DeviceClaim], scans: Sequence[DeviceScan]
) -> tuple[tuple[DeviceId, str], ...]:
    """Report all members as missing if another cluster has adopted any of them.

    The array lives on in that cluster, so starting it from the other members would serve old data.
    """
    wanted = [claim.device for claim in claims if not claim.nonce]
    ours = {one.device for one in scans if not one.other_cluster}
    adopted = next((x for x in scans if x.device in wanted and x.device not in ours), None)
    if adopted is None:
        return ()
    why = str(adopted_elsewhere_message(adopted.path, adopted.other_cluster))
    return tuple((one, why if one == adopted.device else "it is outdated") for one in wanted)


def _why_fork_members_changed(adopt: AdoptArray, scans: Sequence[DeviceScan]) -> str:
    for member, seen in zip(adopt.members, scans, strict=True):
        same = (seen.array, seen.device) == (adopt.array, member.device) and not seen.other_cluster
        if not same or seen.version is None or seen.version.events > adopt.events:
            return seen.problem or f"{member.path} has changed since it was read; try again"
    return ""


def _overwritten_hint(seen: DeviceScan, arrays: Sequence[ArrayState]) -> str:
    assert seen.ids_if_overwritten is not None
    array, device = seen.ids_if_overwritten
    name = next((state.name for state in arrays if state.member(device)), array)
    return Hint(
        f"the superblock on {seen.path} was overwritten; ",
        mdcadm("--assemble", "--force", name, DEVICE, risky=True),
        ", with every member as DEVICE, recovers it from an intact one, or accepts a last copy",
    )


def _raise_if_in_use(path: str) -> None:
    lock_exclusive(path).release()


def _size_problem(seen: DeviceScan, member: Member, size_sectors: int) -> str:
    needed_kib = (member.data_offset_sectors + size_sectors) // 2
    if seen.size_bytes // 1024 >= needed_kib:
        return ""
    return (
        f"{seen.path} has {seen.size_bytes // 1024}K on this host, and {needed_kib}K are needed; "
        "rescan the disk (rescan-scsi-bus.sh -s, multipathd resize map)"
    )


def _matches_claim(seen: DeviceScan, claim: DeviceClaim) -> bool:
    if not claim.nonce:
        return seen.device == claim.device
    nonce = seen.nonce
    return nonce is not None and (str(nonce.device), nonce.value) == (claim.device, claim.nonce)


def _plain_md_problem(seen: DeviceScan, claim: DeviceClaim) -> str:
    return "" if claim.nonce else seen.plain_md_problem


def _path_mismatch(seen: DeviceScan, claim: DeviceClaim) -> str:
    try:
        right = not claim.path or identity_of(claim.path) == seen.identity
    except errors.MembersError as error:
        return str(error)
    if right:
        return ""
    return (
        f"{claim.path} is a different disk on the writer, known as {seen.path} on this node; "
        f"{STABLE_PATH_ADVICE}"
    )


def _duplicate_problem(claim: DeviceClaim, seen: Sequence[DeviceScan], what: str) -> str:
    one, other = seen[0].path, seen[1].path
    advice = duplicate_device_advice(one, other)
    return f"{one} and {other} both show {what} of device {claim.device}: {advice}"
