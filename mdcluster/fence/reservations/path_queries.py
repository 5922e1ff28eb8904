"""Finds the paths of a disk that answer, without waiting for a silent one.

A hung controller can keep its link up, and the kernel then waits a minute for each command. Only
the query of the keys is ever abandoned. A command that changes them could do harm if it landed
late, so it is sent only to a path that has just answered, and its caller waits for the result.
"""

import time
from collections.abc import Sequence
from concurrent.futures import Future, as_completed, wait
from typing import Final, NamedTuple

from mdcluster.fence.reservations.commands import Lun, ReservationError
from mdcluster.fence.reservations.status import ReservationStatus
from mdcluster.scheduling.threads import start_future

FIRST_PATH_WAIT_S: Final = 0.25
"""After this long, the other paths are asked too."""
SLOW_PATH_WAIT_S: Final = 1.5
"""A path that takes longer is left out, if another has answered."""


class _Query(NamedTuple):
    result: Future[ReservationStatus]
    began_s: float


class PathQueries:
    """The calls block. Calls for the same disk must not overlap."""

    def __init__(self) -> None:
        self._pending: dict[str, _Query] = {}

    def status(self, paths: Sequence[Lun]) -> ReservationStatus:
        """Return the first answer to a new query. Raise `ReservationError` if there is none."""
        if len(paths) == 1:
            return paths[0].status()
        idle = [path for path in paths if path.instance_id not in self._pending]
        if not idle:
            raise ReservationError(f"{paths[0].path}: no path to this disk answers")
        first = self._query(idle[0]).result
        if wait([first], FIRST_PATH_WAIT_S).done and not first.exception():
            return first.result()
        return _first_answer([first, *(self._query(path).result for path in idle[1:])])

    def answering(self, paths: Sequence[Lun]) -> list[Lun]:
        if len(paths) == 1:
            return [*paths]
        queries = {path: self._query(path) for path in paths}
        _first_answer([query.result for query in queries.values()])
        return [
            path
            for path, (result, began_s) in queries.items()
            if wait([result], began_s + SLOW_PATH_WAIT_S - time.monotonic()).done
            and not result.exception()
        ]

    def _query(self, path: Lun) -> _Query:
        """Start a query, or return the pending one, so that a silent path costs one thread."""
        key, query = path.instance_id, _Query(Future(), time.monotonic())
        if (pending := self._pending.setdefault(key, query)) is not query:
            return pending

        def ask() -> ReservationStatus:
            try:
                return path.status()
            finally:
                del self._pending[key]

        start_future(ask, name="path", future=query.result)
        return query


def _first_answer(results: Sequence[Future[ReservationStatus]]) -> ReservationStatus:
    return next((one for one in as_completed(results) if not one.exception()), results[0]).result()
