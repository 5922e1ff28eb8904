"""Joint timings are safe beside the old timings and beside the new ones."""

import random
from itertools import product

from mdcluster.core.joint_timing import joint_timing_of
from mdcluster.core.timing import Timing, violations


def valid_timing(rng):
    while True:
        lease_ms = rng.randrange(300, 3000)
        election_ms = lease_ms + rng.randrange(500)
        timing = Timing(
            heartbeat_ms=lease_ms // 4,
            lease_ms=lease_ms,
            election_min_ms=election_ms,
            election_max_ms=election_ms + 800,
            io_lease_ms=rng.randrange(1600, 3100),
            grace_ms=rng.randrange(100, 9000),
            device_timeout_ms=rng.randrange(11_000, 90_000),
            watchdog_ms=20_000,
        )
        if not violations(timing):
            return timing


DEADLINE_PROPERTIES = {"lease_usable_ms", "io_lease_usable_ms", "watchdog_feed_ms"}


def test_every_derived_span_is_on_the_safe_side_of_both_timings():
    rng = random.Random(2)
    names = [name for name, value in vars(Timing).items() if isinstance(value, property)]
    assert set(names) > DEADLINE_PROPERTIES
    for _ in range(200):
        sides = valid_timing(rng), valid_timing(rng)
        for name, side in product(names, sides):
            in_force, own = getattr(joint_timing_of(*sides), name), getattr(side, name)
            assert in_force <= own if name in DEADLINE_PROPERTIES else in_force >= own, name


def test_every_wait_outlasts_the_deadline_that_it_covers():
    rng = random.Random(1)
    for _ in range(200):
        sides = valid_timing(rng), valid_timing(rng)
        for side in sides:
            for stops, waits in product((side, joint_timing_of(*sides)), repeat=2):
                waited_ms = min(waits.sticky_ms, waits.withhold_ms, waits.election_min_ms)
                assert side.max_true_ms(stops.lease_usable_ms) <= side.min_true_ms(waited_ms)
                fed_ms = stops.io_lease_usable_ms + stops.grace_ms
                landed_ms = fed_ms + 3 * side.watchdog_ms + side.device_timeout_ms
                assert landed_ms < waits.watchdog_fence_ms
                assert waits.write_settle_ms >= side.write_settle_ms
