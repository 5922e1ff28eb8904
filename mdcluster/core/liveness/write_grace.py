"""The short time in which arrays keep writing without an I/O lease, so that a restart of the daemon
and a change of the writer are invisible.

No fence relies on the suspension that follows the end of a lease, because a killed daemon suspends
nothing. Fences rely on a reset, a power switch, a reservation or the end of the process. The
watchdog's feeds, the services and the reservation keys all still need the lease itself. The grace
therefore allows only writes that the protocol has to expect anyway:

* A writer that gives up its role with a valid lease keeps writing for one I/O lease. It could have
  granted a follower that lease at the same moment, and the next writer counts every lease from the
  start of its own term, which is later.
* A node that is elected while it has an I/O lease keeps writing for one more. Its own lease counts
  only once it has committed every entry again, and no array should wait for all the others. The
  valid lease shows that no writer has evicted it so far.
* A restarted daemon leaves a *steady* array alone for one I/O lease. The array then does what it
  did while no daemon ran, as if this one had started later. The daemon confirms nothing in the
  meantime, so commits and syncs wait for it, as they do for an absent one.

An array is steady if md was taking its writes, had nothing suspended and no failure pending, and
`is_steady` holds. md keeps a suspended range without a daemon. So if the range is empty, the
earlier daemon has left no promise to a sync, and the new daemon need not suspend everything to keep
one. The stored state must also list this incarnation, since another host may otherwise own the
array by now. Any other inherited array stays suspended until the writer has dealt with it.

The grace only postpones the suspension of all writes. A sync's range and a member failure block
writes as usual. It ends early if this node learns that it is locked out of a disk.
"""

from collections.abc import Iterable, Mapping

from mdcluster.core.env import Env
from mdcluster.core.model.array import ArrayState, MemberState
from mdcluster.core.model.ids import ArrayId, DeviceId


def is_steady(stored: ArrayState, in_sync_by_device: Mapping[DeviceId, bool]) -> bool:
    """Return whether an array's stored state has no change under way, and has the same members as
    md. The stored state may be newer than the last one that the earlier daemon applied."""
    members = {m.device: m.state is MemberState.IN_SYNC for m in stored.writable}
    is_changing = stored.sync or stored.is_splitting or stored.old_size_sectors is not None
    return members == in_sync_by_device and not (is_changing or stored.readonly)


class WriteGrace:
    def __init__(self, env: Env) -> None:
        self._env = env
        self._arrays: tuple[ArrayId, ...] = ()
        self.until_ms = 0

    def begin(self, arrays: Iterable[ArrayId]) -> None:
        self._arrays = tuple(sorted(arrays))
        self.until_ms = self._env.now_ms + self._env.timing.io_lease_usable_ms

    def end(self) -> None:
        self._arrays = ()

    @property
    def arrays(self) -> tuple[ArrayId, ...]:
        """The arrays that may write now, even if this node has no I/O lease."""
        return self._arrays if self._env.now_ms < self.until_ms else ()
