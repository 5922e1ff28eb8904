"""The settings that a reload can change. All other settings are read only at start-up."""

from dataclasses import replace

from mdcluster.config.fencing import FenceSettings
from mdcluster.config.settings import Settings
from mdcluster.daemon.timings import NON_RELOADABLE_TIMINGS


def settings_after_reload(running: Settings, new: Settings) -> Settings:
    at_start = {name: getattr(running.timing, name) for name in NON_RELOADABLE_TIMINGS}
    same_watchdog = running.timing.watchdog_ms == new.timing.watchdog_ms
    return replace(
        running,
        resync=new.resync,
        failover=new.failover,
        sites=new.sites,
        network=new.network,
        quorum=new.quorum,
        timing=replace(new.timing, **at_start) if same_watchdog else running.timing,
        fence=_reloadable_fencing(running, new),
    )


def _reloadable_fencing(running: Settings, new: Settings) -> FenceSettings:
    """Keep the old `[fence]` if the watchdog, the driver or the use of reservations has changed,
    because running arrays depend on all three."""
    old, fence = running.fence, new.fence
    same_kinds = old.watchdog == fence.watchdog and running.driver.kind == new.driver.kind
    same_kinds &= bool(old.reservations) == bool(fence.reservations)
    return fence if same_kinds else old
