"""Findings that leave the doctor's exit code alone, because a host loses nothing by them.

The calls block.
"""

import math
import os
import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence

from mdcluster.config.settings import PolicySettings, Settings
from mdcluster.control.checkup import Finding, Topic, warnings
from mdcluster.control.write_waits import SHORTER_WAIT_TEXT, UNABORTED_TEXT
from mdcluster.core.model.hazards import FenceHazard
from mdcluster.core.rules.cluster.hazards import watchdog_defect
from mdcluster.core.rules.forecast.facts import FenceMethod, Provider
from mdcluster.core.rules.forecast.fences import confirmed_ms, released_ms
from mdcluster.core.watchdog_wait import spared_ms
from mdcluster.daemon.checks import host
from mdcluster.daemon.checks.host import FIX, known_members
from mdcluster.daemon.tuning.stalls import long_stalls, nvme_deletions
from mdcluster.fence.hazards import host_hazards, is_virtual_machine, watchdog_problems
from mdcluster.fence.methods import fence_methods
from mdcluster.fence.reservations.power_loss import why_forgetful
from mdcluster.fence.reservations.registrations import devices_matching
from mdcluster.host import blockdev
from mdcluster.md.kernel.device.array_device import OLDEST_KERNEL_SERIES, kernel_version

_NAMES_MAX = 8


def advice(settings: Settings, members: Sequence[str] | None = None) -> Iterator[Finding]:
    """Yield all advice on this host. Without `members`, examine the remembered ones."""
    members = known_members(settings) if members is None else members
    yield from warnings(Topic.TIMEOUTS, *_stalls(members), *_deletions(members))
    yield from warnings(Topic.FENCING, *_virtual_watchdog(settings))
    yield from manual_advice(settings, members)


def daemon_advice(settings: Settings, members: Sequence[str] | None = None) -> Iterator[Finding]:
    """Like `advice`, but also examine the calling process, which must be the daemon."""
    yield from advice(settings, members)
    if settings.driver.kind == "kernel":  # The embedded driver is meant to run without root.
        yield from warnings(Topic.HOST, *_refused_resources())


def manual_advice(settings: Settings, members: Sequence[str]) -> Iterator[Finding]:
    """Yield the advice that a plan of `--setup` or `--fix` adds to its warnings."""
    if listed := settings.fence.reservations:
        yield from warnings(Topic.FENCING, *_volatile_keys([*listed, *members]))
    if settings.driver.kind == "kernel":
        yield from warnings(Topic.PATHS, *_nvme_failover(settings, members))
        yield from warnings(Topic.VERSIONS, *_vendor_kernel())


def _stalls(members: Sequence[str]) -> Iterator[str]:
    groups = defaultdict(set)
    for member, stall in long_stalls(members):
        groups[stall.setting, stall.wait_s, bool(stall.fix)].add(member)
    for (setting, wait_s, has_fix), names in groups.items():
        wait = "for ever" if math.isinf(wait_s) else f"for {wait_s} s"
        yield (
            f"{setting} lets I/O to {_listed(names)} wait {wait}, so a dead storage box can stall "
            f"the array; {f'run {FIX}' if has_fix else 'lower that timeout'}"
        )


def _deletions(members: Sequence[str]) -> Iterator[str]:
    groups = defaultdict(set)
    for member, deletion in nvme_deletions(members):
        groups[deletion.after_s, bool(deletion.fixes)].add(member)
    for (after_s, has_fix), names in groups.items():
        yield (
            f"NVMe's ctrl_loss_tmo lets Linux delete {_listed(names)} after {after_s} s without a "
            "connection, so a storage box that was away for longer does not return by itself; "
            f"{f'run {FIX}' if has_fix else 'set it to -1, and set fast_io_fail_tmo'}"
        )


def _virtual_watchdog(settings: Settings) -> Iterator[str]:
    """This is no error, because all nodes need a watchdog if one does, even one that only votes."""
    if settings.fence.watchdog and is_virtual_machine():
        yield from watchdog_problems((FenceHazard.VIRTUAL,))


def _volatile_keys(patterns: Sequence[str]) -> Iterator[str]:
    groups = defaultdict(list)
    for path in devices_matching(patterns).values():
        if why := why_forgetful(path):
            groups[why].append(path)
    for why, paths in groups.items():
        yield f"reservations cannot fence on {_listed(paths)}: {why}"


def _nvme_failover(settings: Settings, members: Sequence[str]) -> Iterator[str]:
    retry_ms = settings.policy.path_retry_ms
    if retry_ms > PolicySettings().path_retry_ms:
        return
    if names := [path for path in members if _has_native_multipath(path)]:
        yield (
            f"error gates turn off NVMe's own retries and path changes for {_listed(names)}, and "
            f"retry for only {retry_ms} ms, so a slower failover fails the member; "
            "raise [policy] path_retry_ms above the time of a controller's takeover"
        )


def _has_native_multipath(path: str) -> bool:
    device = blockdev.sysfs_dir(path)
    disks = blockdev.disks_below(device) if device else ()
    return any(len(list(disk.glob("device/nvme*/state"))) > 1 for disk in disks)


def _vendor_kernel() -> Iterator[str]:
    if kernel_version() < OLDEST_KERNEL_SERIES:
        yield (
            "this kernel gets the work-arounds for old md by its version number, whatever its "
            "vendor has backported, so syncs can be slower; use Linux 6.12"
        )


def _refused_resources() -> Iterator[str]:
    if os.sched_getscheduler(os.getpid()) != os.SCHED_RR:
        yield (
            "mdclusterd was refused real-time priority, so a busy host can be fenced; give its "
            "service CAP_SYS_NICE and its cgroup real-time CPU time (cpu.rt_runtime_us), and "
            "restart it"
        )
    if re.search(r"(?m)^VmLck:\s+0 ", blockdev.read_attribute(host.ROOT, "proc/self/status")):
        yield (
            "mdclusterd could not lock its memory, so a host that is short of memory can hang; "
            "give its service LimitMEMLOCK=infinity, and restart it"
        )


def _listed(names: Collection[str]) -> str:
    shown = ", ".join(sorted(names)[:_NAMES_MAX])
    return f"{shown} and {len(names) - _NAMES_MAX} more" if len(names) > _NAMES_MAX else shown


def takeover_advice(settings: Settings, members: Sequence[str], level: int) -> list[Finding]:
    """Estimate the time from an owner's death until another host has its arrays.
    `members` are the paths of the failovers' disks. The quickest fencing method counts."""
    waits = _takeover_waits(settings, members, level)
    if not members or (quickest := min(waits, default=None)) is None:
        return []
    wait_ms, how = quickest
    total_s = wait_ms / 1000
    text = f"after a host's loss, its failovers start elsewhere in about {total_s:.0f} s: {how}"
    return warnings(Topic.FENCING, text)


def _takeover_waits(
    settings: Settings, members: Sequence[str], level: int
) -> Iterator[tuple[int, str]]:
    timing, elected_ms = settings.timing, settings.timing.election_max_ms
    hazards = host_hazards(settings)
    for method in fence_methods(settings, members, hazards):
        if method.provider is Provider.WATCHDOG and watchdog_defect(hazards):
            continue
        if how := _how_it_fences(method):
            fenced_ms = confirmed_ms(
                timing, method, elected_ms, was_writer=False, spared_ms=spared_ms(timing, level)
            )
            yield released_ms(timing, elected_ms, fenced_ms), how


def _how_it_fences(method: FenceMethod) -> str:
    match method.provider:
        case Provider.RESERVATION if method.action_ms:
            return f"{UNABORTED_TEXT}; {SHORTER_WAIT_TEXT}"
        case Provider.RESERVATION:
            return "the storage is asked to abort that host's commands"
        case Provider.AGENT:
            return "the fence agent must switch it off, and settle_ms must pass"
        case Provider.WATCHDOG:
            return "its watchdog must reset it; reservations are quicker"
    return ""
