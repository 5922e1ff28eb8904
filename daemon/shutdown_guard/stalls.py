"""Telling I/O that is stuck from I/O that is slow.

A sync always suspends a range, and a busy program is nearly always in uninterruptible sleep. So an
array or a task counts as stuck only while its counters stand still.
"""

from collections.abc import Hashable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from mdcluster.host.access import HostAccess
from mdcluster.host.blockdev import read_attribute
from mdcluster.host.processes import entries, stat_fields, uninterruptible_tasks
from mdcluster.md.kernel.abandon import blocks_io
from mdcluster.md.kernel.linux.sysfs import ArrayDir
from mdcluster.md.results import DriverError

HELD_IO_TIMEOUT_S: Final = 30.0
"""How long a shutdown waits for the storage or the quorum to return."""
HANGING_IO_TIMEOUT_S: Final = 300.0
"""The same for I/O that waits in a disk's driver, which may be in a controller failover."""
STUCK_TASK_TIMEOUT_S: Final = 10.0
_MD_FUNCTIONS: Final = ("md_", "mddev_", "raid1")


@dataclass(frozen=True)
class Stalls:
    held: frozenset[ArrayDir]  # the arrays that hold I/O at this moment
    stuck: frozenset[ArrayDir]
    stuck_pids: frozenset[int]


class _Standstills[K]:
    def __init__(self) -> None:
        self._since_s: dict[tuple[K, Hashable], float] = {}

    def durations_s(self, positions: Mapping[K, Hashable], now_s: float) -> dict[K, float]:
        """Return for how long each key has had its position in every sample."""
        self._since_s = {item: self._since_s.get(item, now_s) for item in positions.items()}
        return {key: now_s - since_s for (key, _), since_s in self._since_s.items()}


class StallWatch:
    def __init__(self, host: HostAccess, start_up_s: float) -> None:
        self._host = host
        self._arrays, self._tasks = _Standstills[ArrayDir](), _Standstills[Path]()
        self._waiters, self._waited_s = _Standstills[Path](), dict[Path, float]()
        # The guard starts slowly on a busy host, and that time must not add to the timeout.
        self._head_start_s = min(start_up_s, HELD_IO_TIMEOUT_S - STUCK_TASK_TIMEOUT_S)

    def sample(self, arrays: list[ArrayDir]) -> Stalls:
        held, busy, positions = set(), set(), dict[ArrayDir, Hashable]()
        for array in arrays:
            with suppress(DriverError):  # The array is being stopped.
                (reads, writes), (reading, writing) = array.request_counts
                if blocks_io(array):
                    held.add(array)
                if reading or writing:
                    busy.add(array)
                if array in held or writing:  # Reads can go on while all writes are stuck.
                    positions[array] = array.suspended_sectors, writes
                elif reading:
                    positions[array] = reads, writes
        durations_s = self._arrays.durations_s(positions, self._host.now_s() - self._head_start_s)
        self._head_start_s = 0
        processes = entries(self._host.proc) if positions else []
        tasks = [task for one in processes for task in uninterruptible_tasks(one)]
        has_waiter = self._has_waiter(tasks)
        # md does not count a write as in flight while it waits for a suspended range.
        stuck = (
            array
            for array, still_s in durations_s.items()
            if (still_s >= HELD_IO_TIMEOUT_S and array in held and (has_waiter or array in busy))
            or (still_s >= HANGING_IO_TIMEOUT_S and has_waiter)
        )
        return Stalls(frozenset(held), frozenset(stuck), self._stuck_pids(tasks))

    def _has_waiter(self, tasks: list[Path]) -> bool:
        """Whether a task keeps waiting without doing I/O, even if it is woken in vain. A slow
        fsync on another disk looks the same, so this is no reason to kill that task."""
        woken = [task for task in self._waited_s if stat_fields(task)[:1] == ["R"]]
        positions = {task: read_attribute(task, "io") for task in (*tasks, *woken)}
        self._waited_s = self._waiters.durations_s(positions, self._host.now_s())
        return max(self._waited_s.values(), default=0) >= STUCK_TASK_TIMEOUT_S

    def _stuck_pids(self, tasks: list[Path]) -> frozenset[int]:
        positions = {task: _task_position(task) for task in tasks}
        return frozenset(
            int(task.parent.parent.name)
            for task, still_s in self._tasks.durations_s(positions, self._host.now_s()).items()
            if still_s >= STUCK_TASK_TIMEOUT_S
        )


def _task_position(task: Path) -> str:
    """Return a text that changes when the task makes progress."""
    if read_attribute(task, "wchan").startswith(_MD_FUNCTIONS):
        # md wakes its waiters whenever it is unlocked, so their context switches prove nothing.
        return read_attribute(task, "io")
    lines = read_attribute(task, "status").splitlines()
    return "".join(line for line in lines if "ctxt_switches" in line)
