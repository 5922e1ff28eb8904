"""The live migration of one guest to another host.

If the target's last reply is lost, libvirt lets the guest keep running on this host, although the
target has a complete copy. So the copy arrives paused. This host resumes it only after the
migration has made the guest's QEMU here exit. The caller sees to it that a copy which is never
resumed is killed.

A migration that fails over TLS is repeated through the tunnel, so that an expired certificate does
not make a host's reboot shut its guests down. The target must have no copy from the first attempt.
"""

import asyncio
import logging
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from enum import Enum, auto
from typing import Final, NamedTuple
from urllib.parse import quote

from mdcluster.failover.guests.libvirt.processes import QemuWatch
from mdcluster.failover.guests.libvirt.virsh import QUERY_S, State, Virsh, VirshError
from mdcluster.failover.guests.moves import transport
from mdcluster.failover.guests.moves.transport import Transport
from mdcluster.failover.host.commands import Commands, Dialogue, summarise

log = logging.getLogger("mdcluster.daemon")

POLL_S: Final = 0.2
ABORT_PERIOD_S: Final = 1.0
LOGIN_POLL_S: Final = 1.0
PROGRESS_PERIOD_S: Final = 5.0
"""The time between two reports of a migration's progress. It is long, because the cluster commits
each new percentage."""
RESUME_MS: Final = 30_000
"""How long the sender keeps trying to resume an arrived guest, which is paused meanwhile."""
BACKUP_END_MS: Final = 60_000
# Without --auto-converge, a guest that keeps changing its memory would never leave.
_OPTIONS: Final = ("--live", "--suspend", "--p2p", "--auto-converge")
_UNITS: Final = ("B", "KiB", "MiB", "GiB", "TiB")
_DATA: Final = re.compile(rf"^Data (remaining|total): +([\d.]+) ({'|'.join(_UNITS)})", re.MULTILINE)
_NO_JOB: Final = re.compile(r"^Job type: +None", re.MULTILINE)
_OPERATION: Final = re.compile(r"^Operation: +(.*\S)", re.MULTILINE)
_ERROR: Final = re.compile(r"error: (.*)")
_STATE: Final = re.compile(r"state\.state=(\d+)\s+state\.reason=(\d+)")


class Place(Enum):
    """The host that has the guest after an attempt to migrate it: this one, or the target."""

    HERE = auto()  # It has not left, although it may have ended by itself.
    THERE = auto()


class GuestJob(Enum):
    """libvirt's long operation on a guest, by its name in `virsh domjobinfo`."""

    MIGRATION = "Outgoing migration"
    BACKUP = "Backup"
    OTHER = "Unknown"  # such as a save, a dump or a snapshot


class MigrationResult(NamedTuple):
    """The outcome of one guest's migration.

    With `HERE`, `error` says why the migration has failed. It is '' if the migration was called
    off, or if the result is from `GuestMigration.recover`, which does not know the cause. With
    `THERE`, `error` says why the guest could not be resumed, and is '' if it was resumed.
    """

    place: Place
    error: str = ""


class _Attempt(NamedTuple):
    """The outcome of one attempt to resume an arrived guest."""

    cause: str = ""  # why the guest is not known to have run on the peer
    may_pass: bool = False  # whether another attempt may succeed


def uri_of(node: str) -> str:
    """Return the URI with which virsh reaches libvirt on `node` by ssh, without any prompt.

    The URI has the node's name, so that ssh's own settings can give that name another address.
    """
    return f"qemu+ssh://{quote(node, safe='')}/system?no_tty=1"


def percent_sent(job_info: str) -> int:
    """Return the percentage of a migration's data that is sent, given `virsh domjobinfo`'s output.

    The result is rounded down to 0, 10, ... or 90, and is 0 if the output has no sizes. It can fall
    from one call to the next if the guest changes its memory quickly.
    """
    sizes = {x: float(n) * 1024 ** _UNITS.index(unit) for x, n, unit in _DATA.findall(job_info)}
    if not sizes.get("total") or "remaining" not in sizes:
        return 0
    return 10 * min(int(10 * (1 - sizes["remaining"] / sizes["total"])), 9)


def job_of(job_info: str) -> GuestJob | None:
    """Return the job in the output of `virsh domjobinfo`, or None if the guest has none."""
    if _NO_JOB.search(job_info):
        return None
    names = _OPERATION.findall(job_info)
    return next((one for one in GuestJob if one.value in names), GuestJob.OTHER)


class GuestMigration:
    """Migrates one guest from this host to another node, and resumes the guest there."""

    def __init__(
        self,
        now_ms: Callable[[], int],
        commands: Commands,
        libvirt: tuple[Virsh, QemuWatch],
        route: tuple[str, str],
        may_resume: Callable[[], bool],
        peers_without_tls: set[str],
    ) -> None:
        """`route` is the guest's name and the target node's name.

        `may_resume` tells whether the guest may still be resumed on the target. It must return
        False once the move has ended, since this host may then start the guest.

        The migrations of one move share `peers_without_tls`, as a failure of TLS can take minutes.
        """
        self._now_ms, self._commands, self._may_resume = now_ms, commands, may_resume
        self._virsh, self._processes = libvirt
        self._guest, self._peer = route
        self._peers_without_tls = peers_without_tls
        self._there = Virsh(commands.run, self._virsh.program, uri_of(self._peer))
        self._uuid = ""  # It is looked up before the migration, to keep the guest's pause short.

    async def run(
        self, is_wanted: Callable[[], bool], on_progress: Callable[[int], None], *options: str
    ) -> MigrationResult:
        """Migrate the guest, resume it on the target, and return which host has it.

        The migration is aborted once `is_wanted` returns False. `on_progress` gets the percentage
        sent every few seconds. Raise `VirshError` if libvirt does not tell where the guest is; the
        caller must then repeat `recover` until that returns a result. `options` are for virsh.
        """
        try:
            self._uuid = await self._virsh.uuid_of(self._guest)
            is_transient = self._guest in await self._virsh.uuids("--transient")
            await self._end_backup(is_wanted)
        except VirshError as refusal:
            return MigrationResult(Place.HERE, f"{self._guest} did not migrate: {refusal}")
        options = options if is_transient else ("--persistent", *options)
        chosen = await transport.choose(self._commands.run, self._processes.files, self._peer)
        if chosen is Transport.TLS and self._peer not in self._peers_without_tls:
            log.info("guest %s: its memory goes over TLS", self._guest)
            result = await self._send(is_wanted, on_progress, (*chosen.value, *options))
            if result.place is Place.THERE or not (await self._may_repeat() and is_wanted()):
                return result
            log.warning("TLS has failed, so ssh is tried: %s", result.error)
            self._peers_without_tls.add(self._peer)
        return await self._send(is_wanted, on_progress, (*Transport.TUNNEL.value, *options))

    async def until_copying(self, is_awaited: Callable[[], bool]) -> None:
        """Return once the guest's memory is being sent, which shows that ssh has logged in.
        libvirt is asked only while `is_awaited`, since each call slows a busy host down."""
        while True:
            await asyncio.sleep(LOGIN_POLL_S)
            with suppress(VirshError):
                if is_awaited() and _DATA.search(await self._job_info()):
                    return

    async def _may_repeat(self) -> bool:
        with suppress(VirshError):
            copy = (await self._there.states()).get(self._guest)
            return not (copy and copy.is_active) and self._processes.is_running(self._guest)
        return False

    async def _send(
        self,
        is_wanted: Callable[[], bool],
        on_progress: Callable[[int], None],
        options: Sequence[str],
    ) -> MigrationResult:
        # The connection for the resume is opened first, since the guest would have to wait for it.
        async with self._remote_shell() as shell:
            departure = asyncio.create_task(self._processes.departure(self._guest).wait())
            migration = asyncio.create_task(self._migrate(options))
            helpers = (self._abort_unless(is_wanted), self._report(on_progress))
            tasks = [asyncio.create_task(one) for one in helpers]
            try:
                await asyncio.wait([departure, migration], return_when=asyncio.FIRST_COMPLETED)
                for task in (*tasks, departure):
                    if not task.cancel():
                        task.result()  # This raises the exception that may have ended it.
                if not migration.done():
                    result = await self._resume(shell)
                    await migration  # libvirt still lists the guest as active until then.
                    return result
                error = migration.result()
            finally:
                migration.cancel()
                for task in (*tasks, departure):
                    task.cancel()
            if not (error or self._processes.is_running(self._guest)):
                return await self._resume(shell)
        result = await self.recover()
        if result.place is Place.THERE or not is_wanted():
            return result
        return MigrationResult(
            Place.HERE, f"{self._guest} did not migrate: {error or 'it is still here'}"
        )

    async def recover(self) -> MigrationResult:
        """Settle a migration whose `virsh migrate` has failed or was killed, and return which host
        has the guest.

        If libvirtd is still migrating the guest, abort that, but no other job. If the migration has
        left the guest paused, resume it on the host that has it. Raise `VirshError` if libvirt
        cannot tell yet which host that is.
        """
        while self._processes.is_running(self._guest) and await self._abort():  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
        # QEMU ends before libvirt records why, so the two must agree.
        state = (await self._virsh.states()).get(self._guest)
        # libvirt forgets a transient guest as soon as it has left.
        has_left = state.has_migrated if state else self._processes.has_migrated(self._guest)
        is_active = bool(state and state.is_active)
        if (state or has_left) and is_active != self._processes.is_running(self._guest):
            raise VirshError(f"libvirt has not finished with the migration of {self._guest}")
        if state and state.is_paused_to_migrate:
            # A libvirtd that restarts before the last reply leaves the choice to its client.
            # Only this host resumes the peer's copy, so that one has not run.
            await self._virsh.call_on("resume", self._guest)
        if not has_left:
            return MigrationResult(Place.HERE)
        async with self._remote_shell() as shell:
            return await self._resume(shell)

    async def _end_backup(self, is_wanted: Callable[[], bool]) -> None:
        """libvirt migrates no guest during a backup. The abort waits for the I/O under way."""
        if not self._processes.has_push_backup(self._guest):
            return
        with suppress(VirshError):  # The backup has just ended.
            await self._virsh.call_on("domjobabort", self._guest)
            log.warning("guest %s: its backup is aborted, so that it can migrate", self._guest)
        deadline_ms = self._now_ms() + BACKUP_END_MS
        while await self.job() is GuestJob.BACKUP:
            if self._now_ms() >= deadline_ms or not is_wanted():
                raise VirshError("its backup does not end; check the storage that it writes to")
            await asyncio.sleep(POLL_S)

    async def _migrate(self, options: Sequence[str]) -> VirshError | None:
        words = "--domain", self._uuid, "--desturi", uri_of(self._peer), *_OPTIONS, *options
        try:
            await self._virsh.call("migrate", *words, deadline_s=None)
        except VirshError as error:
            return error
        return None

    async def job(self) -> GuestJob | None:
        try:
            return job_of(await self._job_info())
        except VirshError:
            if self._processes.is_running(self._guest):
                raise
            return None

    async def _job_info(self) -> str:
        uuid = self._uuid or await self._virsh.uuid_of(self._guest)
        return await self._virsh.call("domjobinfo", "--domain", uuid)

    async def _abort(self) -> bool:
        """Abort the guest's job if it is a migration, and return whether it was one.

        `virsh domjobabort` ends any job, also the backup for which libvirt has refused to migrate.
        """
        if await self.job() is not GuestJob.MIGRATION:
            return False
        with suppress(VirshError):  # The job has just ended.
            await self._virsh.call_on("domjobabort", self._guest)
        return True

    async def _abort_unless(self, is_wanted: Callable[[], bool]) -> None:
        while is_wanted():  # noqa: ASYNC110 - the order is in a file
            await asyncio.sleep(POLL_S)
        while True:
            with suppress(VirshError):
                await self._abort()
            await asyncio.sleep(ABORT_PERIOD_S)

    async def _report(self, on_progress: Callable[[int], None]) -> None:
        while True:
            await asyncio.sleep(PROGRESS_PERIOD_S)
            with suppress(VirshError):
                on_progress(percent_sent(await self._job_info()))

    def _remote_shell(self) -> Dialogue:
        argv = self._virsh.program, "--quiet", "--connect", uri_of(self._peer)
        return self._commands.dialogue(*argv)

    async def _resume(self, open_shell: Dialogue) -> MigrationResult:
        deadline_ms = self._now_ms() + RESUME_MS
        cause, may_pass = await self._try_resume(open_shell)
        while may_pass and self._may_resume() and self._now_ms() < deadline_ms:
            log.warning("guest %s: it is not resumed yet: %s", self._guest, cause)
            await asyncio.sleep(ABORT_PERIOD_S)
            async with self._remote_shell() as shell:
                cause, may_pass = await self._try_resume(shell)
        lost = f"{self._guest} could not be resumed on {self._peer}: {cause}"
        return MigrationResult(Place.THERE, lost if cause else "")

    async def _try_resume(self, shell: Dialogue) -> _Attempt:
        try:
            uuid = self._uuid or await self._there.uuid_of(self._guest)
        except VirshError as error:
            return _Attempt(str(error), may_pass=True)
        if not self._may_resume():  # The look-up may have taken long.
            return _Attempt("the migration is over")
        try:
            async with asyncio.timeout(QUERY_S):
                done = await shell.finish(f"resume --domain {uuid}\ndomstats --state {uuid}\n")
        except TimeoutError:
            return _Attempt(f"{self._peer} does not answer", may_pass=True)
        # virsh's exit code says nothing about the commands that it has read.
        found = _STATE.search(done.output)
        state = State(int(found[1]), int(found[2])) if found else None
        if state and state.has_run:
            return _Attempt()
        cause = summarise("\n".join(_ERROR.findall(done.output))) or "it stays paused"
        return _Attempt(cause, may_pass=state is None or state.is_active)
