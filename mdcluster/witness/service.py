"""The daemon's witness service, which reads the witness's ID and runs `AccessWitness` effects."""

import asyncio
import logging
import time
from collections.abc import Callable, Coroutine
from dataclasses import replace
from functools import partial
from typing import Final

from mdcluster.config.quorum import QuorumSettings
from mdcluster.core.effects import AccessWitness
from mdcluster.core.events import Event, WitnessAccessed, WitnessConfigured
from mdcluster.core.model.cluster import ClusterState, Witness
from mdcluster.errors import MdclusterError
from mdcluster.scheduling.scheduler import Urgency
from mdcluster.scheduling.tasks import every, start_vital
from mdcluster.scheduling.workers import Workers
from mdcluster.witness.backends import open_backend, quota_warning
from mdcluster.witness.client import WitnessClient, WitnessError

ID_POLL_INTERVAL_S: Final = 0.5
QUOTA_CHECK_INTERVAL_S: Final = 3600
_WORKER_TIMEOUT_MS: Final = 60_000
log = logging.getLogger("mdcluster.witness")


class WitnessService:
    """Runs witness I/O. A witness removed from the settings is used until that is committed."""

    def __init__(
        self,
        cluster: Callable[[], ClusterState],
        post_event: Callable[[Event], None],
        on_fatal_error: Callable[[BaseException], None],
    ) -> None:
        self._cluster = cluster
        self._post_event = post_event
        self._on_fatal_error = on_fatal_error
        self._workers = Workers(urgency=Urgency.LEASE)
        self._settings: QuorumSettings | None = None
        self._clients: dict[QuorumSettings, WitnessClient] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._poll_task: asyncio.Task[None] | None = None
        self._closed = False

    def configure(self, settings: QuorumSettings) -> None:
        if settings == self._settings:
            return
        self._settings = settings
        if self._poll_task is not None:
            self._poll_task.cancel()
        pending = f"{settings.location} has not been read yet" if settings.location else ""
        self._post_event(WitnessConfigured(None, pending))
        self._poll_task = self._spawn("witness poll", self._poll_witness(settings))

    def start(self, effect: AccessWitness) -> None:
        if not self._closed:
            self._spawn("witness access", self._access(effect))

    def close(self) -> None:
        self._closed = True
        for task in self._tasks:
            task.cancel()

    def _spawn(self, name: str, work: Coroutine[None, None, None]) -> asyncio.Task[None]:
        task = start_vital(name, work, self._on_fatal_error)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _run_in_thread[T](self, location: str, call: Callable[[], T]) -> T:
        """Run `call` in a thread without a deadline, so that no write overtakes a hanging write."""
        try:
            return await self._workers.run(location, _WORKER_TIMEOUT_MS, call, lambda: True)
        except OSError as error:
            raise WitnessError(f"{location}: {error.strerror}") from None

    async def _client(self, settings: QuorumSettings) -> WitnessClient:
        key, cluster = _client_key(settings), self._cluster().uuid
        if key not in self._clients:
            # Open in a thread, since importing the HTTP library for etcd would delay heartbeats.
            backend = await self._run_in_thread(
                settings.location, partial(open_backend, key, self._cluster)
            )
            self._clients.setdefault(key, WitnessClient(backend, cluster))
        return self._clients[key]

    async def _poll_witness(self, settings: QuorumSettings) -> None:
        quota_due_s, reported = 0.0, None
        async for _ in every(ID_POLL_INTERVAL_S, at_once=True):
            if not (settings.location or self._clients):
                return
            if settings.location and self._cluster().uuid:
                found = await self._read_witness_id(settings)
                if found != reported:
                    self._post_event(reported := found)
            if settings.etcd and time.monotonic() >= quota_due_s:
                quota_due_s = time.monotonic() + QUOTA_CHECK_INTERVAL_S
                self._spawn("witness quota check", self._check_quota(settings))
            self._close_unused_clients(settings)

    async def _check_quota(self, settings: QuorumSettings) -> None:
        if warning := await self._run_in_thread("quota", partial(quota_warning, settings)):
            log.warning("%s", warning)

    async def _read_witness_id(self, settings: QuorumSettings) -> WitnessConfigured:
        try:
            client = await self._client(settings)
            found, committed = client.id, self._cluster().witness
            if found is None or committed is None or found != committed.id:
                found = (await self._run_in_thread(client.backend.location, client.read)).id
        except MdclusterError as error:
            return WitnessConfigured(None, str(error))
        return WitnessConfigured(Witness(found, client.backend.kind, 0, settings.last_man_standing))

    def _close_unused_clients(self, settings: QuorumSettings) -> None:
        committed, current = self._cluster().witness, self._clients.get(_client_key(settings))
        for key, client in list(self._clients.items()):
            superseded = current is not None and current.id == client.id
            needed = committed is not None and client.id == committed.id and not superseded
            if client is not current and not needed:
                del self._clients[key]
                closing = self._run_in_thread(client.backend.location, client.backend.close)
                self._spawn("witness closing", closing)

    async def _access(self, effect: AccessWitness) -> None:
        try:
            client = next((c for c in self._clients.values() if c.id == effect.witness), None)
            if client is None:
                if self._settings is None or not self._settings.location:
                    raise WitnessError("the cluster has a witness; set [quorum] on this node too")
                client = await self._client(self._settings)
            event = await self._run_in_thread(
                client.backend.location, partial(client.access, effect)
            )
        except MdclusterError as error:
            event = WitnessAccessed(effect.witness, str(error))
        self._post_event(event)


def _client_key(settings: QuorumSettings) -> QuorumSettings:
    """Return the settings that identify a `WitnessClient`: all but `last_man_standing`."""
    return replace(settings, last_man_standing=False)
