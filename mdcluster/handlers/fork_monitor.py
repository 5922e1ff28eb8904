"""Periodic scans for forked members: disks that ran apart from their array in a split brain."""

import logging
from collections.abc import Iterator
from typing import Final

from mdcluster.control.arrays import ArrayDetail, WaitInfo
from mdcluster.core.backoff import doubled
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import (
    array_states,
    is_array_entry,
)
from mdcluster.core.model.cures import Hint
from mdcluster.core.model.waits import WaitCause
from mdcluster.core.rules.forks import is_forked
from mdcluster.errors import MdclusterError
from mdcluster.members.forks import (
    ForkDetector,
    ForkedMember,
    fork_error_message,
    resolve_fork_hint,
)
from mdcluster.scheduling.tasks import every

log = logging.getLogger(__name__)

TICK_S: Final = 1
RESCAN_MAX_S: Final = 60


class ForkMonitor:
    """Reports members that diverged in a split brain. Other checks keep them out of the array."""

    def __init__(self, detector: ForkDetector) -> None:
        self._detector = detector
        self._forked_members: tuple[ForkedMember, ...] = ()

    async def run(self) -> None:
        """Scan for diverged members at start-up, then with backoff while a member is absent."""
        before: set[object] | None = None
        pause_s, left_s = TICK_S, 0
        async for _ in every(TICK_S):
            watched, left_s = self._members_to_check(), left_s - TICK_S
            # A member's return causes no scan, or a storage box would cause one for every array.
            is_new = before is None or bool(watched - before)
            is_due = left_s <= 0 and bool(watched or self._forked_members)
            has_changed, before = watched != before, watched
            if is_new or is_due or (has_changed and self._forked_members):
                left_s = pause_s = TICK_S if is_new else doubled(pause_s, RESCAN_MAX_S)
                await self.refresh()

    def _array_states(self) -> tuple[ArrayState, ...]:
        return array_states(self._detector.entries().values())

    def _members_to_check(self) -> set[object]:
        """Return the members of every array that is incomplete or fails to start. A member that
        is out of use has a second item, so the set grows when one fails but not when it returns."""
        watched = [
            state
            for state in self._array_states()
            if state.degraded
            or state.writable != state.members
            or state.active > bool(state.running)
        ]
        unused = {(m.device, "unused") for s in watched for m in s.members if m not in s.writable}
        return {member.device for state in watched for member in state.members} | unused

    async def refresh(self) -> None:
        """Scan for diverged members. A device that cannot be read keeps its previous result."""
        states = self._array_states()
        known, found = {one.scan.path: one for one in self._forked_members}, []
        for seen in await self._detector.scan(states) if states else ():
            last = known.get(seen.path)
            try:
                one = last if seen.problem else await self._detector.check(seen)
            except MdclusterError:
                one = last
            if one is not None and last is None:
                log.error("%s", fork_error_message(seen.path, one.commit.state.name))
            found += [one] if one is not None else []
        self._forked_members = tuple(found)

    def _forked_by_array(self) -> dict[str, list[ForkedMember]]:
        """Return the diverged members by array UUID, except any resolved since the last scan."""
        entries, halves = self._detector.entries(), dict[str, list[ForkedMember]]()
        for one in self._forked_members:
            if is_array_entry(current := entries.get(one.commit.key)) and is_forked(
                one.commit, current
            ):
                halves.setdefault(current.key, []).append(one)
        return halves

    def waiting(self) -> Iterator[WaitInfo]:
        for array, members in self._forked_by_array().items():
            name = self._detector.entries()[array].state.name
            paths = ", ".join(sorted(one.scan.path for one in members))
            text = f"the array is forked: its other half, on {paths}, may hold writes that it lacks"
            by = tuple(sorted(one.device for one in members))
            ends = Hint("you ", resolve_fork_hint(name))
            yield WaitInfo(name, text, 0, WaitCause.FORK.value, by, ends)

    def with_forks(self, detail: ArrayDetail) -> ArrayDetail:
        members = self._forked_by_array().get(detail.uuid, ())
        return detail._replace(forked=tuple(sorted(one.scan.path for one in members)))
