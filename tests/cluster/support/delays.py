"""Random delays in daemons, to expose tests that depend on timing.

`MDCLUSTER_TEST_DELAYS=SEED`, or `=random`, switches them on for each daemon that `fork_server.py`
forks. The daemon then pauses now and then, before it handles events and before it syncs a file.
The seed fixes the sequence of pauses, but not the work that they interrupt.

The pauses use no signals, so they cannot wake a daemon that a test has frozen.
"""

import os
import random
import selectors
import threading
import time

from mdcluster.core.timing import Timing

ENV_VAR = "MDCLUSTER_TEST_DELAYS"
PAUSE_MAX_S = Timing().heartbeat_ms / 4 / 1000
"""A heartbeat can meet three pauses on its round trip, and is still in time."""
REST_S = PAUSE_MAX_S
"""The least time between two pauses, in which the daemon catches up."""
EVENT_CHANCE = 0.1
SYNC_CHANCE = 0.3


def choose_seed():
    """Return the seed, or '' without delays. Child processes inherit a seed drawn for `random`."""
    if os.environ.get(ENV_VAR) == "random":
        os.environ[ENV_VAR] = str(random.randrange(10**8))
    return os.environ.get(ENV_VAR, "")


class Pauses:
    """The pauses of one daemon. Its threads share them, so that their delays do not add up."""

    def __init__(self, seed, clock=time):
        self._rng, self._clock = random.Random(seed), clock
        self._lock = threading.Lock()
        self._rested_at_s = 0.0

    def maybe_pause(self, chance):
        with self._lock:
            now_s = self._clock.monotonic()
            if now_s < self._rested_at_s or self._rng.random() >= chance:
                return
            pause_s = self._rng.uniform(0, PAUSE_MAX_S)
            self._rested_at_s = now_s + pause_s + REST_S
        self._clock.sleep(pause_s)


def install(node):
    """Delay this process, which is about to run the daemon `node`, if the environment says so."""
    if not (seed := choose_seed()):
        return
    pauses = Pauses(f"{seed} {os.environ.get('PYTEST_CURRENT_TEST')} {node}")
    select, fdatasync = selectors.DefaultSelector.select, os.fdatasync

    def late_select(selector, timeout=None):
        ready = select(selector, timeout)
        pauses.maybe_pause(EVENT_CHANCE)
        return ready

    def late_fdatasync(fd):
        pauses.maybe_pause(SYNC_CHANCE)
        fdatasync(fd)

    selectors.DefaultSelector.select, os.fdatasync = late_select, late_fdatasync
