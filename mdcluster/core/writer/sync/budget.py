"""The sharing of the cluster's `SyncBudget` between syncs: who copies, and how fast.

Every due sync is begun and committed as if it were alone. The budget only delays its windows, so
no rule here affects safety. A sync that has to wait suspends no writes.

* The most urgent syncs get a turn, as long as they fit the cap and share no disk.
* Under a total rate only equally urgent syncs run, as any other would slow them down.
* A sync loses its turn to a more urgent one after its current window, but never to an equal one.
* A sync that cannot use its turn, because it is paused, failing or stuck, does not keep it.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from mdcluster.core.model.array import SCRUB_KINDS, ArrayState, SyncKind
from mdcluster.core.model.cluster import SyncBudget
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.rules.geometry import mirror_sets

Rank = tuple[int, ...]
"""The urgency of a sync. The lowest rank goes first."""


def rank_of(state: ArrayState) -> Rank:
    """Put a dead node's dirty chunks first, then the arrays with the fewest copies, then checks."""
    sync = state.sync
    assert sync is not None
    if sync.kind is SyncKind.BITMAP:
        return (0,)
    if sync.kind in SCRUB_KINDS and not sync.span:
        return 2, sync.background, sync.kind is SyncKind.CHECK
    roles = {member.role for member in state.in_sync}
    copies = min(len(roles & x) for x in mirror_sets(state.level, state.layout, state.raid_disks))
    if sync.span:
        copies -= 1  # A bad sector is one copy less.
    # In a resync every member already takes the new writes.
    return 1, copies, sync.kind is SyncKind.RESYNC


class Contender(NamedTuple):
    """A sync that is ready to copy. Contenders sort in the order in which they get turns."""

    rank: Rank
    lacks_turn: bool
    name: str
    array: ArrayId
    devices: tuple[DeviceId, ...]


def assign_turns(
    contenders: Iterable[Contender],
    budget: SyncBudget,
    shared_disks: Mapping[DeviceId, Collection[str]],
) -> dict[ArrayId, str]:
    """Return for each contender why it has to wait, or '' if it may copy."""
    reasons: dict[ArrayId, str] = {}
    running: list[Contender] = []
    users: dict[str, str] = {}  # for each disk, the array that has the turn on it
    for one in sorted(contenders):
        disks = [disk for device in one.devices for disk in shared_disks.get(device, ())]
        busy = next((disk for disk in disks if disk in users and not budget.parallel), None)
        if busy is not None:
            reasons[one.array] = f"{users[busy]} is syncing on the same disk ({busy})"
        elif 0 < budget.syncs_max <= len(running):
            reasons[one.array] = f"--max-syncs is {budget.syncs_max}"
        elif budget.total_speed_kib and running and running[0].rank < one.rank:
            reasons[one.array] = f"{running[0].name} is more urgent, and gets the total speed"
        else:
            reasons[one.array] = ""
            running.append(one)
            users |= dict.fromkeys(disks, one.name)
    return reasons


class TotalRate:
    """The total speed limit. Each window reserves the time that its sectors take at that speed."""

    def __init__(self) -> None:
        self.speed_kib = 0
        self._free_us = 0  # the end of the last reservation

    def set_speed(self, speed_kib: int) -> None:
        self.speed_kib, self._free_us = speed_kib, 0

    def reserve(self, sectors: int, now_ms: int) -> int:
        """Return the time in ms at which a window of this size may begin."""
        start_us = self._free_us = max(self._free_us, now_ms * 1000)
        self.correct(sectors)
        return start_us // 1000

    def correct(self, extra_sectors: int) -> None:
        """Account for a window that has copied more, or less, than it reserved."""
        self._free_us += extra_sectors * 500_000 // self.speed_kib
