"""The doctor's estimate of the time from an owner's death until another host has its arrays."""

from collections.abc import Iterator, Sequence

from mdcluster.config.settings import Settings
from mdcluster.control.checkup import Finding, Topic, warnings
from mdcluster.core.rules._failover import takeover_delay_ms
from mdcluster.fence.build import settle_ms
from mdcluster.fence.pr_commands import Lun
from mdcluster.fence.stall import POWER_OFF_MS


def takeover_advice(settings: Settings, members: Sequence[str]) -> list[Finding]:
    """`members` are the paths of the failovers' disks. The quickest fencing method counts."""
    if not members or (quickest := min(_waits(settings, members), default=None)) is None:
        return []
    wait_ms, how = quickest
    total_s = (settings.timing.election_max_ms + wait_ms) / 1000
    text = f"after a host's loss, its failovers start elsewhere in about {total_s:.0f} s: {how}"
    return warnings(Topic.FENCING, text)


def _waits(settings: Settings, members: Sequence[str]) -> Iterator[tuple[int, str]]:
    timing, fence = settings.timing, settings.fence
    delay_ms, providers = takeover_delay_ms(timing), fence.providers(settings.driver.kind)
    if "reservation" in providers:
        aborts = fence.preempt_abort
        if aborts is None:
            aborts = all(Lun(path).can_abort for path in members)
        if aborts:
            yield delay_ms, "the storage is asked to abort that host's commands"
        else:
            how = "its commands are not aborted on this storage, so device_timeout_ms must pass"
            yield delay_ms + timing.write_settle_ms, how
    if "agent" in providers:
        how = "the fence agent must switch it off, and settle_ms must pass"
        yield delay_ms + POWER_OFF_MS + settle_ms(settings), how
    if "watchdog" in providers and timing.watchdog_fence_ms is not None:
        yield timing.watchdog_fence_ms, "its watchdog must reset it; reservations are quicker"
