"""Questions that many failovers ask at about the same time, answered by one command.

Every answer comes from a command that began after the question, so sharing makes none stale.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Hashable, Sequence

type _Fetch[Answer] = Callable[[Sequence[str]], Awaitable[dict[str, Answer]]]


class _Batch[Answer]:
    def __init__(self, fetch: _Fetch[Answer], turn: asyncio.Lock) -> None:
        self.subjects = set[str]()
        self.askers = 0
        self.is_open = True
        self.task = asyncio.create_task(self._run(fetch, turn))

    async def _run(self, fetch: _Fetch[Answer], turn: asyncio.Lock) -> dict[str, Answer]:
        async with turn:
            self.is_open = False
            return await fetch(sorted(self.subjects))


class Batches[Answer]:
    """Combines questions of the same kind into one command.

    One command of each kind runs at a time. All callers that ask meanwhile share the next one.
    """

    def __init__(self) -> None:
        self._latest: dict[Hashable, _Batch[Answer]] = {}
        self._turns: dict[Hashable, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def ask(
        self, kind: Hashable, subjects: Sequence[str], fetch: _Fetch[Answer]
    ) -> dict[str, Answer]:
        """Return the answer for each of `subjects`, from a call of `fetch` that other callers may
        share.

        All callers that give the same `kind` must give the same `fetch`.
        """
        batch = self._latest.get(kind)
        if not (batch and batch.is_open):
            batch = self._latest[kind] = _Batch(fetch, self._turns[kind])
        batch.subjects.update(subjects)
        batch.askers += 1
        try:
            await asyncio.wait([batch.task])
        finally:
            batch.askers -= 1
            if not batch.askers:  # A command that hangs must not outlive its last asker.
                batch.is_open = False
                batch.task.cancel()
        if batch.task.exception() and batch.subjects != {*subjects}:
            return await fetch(subjects)  # Another failover's subject may have caused the error.
        return {subject: batch.task.result()[subject] for subject in subjects}
