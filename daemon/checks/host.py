"""Checks for host problems that would otherwise stay hidden until a node or a disk fails."""

from collections.abc import Iterator
from pathlib import Path
from typing import Final

from mdcluster.config.settings import PARTITIONS, Settings
from mdcluster.control.checkup import Finding, Topic, errors, warnings
from mdcluster.core.model.cures import mdcadm
from mdcluster.core.model.hazards import FenceHazard
from mdcluster.daemon.secret_files import exposures, node_secrets
from mdcluster.fence import checks
from mdcluster.fence.build import host_fencing_problems
from mdcluster.fence.hazards import host_hazards, watchdog_problems
from mdcluster.fence.stall import longest_stall_ms, stall_warnings
from mdcluster.host.blockdev import read_attribute
from mdcluster.md.kernel.device.array_device import (
    TESTED_KERNELS,
    kernel_version,
)
from mdcluster.members.discovery.device_scan import candidate_paths
from mdcluster.members.discovery.path_cache import PATH_CACHE_FILE, load_path_cache

ROOT = Path("/")
FIX: Final = mdcadm("--doctor", "--fix")


def findings(
    settings: Settings, settings_file: Path | None, *, assume_stacks: bool = True
) -> Iterator[Finding]:
    fence, metadata = settings.fence, checks.metadata_of(settings.fence.agent)
    yield from errors(Topic.FENCING, *host_fencing_problems(settings))
    hazards = host_hazards(settings)
    curable = tuple(one for one in hazards if one is not FenceHazard.VIRTUAL)  # That one is advice.
    yield from errors(Topic.FENCING, *(f"{x}, or run {FIX}" for x in watchdog_problems(curable)))
    if fence.agent is not None:
        yield from errors(Topic.FENCING, *checks.agent_warnings(fence.agent, metadata))
    yield from errors(Topic.KEYS, *exposures(node_secrets(settings, settings_file)))
    stall_ms = longest_stall_ms(settings, metadata, hazards=hazards)
    stalls = stall_warnings(stall_ms, fence.stall_limit_ms, ROOT, assume_stacks=assume_stacks)
    yield from warnings(Topic.TIMEOUTS, *stalls)
    late_writes = checks.timeout_warnings(settings, likely_members(settings))
    yield from errors(Topic.TIMEOUTS, *(f"{text}, or run {FIX}" for text in late_writes))
    must_be_listed = () if fence.reserve_all_members else known_members(settings)
    unfenced = checks.reservation_warnings(fence.reservations, must_be_listed)
    yield from errors(Topic.FENCING, *unfenced)
    if settings.driver.kind == "kernel":
        yield from errors(Topic.HOST, *_queue_timeout_problems())
        yield from warnings(Topic.HOST, *_kernel_panic_warnings())
        yield from warnings(Topic.VERSIONS, *_untested_kernel_warnings())


def _untested_kernel_warnings() -> Iterator[str]:
    if kernel_version() not in TESTED_KERNELS:
        running, *tested = (f"{a}.{b}" for a, b in (kernel_version(), *TESTED_KERNELS))
        yield (
            f"Linux {running} is an untested kernel (tested: {', '.join(tested)}); it "
            "starts arrays only after it has passed the self-test"
        )


def _queue_timeout_problems() -> Iterator[str]:
    risk = "a failing path to a member can lose acknowledged writes"
    timeout = ROOT / "sys/module/dm_multipath/parameters"
    if read_attribute(timeout, "queue_if_no_path_timeout_secs") not in ("", "0"):
        yield (
            f"dm_multipath.queue_if_no_path_timeout_secs is set, so while the daemon is down {risk}"
            f"; set it to 0, or run {FIX}"
        )


def _kernel_panic_warnings() -> Iterator[str]:
    """dm-multipath adds a fail-fast flag that blk_rq_set_mixed_merge does not expect."""
    panics = read_attribute(ROOT / "proc/sys/kernel", "panic_on_warn") not in ("", "0")
    if panics:
        yield (
            "kernel.panic_on_warn is set, and read-ahead through an error gate can cause a "
            f"harmless kernel warning, which would crash this host; set it to 0, or run {FIX}"
        )


def known_members(settings: Settings) -> list[str]:
    cached = load_path_cache(settings.paths.state_dir / PATH_CACHE_FILE)
    return list(candidate_paths((), cached.values()))


def likely_members(settings: Settings) -> list[str]:
    """Return the known members or, if there are none yet, the devices named in the settings."""
    named = [pattern for pattern in settings.driver.members if pattern != PARTITIONS]
    return known_members(settings) or list(candidate_paths(named))
