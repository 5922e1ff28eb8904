"""Which settings a reload puts into force. The others are read only at the start."""

from dataclasses import replace

from mdcluster.config.fencing import Fencing
from mdcluster.config.settings import Settings
from mdcluster.daemon.timings import READ_AT_START


def reloadable_part(running: Settings, new: Settings) -> Settings:
    """The settings of a daemon that ran with `running` and has reloaded `new`."""
    at_start = {name: getattr(running.timing, name) for name in READ_AT_START}
    same_watchdog = running.timing.watchdog_ms == new.timing.watchdog_ms
    return replace(
        running,
        resync=new.resync,
        sites=new.sites,
        quorum=new.quorum,
        timing=replace(new.timing, **at_start) if same_watchdog else running.timing,
        fence=_fencing(running, new),
    )


def _fencing(running: Settings, new: Settings) -> Fencing:
    """A watchdog, and whether there are reservations, concern the arrays that already run."""
    old, fence = running.fence, new.fence
    same_kinds = (bool(old.reservations), old.watchdog, running.driver.kind) == (
        bool(fence.reservations),
        fence.watchdog,
        new.driver.kind,
    )
    return fence if same_kinds else old
