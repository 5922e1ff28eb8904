"""The deadline until which this host's watchdog may be fed.

Fencing by time relies on this guarantee: a host that may access an array stops feeding `grace_ms`
after the end of its latest I/O lease. The writer counts from the last lease request that it could
grant, so the reset comes before the writer's wait has ended. The grace period lets writes drain.
The reset is needed even with writes suspended, because md cannot suspend reads. Feeding may resume
with a new lease, since the writer then counts from that request and grants nothing once it has
declared the incarnation fenced.

A harmless incarnation may feed without limit, even without a writer. It is harmless if:

* no array is running, starting or stopping here, and no known entry lists the incarnation;
* no unknown entry can list it, because each `Prepare` for a start that it answered was abandoned
  or followed by a newer state;
* none of its metadata writes is in flight.

A harmless incarnation can be declared fenced without being reset. That is safe because it runs
nothing, and a message that could start an array is lost with its connection much earlier.
"""

from mdcluster.core.effects import ALWAYS, AllowFeeding
from mdcluster.core.env import Env
from mdcluster.core.local.replica import Replica
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import ARRAYS_MAX, ZERO_VERSION, ArrayId, CommitVersion
from mdcluster.core.quorum.stable_state import StableState

PREPARED_STARTS_MAX = 2 * ARRAYS_MAX
"""The most pending array starts to track. After an overflow, feeding always needs an I/O lease."""


class WatchdogDeadline:
    def __init__(self, env: Env, stable_state: StableState, replica: Replica) -> None:
        self._env = env
        self._stable_state = stable_state
        self._replica = replica
        # For each array, the last round that prepared its start, and its commit version back then.
        self._prepared_starts: dict[ArrayId, tuple[int, CommitVersion]] = {}
        self._lost_track_of_starts = False
        self._leased_until_ms = 0
        self._feed_until_ms: int | None = None

    def note_start_prepared(self, op: int, array: ArrayId) -> None:
        """Note that this node has offered to run the array, so a commit may list it."""
        if len(self._prepared_starts) >= PREPARED_STARTS_MAX:
            self._prepared_starts = {
                a: p for a, p in self._prepared_starts.items() if self._known_version(a) <= p[1]
            }
        if len(self._prepared_starts) >= PREPARED_STARTS_MAX:
            self._lost_track_of_starts = True
            return
        latest, version = self._prepared_starts.get(array, (0, ZERO_VERSION))
        if op > latest or self._known_version(array) > version:
            self._prepared_starts[array] = op, self._known_version(array)

    def on_round_abandoned(self, op: int) -> None:
        """Forget the array start that round `op` prepared, unless a later round prepared it too."""
        for array, (latest, _) in list(self._prepared_starts.items()):
            if latest == op:
                del self._prepared_starts[array]

    @property
    def has_fed(self) -> bool:
        """Whether feeding is already allowed at this time, so that the watchdog counts as fed."""
        return not self._env.timing.watchdog_ms or self._env.now_ms < (self._feed_until_ms or 0)

    def update(self, io_lease_until_ms: int, *, writing: bool = False) -> None:
        """Emit the feeding deadline if it changed. Call this before a step's messages are sent.
        `writing` means that a metadata or sync write is in flight."""
        timing = self._env.timing
        if not timing.watchdog_ms:
            return
        self._leased_until_ms = max(self._leased_until_ms, io_lease_until_ms)
        until_ms = self._leased_until_ms + timing.grace_ms if self._leased_until_ms else 0
        if self._cannot_access_arrays() and not writing:
            until_ms = ALWAYS
        if until_ms != self._feed_until_ms:
            self._feed_until_ms = until_ms
            self._env.emit(AllowFeeding(until_ms))

    def _cannot_access_arrays(self) -> bool:
        for array, (_, version) in list(self._prepared_starts.items()):
            if self._known_version(array) <= version:
                return False
            del self._prepared_starts[array]  # a newer commit shows if this node runs the array
        return (
            not self._lost_track_of_starts
            and not self._replica.has_pending_work
            and not self._is_listed_as_running()
        )

    def _is_listed_as_running(self) -> bool:
        if any(self._env.me in state.running for state in self._replica.states.values()):
            return True
        states: list[ArrayState] = []
        for key, entry in self._stable_state.entries.items():
            if entry.version > self._replica.applied.get(key, ZERO_VERSION):
                states += [entry.state] if isinstance(entry.state, ArrayState) else []
        return any(self._env.me in state.running for state in states)

    def _known_version(self, array: ArrayId) -> CommitVersion:
        return max(
            self._stable_state.version(array), self._replica.applied.get(array, ZERO_VERSION)
        )
