"""One run of `--scheduled-check`. It waits for no stuck sync, and not beyond its time window."""

import time
from contextlib import closing
from typing import Final, Literal

from mdcluster.control.arrays import ArrayDetail, SyncKindName, SyncState, UnfinishedState
from mdcluster.control.client import Client, RefusedError
from mdcluster.control.routine_waits import notable_reasons
from mdcluster.control.verbs import ActionArgs, ArrayArgs, SyncActionName, Verb
from mdcluster.core.model.reasons import Code
from mdcluster.tools import queries
from mdcluster.tools.commands.changes import new_proposal_id
from mdcluster.tools.output import Output, array_path
from mdcluster.tools.render.detail import check_result_text
from mdcluster.tools.render.progress import make_progress

DAY_S: Final = 86_400
STUCK_AFTER_S: Final = 300
POLL_MIN_S, POLL_MAX_S = 0.05, 2.0

Result = tuple[Literal["not_due", "due", "postponed", "clean", "mismatches", "failed"], str]


class CheckRun:
    """`until_s` is the Unix time at which the window ends, or 0 if there is none."""

    def __init__(self, client: Client, output: Output, until_s: int) -> None:
        self._client, self._output, self._until_s = client, output, until_s
        self._stuck: set[str] = set()

    def arrays(self) -> list[ArrayDetail]:
        """Return the started arrays, with unfinished checks first and then the oldest checks."""
        names = (x.name for x in queries.arrays(self._client) if x.active or x.unowned)
        found = [self._client.query(Verb.DETAIL, ArrayArgs(x), ArrayDetail) for x in names]
        if self._until_s:  # Otherwise the last arrays might never get a turn.
            found.sort(key=lambda x: x.last_check.started_s if x.last_check else 0)
        return sorted(found, key=lambda x: not _has_open_check(x))

    def check_if_due(self, name: str, days: int, *, dry_run: bool) -> Result:
        while True:
            before = self._detail(name)
            last, resumes = before.last_check, _has_open_check(before)
            # Without abs(), a date from a clock that ran far ahead would postpone checks for years.
            if last and abs(time.time() - last.started_s) < days * DAY_S and not resumes:
                return "not_due", f"checked within the last {days} days"
            if dry_run or self._is_over:
                return "due", "due for a check"
            if not (busy := self._syncing_array()):
                break
            self._wait(busy)
        if _has_open_repair(self._detail(name)):  # A check would cancel it.
            return "failed", "not checked: a repair is unfinished; see mdcadm --why"
        started_s = 0 if resumes else int(time.time())
        args = ActionArgs(new_proposal_id(), name, SyncActionName.CHECK)
        self._client.call(Verb.ACTION, args._replace(until_s=self._until_s, resume=resumes))
        self._output.info(f"{array_path(name)}: check {'continued' if resumes else 'started'}")
        after = self._wait(name)
        result = after.last_check
        if _is_checking(after) or not result or result.started_s < started_s:
            return self._incomplete(after)
        if resumes and result == last:
            return self._incomplete(after)
        if result.mismatched_sectors:
            return "mismatches", f"{check_result_text(result)}; see --action=repair"
        return "clean", "no mismatches"

    def _incomplete(self, array: ArrayDetail) -> Result:
        if not _is_checking(array):
            return "failed", "the check was cancelled; the next run repeats it"
        if self._is_over or _is_postponed(array):
            return "postponed", "the time is up; the next run continues the check"
        if array.unfinished:
            return "failed", f"the {array.unfinished.text}; it continues later"
        return "failed", "the check makes no progress; see mdcadm --why"

    @property
    def _is_over(self) -> bool:
        return 0 < self._until_s <= time.time()

    def _detail(self, name: str) -> ArrayDetail:
        try:
            return self._client.query(Verb.DETAIL, ArrayArgs(name, newest=True), ArrayDetail)
        except RefusedError as error:
            if error.refusal.code != Code.NO_WRITER:
                raise
            return self._client.query(Verb.DETAIL, ArrayArgs(name), ArrayDetail)

    def _syncing_array(self) -> str | None:
        syncing = (x.name for x in self.arrays() if x.sync and x.sync.state is SyncState.RUNNING)
        return next((name for name in syncing if name not in self._stuck), None)

    def _wait(self, name: str) -> ArrayDetail:
        """Wait until the array's syncs have ended or stand still, or the time is up."""
        began_s = moved_s = time.monotonic()
        position = None
        with closing(make_progress(array_path(name), self._output)) as progress:
            while True:
                array, now_s = self._detail(name), time.monotonic()
                if not (sync := array.sync) or array.paused_s or array.readonly or self._is_over:
                    return array
                if sync.delayed or position != sync.position_sectors:
                    position, moved_s = sync.position_sectors, now_s
                elif now_s - moved_s >= STUCK_AFTER_S:
                    self._stuck.add(name)
                    return array
                progress.show(sync, notable_reasons(array.waiting))
                time.sleep(min(POLL_MIN_S + (now_s - began_s) / 20, POLL_MAX_S))


def _has_open_check(array: ArrayDetail) -> bool:
    work = array.unfinished
    return bool(
        work and work.kind is SyncKindName.CHECK and work.state is not UnfinishedState.ABANDONED
    )


def _has_open_repair(array: ArrayDetail) -> bool:
    if work := array.unfinished:
        return work.kind is SyncKindName.REPAIR and work.state is not UnfinishedState.ABANDONED
    return bool(array.sync and array.sync.kind is SyncKindName.REPAIR)


def _is_postponed(array: ArrayDetail) -> bool:
    return bool(array.unfinished and array.unfinished.state is UnfinishedState.POSTPONED)


def _is_checking(array: ArrayDetail) -> bool:
    return _has_open_check(array) or bool(array.sync and array.sync.kind is SyncKindName.CHECK)
