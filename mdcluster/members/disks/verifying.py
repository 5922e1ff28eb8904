"""Each node's check of the disks, in the round before a commit."""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

from mdcluster.core.model.array import ArrayState, Member, MemberState
from mdcluster.core.model.changes import DeviceClaim
from mdcluster.core.model.cures import DEVICE, Hint, mdcadm
from mdcluster.core.model.ids import (
    ZERO_VERSION,
    ArrayId,
    CommitVersion,
    DeviceId,
)
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.copies import twins
from mdcluster.errors import MdclusterError
from mdcluster.host.blockdev import duplicate_device_advice, read_attribute, sysfs_dir
from mdcluster.members import errors
from mdcluster.members.command_timeouts import late_write_problem
from mdcluster.members.discovery.device_scan import DeviceScan, identity_of, lock_exclusive
from mdcluster.members.disks.access import DiskAccess
from mdcluster.members.disks.claiming import Claims
from mdcluster.members.disks.membership import Membership
from mdcluster.members.errors import round_refusal
from mdcluster.members.ownership import adopted_elsewhere_message
from mdcluster.metadata.scan import read_member
from mdcluster.scheduling.workers import IoTimeoutError

STABLE_PATH_ADVICE = "use a path that is the same on all nodes, see /dev/disk/by-id"


@dataclass(frozen=True, slots=True)
class FoundDevices:
    """The result of `Verifier.prepare`, which becomes the core's `Prepared` event."""

    problem: Refusal | None
    found: tuple[tuple[DeviceId, CommitVersion], ...] = ()
    missing: tuple[tuple[DeviceId, str], ...] = ()


class Verifier:
    """Finds the disks that a change needs, and checks that this node can use them."""

    def __init__(self, disks: DiskAccess, claims: Claims, membership: Membership) -> None:
        self._disks = disks
        self._membership = membership
        self._claims = claims

    async def paths_of(self, state: ArrayState, *, finds_open: bool = True) -> dict[DeviceId, str]:
        """Return the paths of the non-faulty members that this node can find, for `assemble`.

        Without `finds_open`, no scan looks for a member that md has open, unless it may be getting
        its role. A scan waits for every hung disk, and writes may be waiting for the caller.
        Raise AdoptedByOtherClusterError if another cluster owns a member that md has not opened.
        """
        for member in state.writable:
            # Drop our O_EXCL lock, in case we claimed the disk and a later writer committed it.
            self._claims.unlock(state.uuid, member.device)
        wanted = [member.device for member in state.writable]
        opened = self._disks.in_use_by(state.uuid)
        needed = (
            m.device
            for m in state.writable
            if finds_open or m.device not in opened or m.state is MemberState.RECOVERING
        )
        if not all(map(self._disks.registry.path_of, needed)):
            await self._disks.registry.scan(only=wanted)
        paths = {
            device: path for device in wanted if (path := self._disks.registry.path_of(device))
        }
        await self._disks.refuse_if_adopted_elsewhere(
            path for device, path in paths.items() if device not in opened
        )
        return paths

    async def prepare(self, claims: Sequence[DeviceClaim], *, named: bool = False) -> FoundDevices:
        """Find each device by the nonce in its claim or, without one, by its superblock's UUID.

        `named` means that the user gave the paths on this host, so each path must lead to the disk
        that has the writer's nonce. In the result, `found` has each member's commit version, which
        is `ZERO_VERSION` for a new disk. `problem` is set if a device has a clone or was used apart
        from its array, and then no device may be used.
        """
        for claim in claims:
            if claim.path:
                self._disks.registry.add_path_hint(claim.device, claim.path)
        scans = await self._scan_for(claims)
        if adopted := _missing_if_adopted_elsewhere(claims, scans):
            return FoundDevices(None, (), adopted)
        if forked := await self._why_in_sync_member_forked(claims, scans):
            return FoundDevices(forked)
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
                    self._disks.registry.forget(claim.device)
                why = self._why_missing(claim, scans)
                missing.append((claim.device, f"{why}; {STABLE_PATH_ADVICE}" if named else why))
                continue
            self._disks.registry.remember(claim.device, seen[0].path, seen[0].identity)
            if refusal := await self._why_not_use(seen[0], claim, named=named):
                missing.append((claim.device, _text_with_cures(refusal)))
                continue
            try:
                found.append((claim.device, await self._commit_version_on_disk(seen[0], claim)))
            except IoTimeoutError as error:
                missing.append((claim.device, str(error)))
        await self._disks.registry.save_paths()
        return FoundDevices(None, tuple(found), tuple(missing))

    async def _why_not_use(
        self, seen: DeviceScan, claim: DeviceClaim, *, named: bool
    ) -> Refusal | None:
        return (
            (_path_mismatch(seen, claim) if named else None)
            or _plain_md_problem(seen, claim)
            or self._other_cluster_problem(seen, claim)
            or self._lost_header_problem(seen, claim)
            or self._why_too_small_after_grow(seen, claim)
            or await self._clone_problem(seen, claim)
            or await self._in_use_problem(seen, claim)
        )

    def _lost_header_problem(self, seen: DeviceScan, claim: DeviceClaim) -> Refusal | None:
        if seen.lost_header and not claim.nonce:
            return round_refusal(_overwritten_hint(seen, self._disks.arrays()))
        return None

    async def _scan_for(self, claims: Sequence[DeviceClaim]) -> tuple[DeviceScan, ...]:
        """A nonce proves which disk is meant. So the members of other arrays, which may be
        hundreds, are read again only if a nonce is not found elsewhere. Starts in close succession
        also share one look at those members, which could reveal only a clone made since."""
        if not claims:
            return ()  # A reshape or split must not wait for other arrays' disks, which may hang.
        hints = [claim.path for claim in claims if claim.path]
        scan = partial(self._disks.registry.scan, hints, only=[claim.device for claim in claims])
        if self._disks.registry.is_resting or all(claim.nonce for claim in claims):
            scans = await scan(skips_known=True)
            if all(any(_matches_claim(one, claim) for one in scans) for claim in claims):
                return scans
        return await scan()

    async def size_problem(self, array: ArrayId, size_sectors: int) -> Refusal | None:
        """Refuse a component size for which a member is too small on this host."""
        state = self._disks.state(array)
        paths = await self.paths_of(state)
        scans = await self._disks.look(paths.values())
        present = (m for m in state.writable if m.device in paths)
        found = (_size_problem(scans[paths[m.device]], m, size_sectors) for m in present)
        return next(filter(None, found), None)

    async def _clone_problem(self, seen: DeviceScan, claim: DeviceClaim) -> Refusal | None:
        entry = self._disks.entries().get(seen.array or "")
        state = entry.state if entry else None
        if not isinstance(state, ArrayState):
            return None
        if claim.nonce:
            is_clone = seen.device == claim.device and self._disks.registry.is_known_clone(seen)
            return twins.re_add_refusal(state, claim.device, seen.path) if is_clone else None
        if member := state.member(claim.device):
            try:
                await self._membership.refuse_clone(state, member, seen)
            except MdclusterError as error:
                return round_refusal(str(error))
        return None

    def _why_too_small_after_grow(self, seen: DeviceScan, claim: DeviceClaim) -> Refusal | None:
        """Return an error if the array grew, but this host still sees the disk's old size."""
        for state in self._disks.arrays() if not claim.nonce else ():
            if member := state.member(claim.device):
                return _size_problem(seen, member, state.used_sectors)
        return None

    async def _why_in_sync_member_forked(
        self, claims: Sequence[DeviceClaim], scans: Sequence[DeviceScan]
    ) -> Refusal | None:
        """Return an error if an in-sync member holds a fork, so that no start omits its data."""
        opened = {claim.device for claim in claims if not claim.nonce}
        for seen in (one for one in scans if one.device in opened):
            entry = self._disks.entries().get(seen.array or "")
            in_sync = entry.state.in_sync if entry and isinstance(entry.state, ArrayState) else ()
            if any(m.device == seen.device for m in in_sync) and (
                why := await self._disks.forks.why_not_use(seen, Code.PREPARE_FAILED)
            ):
                return why
        return None

    async def _commit_version_on_disk(self, seen: DeviceScan, claim: DeviceClaim) -> CommitVersion:
        """Return the disk's commit version. For a re-add, also consult its commit rings."""
        if seen.device != claim.device or seen.version is None:
            return ZERO_VERSION
        if not claim.nonce:
            return seen.version
        members = (
            state.member(claim.device) or state.removed_member(claim.device)
            for state in self._disks.arrays()
        )
        least = max(
            (member.version_at_failure for member in members if member is not None),
            default=ZERO_VERSION,
        )
        if seen.version >= least:
            return seen.version
        read, deadline_ms = partial(read_member, seen.path), self._disks.timing.prepare_deadline_ms
        device = await self._disks.workers.run(seen.path, deadline_ms, read)
        return max(seen.version, CommitVersion(*device.newest_version))

    async def _in_use_problem(self, seen: DeviceScan, claim: DeviceClaim) -> Refusal | None:
        """Return an error if a new disk is in use on this host or is too slow to fence, or None.

        The checks skip former members, which md may still have attached here. Hosts with several
        daemons skip the test for use, as another daemon may be the writer and have locked the disk.
        """
        known = (
            a.member(claim.device) or a.removed_member(claim.device) for a in self._disks.arrays()
        )
        if claim.nonce and (why := await self._why_not_attach(seen, claim)):
            return why
        if not claim.nonce or any(known):
            return None
        if problem := late_write_problem(seen.path, self._disks.timing):
            return round_refusal(problem)
        if not self._disks.is_only_daemon():
            return None
        for one in self._claims.claimed_disks:
            if one.identity == seen.identity and not one.lock.released:
                return (
                    None
                    if one.nonce.value == claim.nonce
                    else round_refusal(f"{seen.path} is already claimed")
                )
        try:
            call = partial(_raise_if_in_use, seen.path)
            await self._disks.workers.run(seen.path, self._disks.timing.probe_deadline_ms, call)
        except MdclusterError as error:
            return round_refusal(str(error))
        return None

    async def _why_not_attach(self, seen: DeviceScan, claim: DeviceClaim) -> Refusal | None:
        """Return why md on this host could not apply the commit that adds the disk, or None."""
        assert seen.nonce is not None
        if isinstance(refusal := self._disks.permit(seen, None, claim.device), Refusal):
            return refusal
        array = ArrayId(str(seen.nonce.array))
        state = next((one for one in self._disks.arrays() if one.uuid == array), None)
        if state is None or not self._disks.in_use_by(array):
            return None
        if (folder := sysfs_dir(seen.path)) and read_attribute(folder, "ro") == "1":
            return round_refusal(f"{seen.path} is read-only on this host")
        placed_like = state.member(claim.device) or state.removed_member(claim.device)
        placed_like = placed_like or min(state.members, key=lambda m: m.data_offset_sectors)
        if problem := _size_problem(seen, placed_like, state.size_sectors):
            return problem
        return await self._disks.block_size_refusal(state, seen, force=True)

    def _other_cluster_problem(self, seen: DeviceScan, claim: DeviceClaim) -> Refusal | None:
        """Return an error if another cluster owns the disk, unless our nonce now claims it."""
        ours = self._disks.cluster_uuid()
        if (
            claim.nonce
            or seen.header is None
            or ours is None
            or str(seen.header.cluster_uuid) == ours
        ):
            return None
        return round_refusal(
            f"{seen.path} belongs to cluster {seen.header.cluster_name}, not to this one"
        )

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
                return _overwritten_hint(one, self._disks.arrays())
        where = f" (given as {claim.path})" if claim.path else ""
        return f"none of {len(scans)} devices here shows {what}{where}"


def why_unusable(seen: DeviceScan, state: ArrayState, member: Member) -> Refusal | None:
    """Return why a start would leave out this readable member, or None."""
    if seen.other_cluster:
        return adopted_elsewhere_message(seen.path, seen.other_cluster)
    if seen.lost_header:
        return round_refusal(f"the cluster's metadata on {seen.path} was overwritten")
    if seen.plain_md_problem:
        return round_refusal(seen.plain_md_problem)
    return _size_problem(seen, member, state.used_sectors)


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


def _overwritten_hint(seen: DeviceScan, arrays: Sequence[ArrayState]) -> str:
    assert seen.ids_if_overwritten is not None
    array, device = seen.ids_if_overwritten
    name = next((state.name for state in arrays if state.member(device)), array)
    return Hint(
        f"the superblock on {seen.path} was overwritten; ",
        mdcadm("--assemble", "--force", name, DEVICE, risky=True),
        ", with every member as DEVICE, recovers it from an intact one, or accepts a last copy",
    )


def _text_with_cures(refusal: Refusal) -> str:
    return Hint(refusal.cause, "; ", refusal.hint) if refusal.hint else refusal.cause


def _raise_if_in_use(path: str) -> None:
    lock_exclusive(path).release()


def _size_problem(seen: DeviceScan, member: Member, size_sectors: int) -> Refusal | None:
    needed_kib = (member.data_offset_sectors + size_sectors) // 2
    if seen.size_bytes // 1024 >= needed_kib:
        return None
    return round_refusal(
        f"{seen.path} has {seen.size_bytes // 1024}K on this host, and {needed_kib}K are needed; "
        "rescan the disk (rescan-scsi-bus.sh -s, multipathd resize map)"
    )


def _matches_claim(seen: DeviceScan, claim: DeviceClaim) -> bool:
    if not claim.nonce:
        return seen.device == claim.device
    nonce = seen.nonce
    return nonce is not None and (str(nonce.device), nonce.value) == (claim.device, claim.nonce)


def _plain_md_problem(seen: DeviceScan, claim: DeviceClaim) -> Refusal | None:
    if claim.nonce or seen.plain_md_problem is None:
        return None
    return round_refusal(seen.plain_md_problem)


def _path_mismatch(seen: DeviceScan, claim: DeviceClaim) -> Refusal | None:
    try:
        right = not claim.path or identity_of(claim.path) == seen.identity
    except errors.MembersError as error:
        return round_refusal(str(error))
    if right:
        return None
    return round_refusal(
        f"{claim.path} is a different disk on the writer, known as {seen.path} on this node; "
        f"{STABLE_PATH_ADVICE}"
    )


def _duplicate_problem(claim: DeviceClaim, seen: Sequence[DeviceScan], what: str) -> Refusal:
    one, other = seen[0].path, seen[1].path
    advice = duplicate_device_advice(one, other)
    return round_refusal(f"{one} and {other} both show {what} of device {claim.device}: {advice}")
