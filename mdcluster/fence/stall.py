"""The longest write stall that a dead node can cause, and the limits of o2cb and sanlock."""

import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from mdcluster.config.settings import Settings
from mdcluster.core.model.hazards import Hazards
from mdcluster.core.rules.cluster.hazards import watchdog_defect
from mdcluster.core.timing import Timing
from mdcluster.fence.agent.metadata import AgentMetadata, seconds_as_ms
from mdcluster.fence.agent.suspended_guests import powers_on_first
from mdcluster.fence.build import settle_ms
from mdcluster.fence.provider import RESTART_GRACE_MS
from mdcluster.fence.watchdog.spared_wait import configured_spared_ms

RESUME_AFTER_FENCE_MS = 2_000
"""The assumed time from a dead writer's fence until writes to its suspended range resume."""
POWER_OFF_MS = 5_000
"""The assumed time for a fence agent to log in and cut the power."""
O2CB_HEARTBEAT_MS = 2_000
O2CB_THRESHOLD = 31
"""The default O2CB_HEARTBEAT_THRESHOLD. OCFS2 resets a host (threshold - 1) intervals after its
last disk heartbeat, so it tolerates a stall one interval shorter (fs/ocfs2/cluster/heartbeat.h)."""
SANLOCK_IO_TIMEOUT_S = 10
SANLOCK_STALL_MS_PER_TIMEOUT_S = 6_000
"""Tolerated stall per second of sanlock's `io_timeout`: leases last 8 timeouts, renewed every 2."""


def stall_ms_by_provider(
    settings: Settings, metadata: AgentMetadata, level: int, hazards: Hazards
) -> dict[str, int]:
    """Return the worst-case write stall with each fencing method, if its first attempt succeeds.

    In the worst case the writer dies, the first election fails, and the writer's connection closes
    as if only its daemon had exited. A host that reboots just before it would be fenced is left
    alone, which costs a wait of `write_settle_ms`. `level` is the feature level, or 0 if unknown.
    """
    timing, agent = settings.timing, settings.fence.agent
    start_ms = _wait_before_fence_ms(timing)
    reboot_ms = timing.write_settle_ms if settings.driver.kind == "kernel" else 0
    found = {}
    if settings.fence.reservations:
        # Assume a preemption without an abort, after which writes in flight must still land.
        found["reservation"] = start_ms + timing.probe_deadline_ms + timing.write_settle_ms
    if agent is not None and agent.nodes and not metadata.why_unusable(agent):
        runs = 2 if powers_on_first(agent, metadata, hazards) else 1
        found["agent"] = start_ms + max(
            seconds_as_ms(agent.options_of(node), "delay")
            + max(runs * metadata.deadline_ms(agent, node) + settle_ms(settings), reboot_ms)
            for node in agent.nodes
        )
    if timing.watchdog_fence_ms is not None and not watchdog_defect(hazards):
        found["watchdog"] = timing.watchdog_fence_ms - configured_spared_ms(settings, level)
    return {
        name: _two_elections_ms(timing) + ms + RESUME_AFTER_FENCE_MS for name, ms in found.items()
    }


def power_off_ms(settings: Settings, hazards: Hazards = ()) -> int | None:
    """Return the time until an isolated host is powered off or reset, or None if it never is."""
    timing, agent = settings.timing, settings.fence.agent
    has_watchdog = timing.watchdog_ms and not watchdog_defect(hazards)
    found = [timing.watchdog_reset_ms] if has_watchdog else []
    if agent is not None and agent.nodes:
        delay_ms = max(seconds_as_ms(agent.options_of(node), "delay") for node in agent.nodes)
        run_ms = POWER_OFF_MS * (2 if powers_on_first(agent, AgentMetadata(), hazards) else 1)
        found.append(_two_elections_ms(timing) + _wait_before_fence_ms(timing) + delay_ms + run_ms)
    return min(found, default=None)


def _wait_before_fence_ms(timing: Timing) -> int:
    return max(RESTART_GRACE_MS, timing.fence_delay_ms, timing.evict_ms)


def _two_elections_ms(timing: Timing) -> int:
    return 2 * (2 * timing.election_max_ms - timing.election_min_ms)


def longest_stall_ms(
    settings: Settings, metadata: AgentMetadata, level: int = 0, hazards: Hazards = ()
) -> int | None:
    """Return the longest write stall after a host with these hazards dies, or None if fencing is
    manual. A watchdog that counts cannot fail, so it bounds the stall whatever the others do."""
    found = stall_ms_by_provider(settings, metadata, level, hazards)
    return found.get("watchdog", max(found.values(), default=None))


def describe_stall(stall_ms: int | None) -> str:
    span = "unlimited without fencing" if stall_ms is None else f"{stall_ms} ms"
    return f"Longest write stall after the death of a host: {span}."


def o2cb_threshold_for(stall_ms: int) -> int:
    return -(-stall_ms // O2CB_HEARTBEAT_MS) + 2


def stall_warnings(
    stall_ms: int | None, limit_ms: int | None, root: Path, *, assume_stacks: bool = True
) -> Iterator[str]:
    """Warn if OCFS2's o2cb or sanlock would not survive a write stall of `stall_ms`.

    `limit_ms` is `fence.stall_limit_ms`. If it is unset and neither program is configured under
    `root`, `assume_stacks` applies their default timeouts, since either may be set up later.
    """
    threshold, io_timeout_s = _o2cb_threshold(root), _sanlock_io_timeout_s(root)
    in_use = bool(threshold or io_timeout_s or limit_ms)
    if stall_ms is None:
        if in_use:
            yield (
                "no fencing is configured: a dead host can stall writes until o2cb or sanlock "
                "resets the survivors; set up [fence] reservations, an agent or a watchdog"
            )
        return
    stall = f"a dead host can stall writes for {stall_ms / 1000:.0f} s"
    otherwise = ""
    if assume_stacks and not in_use:
        threshold, io_timeout_s = O2CB_THRESHOLD, SANLOCK_IO_TIMEOUT_S
        otherwise = f" (if you do not use it, set [fence] stall_limit_ms = {stall_ms})"
    if threshold and threshold < (needed := o2cb_threshold_for(stall_ms)):
        yield (
            f"{stall}, and OCFS2's o2cb resets the survivors after "
            f"{(threshold - 2) * O2CB_HEARTBEAT_MS // 1000} s: "
            f"set O2CB_HEARTBEAT_THRESHOLD={needed} or more on all nodes{otherwise}"
        )
    if limit_ms is not None:  # The setting wins over sanlock.conf, which lockspaces can override.
        if stall_ms > limit_ms:
            yield (
                f"{stall}, longer than [fence] stall_limit_ms = {limit_ms}: lower "
                "timing.watchdog_ms or fence.agent.deadline_ms, or use [fence] reservations"
            )
    elif io_timeout_s and stall_ms > io_timeout_s * SANLOCK_STALL_MS_PER_TIMEOUT_S:
        yield (
            f"{stall}, and sanlock gives up its leases after "
            f"{io_timeout_s * SANLOCK_STALL_MS_PER_TIMEOUT_S // 1000} s: set its io_timeout to "
            f"{-(-stall_ms // SANLOCK_STALL_MS_PER_TIMEOUT_S)} or more{otherwise}"
        )


def _o2cb_threshold(root: Path) -> int | None:
    running = _config_number(root, "sys/kernel/config/cluster/*/heartbeat/dead_threshold", "")
    if running or not any(root.glob("etc/ocfs2/cluster.conf")):
        return running
    files = ("etc/default/o2cb", "etc/sysconfig/o2cb")
    values = (_config_number(root, file, "O2CB_HEARTBEAT_THRESHOLD=") for file in files)
    return next(filter(None, values), O2CB_THRESHOLD)


def _sanlock_io_timeout_s(root: Path) -> int | None:
    configured = _config_number(root, "etc/sanlock/sanlock.conf", r"io_timeout\s*=\s*")
    return configured or (SANLOCK_IO_TIMEOUT_S if any(root.glob("run/sanlock")) else None)


def _config_number(root: Path, files: str, key: str) -> int | None:
    with suppress(OSError):
        for path in root.glob(files):
            text = path.read_text(errors="replace")
            if found := re.findall(rf"""(?m)^\s*{key}["']?([0-9]{{1,9}})""", text):
                return int(found[-1])
    return None
