"""The cases in which a checker sees what its invariant forbids, and lets it pass.

A checker does that only through `Excuses.grant`, and the forecast's oracle by adding to an
`Excuse.counter`. So each excuse is counted, and is capped both for one case and for a whole run.
`test_excuses.py` requires a planted bug for each.
"""

from collections import Counter
from enum import Enum
from typing import NamedTuple

COUNT_ALWAYS_ALLOWED = 2
"""A few seeds are too few to judge a share."""
A_MINUTE_OF_CHECKS = 200
"""The periodic checks run every 300 ms."""


class Terms(NamedTuple):
    text: str
    uses_max: int  # for one case in one seed, such as for one write
    share_max: float  # of a whole run's count of `whole`
    whole: str = "seeds"


class Excuse(Enum):
    LATE_SUPERBLOCK = Terms("(2) a former writer's superblock lands late", 1, 0.02)
    UNRECORDED_FAILURE = Terms("(5) a failure is applied before a disk shows it", 100, 0.2)
    REPAIR_AFTER_CRASH = Terms("(5) a repair after a crash keeps the damaged copy", 1, 0.02)
    RELEASED_GATE = Terms("(6) only a released gate keeps a fenced host out", 20, 0.01)
    LOST_BIT = Terms("(6) copies differ until a crash's repair", A_MINUTE_OF_CHECKS, 0.2)
    TORN_WITHOUT_BITMAP = Terms("(6) copies differ until a fence", A_MINUTE_OF_CHECKS, 0.1)
    FAILED_WRITE = Terms("(6) copies differ after a write that failed", 1, 0.05)
    NEW_READ_ORDER = Terms("(7) a write vanishes as a trust or a vote changes", 1, 0.01)
    FIRST_MEMBER_FAILED = Terms("(7) a write vanishes with the first member", 1, 0.05)
    RECOVERED_MEMBER = Terms("(7) a write vanishes as a member has recovered", 1, 0.01)
    LAGGING_READER = Terms("(7) a node that lags reads another member", 100, 0.05)
    LATE_STOP = Terms("(9) a daemon stops only at its time limit", 1, 0.3)
    BUSY_JOURNAL = Terms("(12) a node waits for its journal", A_MINUTE_OF_CHECKS, 0.08)
    AVOIDED_STOP = Terms("a forecast stop does not happen", 1, 0.05, "forecast stops")
    SLOWER_ELECTION = Terms("a time holds only for a slower election", 1, 0.02, "survivals")
    REPEATED_ELECTION = Terms("a repeated election misses a time", 1, 0.005, "survivals")

    @property
    def counter(self):
        """The name under which a run counts the seeds, or the forecasts, that needed the excuse."""
        return f"excused: {self.value.text}"

    def allowed(self, counts):
        return max(COUNT_ALWAYS_ALLOWED, int(self.value.share_max * counts[self.value.whole]))


OF_FORECASTS = tuple(one for one in Excuse if one.value.whole != "seeds")
OF_INVARIANTS = tuple(one for one in Excuse if one not in OF_FORECASTS)


class Excuses:
    """The excuses of one seed."""

    def __init__(self, world):
        self._world = world
        self.uses = Counter()  # by excuse and case

    def grant(self, excuse, case, what):
        """Let `what` pass, unless `case` has used up the excuse."""
        self._world.log(None, "excuses:", what)
        self._world.event_counts[excuse.counter] = 1
        self.uses[excuse, case] += 1
        if self.uses[excuse, case] > (most := excuse.value.uses_max):
            times = "once" if most == 1 else f"{most} times"
            self._world.check.fail(f"{what}; that is excused only {times}")


def over_their_caps(counts):
    """Describe each excuse that a run with these counts has needed too often."""
    return [
        f"{one.counter}: {counts[one.counter]} times, at most {one.allowed(counts)} allowed"
        for one in Excuse
        if counts[one.counter] > one.allowed(counts)
    ]


def table(excuses, counts):
    return "\n".join(
        f"  {one.counter:64} {counts[one.counter]:>5}, at most {one.allowed(counts)}"
        for one in excuses
    )
