"""The write caches of new members, which must be off or declared protected, and the cures."""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import (
    AddMember,
    AdoptArray,
    CreateArray,
    NewMember,
    SetProtectedCache,
)
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.protected_caches import with_protected_caches
from mdcluster.errors import RequestError
from mdcluster.fence.reservations.linux_target import may_be_linux_target
from mdcluster.host.caches import members, nvme
from mdcluster.host.caches.verdict import CacheState
from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.requests.change_request import ChangeRequest, Changes
from mdcluster.requests.names import find_member
from mdcluster.scheduling.workers import Workers


def new_members(requests: Sequence[ChangeRequest]) -> Iterator[NewMember]:
    for change in (request.change for request in requests):
        if isinstance(change, CreateArray | AdoptArray):
            yield from change.members
        elif isinstance(change, AddMember):
            yield change.member


def with_declarations(
    requests: Changes,
    declared: Sequence[tuple[DeviceScan, bool]],
    state: ArrayState | None,
    paths: Mapping[DeviceId, str],
) -> Changes:
    """Record whether the cache of each `declared` disk is protected. It is one of the request's new
    members, or a member of `state`. `paths` has the members' paths on this node."""
    new, protected, first = list(new_members(requests)), set(), []
    for seen, on in declared:
        if member := next((m for m in new if m.path in (seen.path, seen.stable_path)), None):
            protected |= {member.device} if on else set()
        elif state is None:
            raise RequestError(f"--protected-cache names {seen.path}, which is not a new member")
        else:
            known = replace(state, members=(*state.members, *state.removed))
            device = find_member(known, seen.path, paths, seen).device
            first.append(ChangeRequest(SetProtectedCache(state.uuid, device, on)))
    changed = (replace(x, change=with_protected_caches(x.change, protected)) for x in requests)
    return (*first, *changed)


async def switch_off_new_caches(requests: Changes, workers: Workers, *, dry_run: bool) -> str:
    """Switch off the caches of the new members, and return a note of the changes for the user.
    Raise RequestError if a cache stays on, or if no path of a member tells."""
    paths = [member.path for member in new_members(requests) if not member.protected_cache]
    calls = (members.switch_off(x, workers, members.COMMAND_WAIT_MS, trial=dry_run) for x in paths)
    found = dict(zip(paths, await asyncio.gather(*calls), strict=True))
    switched = ", ".join(x for x in paths if CacheState.SWITCHED_OFF in found[x].values())
    done = "this switches" if dry_run else "switched"
    note = switched and f"{done} off the write cache of {switched}, so writes may be slower"
    if refusal := _refusal(found):
        cause = f"{note}; but {refusal.cause}" if note and not dry_run else refusal.cause
        raise RequestError(Refusal(refusal.code, cause, refusal.hint))
    return note


def _refusal(found: Mapping[str, members.Caches]) -> Refusal | None:
    kept = {path: disk for path, caches in found.items() if (disk := caching_disk(caches))}
    if kept:
        options = " ".join(f"--protected-cache={path}" for path in kept)
        cures = dict.fromkeys(storage_cure(disk, f"add {options}") for disk in kept.values())
        return Refusal(Code.INVALID, kept_on_text(", ".join(kept)), "; ".join(cures))
    for path, caches in found.items():
        if set(caches.values()) == {CacheState.NO_ANSWER}:
            cause = f"{path} does not say whether its write cache is on"
            return Refusal(Code.UNAVAILABLE, cause, "see the kernel log, and try again")
    return None


def caching_disk(caches: members.Caches) -> Path | None:
    return next((disk for disk, state in caches.items() if state is CacheState.KEPT_ON), None)


def kept_on_text(paths: str) -> str:
    return (
        f"the write cache of {paths} cannot be switched off from this host, so a power cut of the "
        "storage would lose synced writes"
    )


def storage_cure(disk: Path, declaration: str) -> str:
    """Return the cure for a disk that keeps its cache on. `declaration` is the step that declares
    the cache protected."""
    if any(map(nvme.is_linux_target, nvme.controllers_of(disk))):
        return (
            "Linux's NVMe target always reports a cache: on the target, export a block device with "
            "buffered_io=0, switch that device's cache off at every boot (sdparm --clear=WCE "
            f"--save DISK, or nvme set-feature DISK -f 6 -v 0), and then {declaration}"
        )
    otherwise = f"only if a battery or flash protects the cache, {declaration}"
    if may_be_linux_target(disk):
        return (
            "Linux's SCSI target reports the cache of its backstore: while no array uses the LUN "
            "(--fail a member first, and --re-add it afterwards), run echo write through | tee "
            "/sys/block/DISK/device/scsi_disk/*/cache_type on the target for the disk of a block "
            "backstore, or export the device with targetcli /backstores/fileio create NAME DEVICE "
            "write_back=false; then run iscsiadm -m session --rescan and multipath -r on every "
            f"host, or the LUN rejects its writes; {otherwise}"
        )
    return f"switch the cache off at the storage; {otherwise}"
