"""The check of invariant 12: a node's reported health agrees with how its md treats writes."""

from mdcluster.control.arrays import Health
from mdcluster.core.rules.geometry import array_size_sectors
from mdcluster.status import views
from mdcluster.status.health import HealthAssessment
from tests.sim.excuses import Excuse
from tests.sim.layout import layout_of

GRACE_US = 1_500_000
"""How long writes may be blocked before the node must report it. Shorter waits are normal."""


def reported_health(host, uuid):
    """Return the array's health as this node alone sees it. Peers' data can only make it worse."""
    view = host.core.view()
    state = next((state for state in views.array_states(view) if state.uuid == uuid), None)
    return state and HealthAssessment(view, views.named_waits(view), {}).rate_array(state)


class HealthCheck:
    def __init__(self, world):
        self._world = world
        self._blocked_us = {}
        self._drained_us = {}  # by host: the first check since its effect queue was last busy

    def periodic(self):
        """Check that blocked arrays are reported."""
        world, blocked = self._world, []
        for host in (h for h in world.hosts if h.up and not (h.frozen or h.spectator)):
            if host.effect_queue:
                self._drained_us.pop(host, None)
            else:
                self._drained_us.setdefault(host, world.now_us)
            for array in host.md.arrays.values():
                if array.is_held or not array.started or not array.clean:
                    blocked.append((host, host.starts, array.uuid, array.activations))
        self._blocked_us = {key: self._blocked_us.get(key, world.now_us) for key in blocked}
        for key, since_us in self._blocked_us.items():
            host, _, uuid, _ = key
            if since_us == world.now_us or not (found := reported_health(host, uuid)):
                continue
            if found.health is Health.BLOCKED:
                world.event_counts["blocked arrays reported"] += 1
                self._blocked_us[key] = world.now_us
            elif world.now_us - since_us > GRACE_US:
                what = f"(12) writes to {uuid} wait on {host.name}: {found}"
                if world.now_us - self._drained_us.get(host, world.now_us) > GRACE_US:
                    world.check.fail(what)
                world.check.excuses.grant(Excuse.BUSY_JOURNAL, key, what)

    def check_settled(self, state):
        """Check that a settled array is reported as healthy, unless it lacks data or redundancy."""
        # An unreadable range stays listed beyond the end of a shrunk array, where it is harmless.
        lost = any(lo < array_size_sectors(state) for lo, _ in state.unreadable)
        lacks = (
            state.degraded or lost or state.suspect_ranges or _has_single_point_of_failure(state)
        )
        expected = Health.DEGRADED if lacks else Health.HEALTHY
        for host in (h for h in self._world.hosts if h.up and state.uuid in h.md.arrays):
            if (
                not host.spectator
                and (found := reported_health(host, state.uuid)).health != expected
            ):
                self._world.check.fail(f"(12) {host.name} serves {state.uuid}, but says {found}")


def _has_single_point_of_failure(state):
    """Whether some block has all its in-sync copies on one member or at one site."""
    places = {m.role: m.site or m.device for m in state.in_sync}
    return any(
        len({places[role] for role in roles}) < 2 for roles in layout_of(state).mirror_groups
    )
