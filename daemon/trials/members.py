"""Finds the members that this node could not use if it had to start their array or fence on them.

It reads only the known paths of members, unless a disk has come or gone or a defect is known.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable
from functools import partial
from typing import Final

from mdcluster.core.model.array import ArrayState, Member
from mdcluster.core.model.ids import ZERO_VERSION, ArrayId, CommitVersion, DeviceId
from mdcluster.core.rules.copies.twins import Answer
from mdcluster.core.rules.failover.lifecycle import clipped
from mdcluster.core.rules.forecast.facts import Flaw, MemberDefect
from mdcluster.core.rules.old_copies import min_current_version
from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.members.disks.member_disks import MemberDisks
from mdcluster.members.disks.verifying import why_unusable
from mdcluster.members.write_trial import REFUSAL_ERRNOS, check_permissions, try_writing
from mdcluster.runtime.effects.reservations import MemberReservations
from mdcluster.scheduling.clock import boottime_ms
from mdcluster.scheduling.workers import IoTimeoutError

_PROOF_VALID_MS: Final = 600_000
"""How long a disk counts as the real member, and not as a clone, after it has shown the mark that
the array's owner wrote. The time is long because each new mark costs a write."""
_FAILOVER_PROOF_VALID_MS: Final = 50_000
"""The same time for the members of a failover. It is shorter because a clone can get the member's
device number, and a takeover would notice that, since it always asks for a new mark."""
_PARALLEL_MARKS: Final = 4
"""The most marks that the check asks for at once. `Membership` allows more calls than this, so
some stay free for the starts of arrays."""


class MemberCheck:
    def __init__(
        self,
        disks: MemberDisks,
        version_on_members: Callable[[ArrayId], CommitVersion],
        reservations: MemberReservations | None,
    ) -> None:
        self._disks, self._registry = disks, disks.registry
        self._version_on_members, self._reservations = version_on_members, reservations
        self._proofs_ms: dict[tuple[ArrayId | None, DeviceId, object], int] = {}  # by disk identity
        self._marks = asyncio.Semaphore(_PARALLEL_MARKS)

    def forget_proofs(self, arrays: Collection[ArrayId], age_ms: int = 0) -> None:
        """Forget that these arrays' disks were proved not to be clones, so that the next check
        tests them again. Proofs that are younger than `age_ms` are kept."""
        since_ms, proofs = boottime_ms() - age_ms, self._proofs_ms.items()
        self._proofs_ms = {key: ms for key, ms in proofs if key[0] not in arrays or ms > since_ms}

    async def defects(
        self, arrays: Iterable[ArrayState], moving: Collection[ArrayId]
    ) -> tuple[MemberDefect, ...]:
        """Return the defects of these arrays' members, with a trial of writing and a test for
        clones.
        `moving` has the arrays of the failovers, whose test for clones is repeated sooner."""
        self.forget_proofs(moving, _FAILOVER_PROOF_VALID_MS)
        return await self._defects(arrays, only_reads=False)

    async def defects_by_reading(self, arrays: Iterable[ArrayState]) -> tuple[MemberDefect, ...]:
        """Return the defects of these arrays' members, without a trial of writing or a test for
        clones. This misses a clone whose metadata is still up to date."""
        return await self._defects(arrays, only_reads=True)

    async def _defects(
        self, arrays: Iterable[ArrayState], *, only_reads: bool
    ) -> tuple[MemberDefect, ...]:
        members = {m.device: (state, m) for state in arrays for m in state.writable}
        if not members:
            return ()
        # The required versions are noted before the disks are read. Otherwise, a commit in between
        # would make a good member look like an old copy.
        least = {
            device: min_current_version(state, member, self._version_on_members(state.uuid))
            for device, (state, member) in members.items()
        }
        unopened = members.keys() - self._registry.disks_in_use().keys()
        await self._registry.scan_if_disks_changed()
        scans = await self._read(unopened)
        lost = {x for x in unopened if x not in scans or scans[x].device != x}
        if doubtful := lost | (members.keys() & {*self._registry.twins, *self._registry.absent}):
            await self._registry.scan(only=doubtful)
            scans |= await self._read(doubtful & unopened)
        found = [_defect(*members[x], scans.get(x), least[x]) for x in sorted(unopened)]
        defects = {one.device: one for one in found if one}
        for device in (unopened & self._registry.absent) - defects.keys():
            why = "another device, such as a logical volume, uses it there; see lsblk"
            defects[device] = MemberDefect(device, Flaw.UNREACHABLE, why)
        trial = check_permissions if only_reads else try_writing
        tried = (
            self._unwritable(x, one.path, trial) for x, one in scans.items() if x not in defects
        )
        defects |= {one.device: one for one in await asyncio.gather(*tried) if one}
        for device in self._registry.twins.keys() & members.keys():
            paths = " and ".join(self._registry.twins[device])
            defects[device] = MemberDefect(device, Flaw.TWIN, clipped(f"{paths} have one UUID"))
        readable = {device: seen for device, seen in scans.items() if device not in defects}
        for device in () if only_reads else await self._clones_among(readable):
            defects[device] = MemberDefect(device, Flaw.OLD_COPY, scans[device].path)
        usable = sorted(members.keys() - defects.keys())
        return (*(defects[x] for x in sorted(defects)), *await self._unreservable(usable))

    async def _read(self, devices: Iterable[DeviceId]) -> dict[DeviceId, DeviceScan]:
        paths = {device: path for device in devices if (path := self._registry.path_of(device))}
        scans = await self._registry.scan_devices(paths.values(), probe=False)
        return dict(zip(paths, scans, strict=True))

    async def _unwritable(
        self, device: DeviceId, path: str, trial: Callable[[str], None]
    ) -> MemberDefect | None:
        # The trial has its own queue, so that its hang would hold up no real write.
        key, deadline_ms = f"{path} (trial)", self._registry.deadline_ms
        try:
            await self._disks.workers.run(key, deadline_ms, partial(trial, path))
        except IoTimeoutError:
            return MemberDefect(device, Flaw.UNREACHABLE, "opening it for writing hangs")
        except OSError as error:
            flaw = Flaw.READ_ONLY if error.errno in REFUSAL_ERRNOS else Flaw.UNREACHABLE
            return MemberDefect(device, flaw, clipped(error.strerror or str(error)))
        return None

    async def _clones_among(self, scans: dict[DeviceId, DeviceScan]) -> list[DeviceId]:
        """Return the disks that are clones although their metadata is up to date.

        The nodes that run each disk's array are asked whether it is the member that they use,
        unless they have recently confirmed that.
        """
        now_ms = boottime_ms()
        proofs = self._proofs_ms.items()
        self._proofs_ms = {key: ms for key, ms in proofs if now_ms - ms < _PROOF_VALID_MS}
        keys = {device: (seen.array, device, seen.identity) for device, seen in scans.items()}
        new = {x: seen for x, seen in scans.items() if keys[x] not in self._proofs_ms}
        answers = await asyncio.gather(*map(self._ask_owners, new.values()))
        clones = []
        for (device, seen), answer in zip(new.items(), answers, strict=True):
            if seen.path in answer.clones:
                clones.append(device)
            elif not answer.is_missing:
                self._proofs_ms[keys[device]] = now_ms
        return clones

    async def _ask_owners(self, seen: DeviceScan) -> Answer:
        async with self._marks:
            return await self._disks.ask_owners(seen)

    async def _unreservable(self, devices: list[DeviceId]) -> list[MemberDefect]:
        if (reservations := self._reservations) is None:
            return []
        found = []
        for device in devices:
            why = reservations.problems.get(device, "")
            if self._registry.path_of(device) and not reservations.paths_of([device]):
                why = "[fence] reservations does not list it"
            found += [MemberDefect(device, Flaw.UNRESERVABLE, clipped(str(why)))] if why else []
            await asyncio.sleep(0)  # A thousand look-ups in a row would delay heartbeats.
        return found


def _defect(
    state: ArrayState, member: Member, seen: DeviceScan | None, least: CommitVersion
) -> MemberDefect | None:
    if seen is None or (seen.device != member.device and not seen.problem):
        return MemberDefect(member.device, Flaw.UNREACHABLE, "it is not among the disks there")
    if why := seen.problem or why_unusable(seen, state, member):
        return MemberDefect(member.device, Flaw.UNREACHABLE, clipped(str(why)))
    if member in state.in_sync and (seen.version or ZERO_VERSION) < least:
        return MemberDefect(member.device, Flaw.OLD_COPY, seen.path)
    return None
