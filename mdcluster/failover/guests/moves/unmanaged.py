"""The live migration of a guest that has no failover, from this host to another node.

`sending.py` lets the guest arrive paused, and resumes it only after its QEMU here has ended.
Without a failover, no agent on the target helps, so this module adds three rules:

* The XML that is sent carries a *ticket*, without which libvirt's hook on the target refuses the
  guest. Neither the guest on this host nor its definition on the target ever has a valid one.
* The target has no copy of the guest before the migration, and only one command migrates a guest at
  a time. So the copy that is resumed is never an old one.
* If the guest stays here, its paused copy on the target is destroyed.
"""

import asyncio
import fcntl
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final
from xml.dom import minidom

from mdcluster.failover.guests.checks.safeguards import TICKET
from mdcluster.failover.guests.libvirt.domain import GuestError
from mdcluster.failover.guests.libvirt.libvirt_files import LibvirtFiles
from mdcluster.failover.guests.libvirt.processes import QemuWatch
from mdcluster.failover.guests.libvirt.virsh import Virsh, VirshError, as_file, command
from mdcluster.failover.guests.moves.obstacles import of_state, of_target, summary
from mdcluster.failover.guests.moves.sending import GuestMigration, MigrationResult, Place, uri_of
from mdcluster.failover.host.commands import Commands

SETTLE_S: Final = 60.0
"""How long libvirt may take to tell where the guest is, after a migration has failed."""
_SETTLE_POLL_S: Final = 0.5


def with_ticket(xml: str, node: str) -> str:
    """Return the guest's XML with a ticket for `node`, in place of that of its last migration."""
    document = minidom.parseString(xml)  # ElementTree would rename the other namespaces' prefixes.
    domain = document.getElementsByTagName("domain")[0]
    for old in domain.getElementsByTagName(TICKET):
        old.parentNode.removeChild(old)  # type: ignore[union-attr]
    found = [one for one in domain.getElementsByTagName("metadata") if one.parentNode is domain]
    metadata = found[0] if found else domain.appendChild(document.createElement("metadata"))
    ticket = metadata.appendChild(document.createElement(TICKET))
    ticket.setAttribute("xmlns:mdcluster", "urn:mdcluster:migration")
    ticket.appendChild(document.createTextNode(f"to {node}"))
    return domain.toxml()


class UnmanagedMigration:
    def __init__(
        self, commands: Commands, files: LibvirtFiles, virsh_program: str, guest: str, node: str
    ) -> None:
        self._files, self._guest, self._node = files, guest, node
        self._uuid = ""  # `check` finds it.
        self._here = Virsh(commands.run, virsh_program)
        self._there = Virsh(commands.run, virsh_program, uri_of(node))
        libvirt = self._here, QemuWatch(files)
        # The target has the guest's arrays by then, so no other host can have started the guest.
        self._sender = GuestMigration(
            _now_ms, commands, libvirt, (guest, node), lambda: True, set()
        )

    async def check(self) -> None:
        """Raise `GuestError` if the migration cannot begin. This changes nothing."""
        guest, node = self._guest, self._node
        state = (await self._here.states()).get(guest)
        if not (state and state.is_active):
            raise GuestError(f"{guest} does not run on this host; run the command where it does")
        self._uuid = await self._here.uuid_of(guest)
        if await self._sender.job():
            raise GuestError(f"libvirt is busy with {guest}; see {self._virsh('domjobinfo')}")
        if problem := of_state(guest, state):
            raise GuestError(f"{problem}, and a migration would resume it")
        try:
            copy = (await self._there.states()).get(guest)
        except VirshError as error:
            raise GuestError(f"root does not reach libvirt on {node} by ssh: {error}") from None
        if copy and copy.is_active:
            raise GuestError(f"{guest} is also active on {node}; {self._removal}")
        domains = [*filter(None, [self._files.live_domain(guest)])]
        if problem := summary(await of_target(self._here, self._there, node, domains)):
            raise GuestError(problem)

    async def run(self, is_wanted: Callable[[], bool], on_progress: Callable[[int], None]) -> None:
        """Return once the guest runs on the target. Raise `GuestError` otherwise.

        The migration is called off once `is_wanted` returns False, unless the guest has left.
        """
        with self._only_command():
            await self.check()
            result = await self._send(is_wanted, on_progress)
            if result.place is Place.HERE:
                cause = result.error or f"the migration of {self._guest} was called off"
                raise GuestError(cause + await self._remove_copy())
        if result.error:
            cure = f"it has ended on this host, so run {self._virsh('resume')} on {self._node}"
            raise GuestError(f"{result.error}; {cure}")

    @contextmanager
    def _only_command(self) -> Iterator[None]:
        """Lock the PID file of the guest's QEMU. libvirt's own lock on it is of another kind."""
        try:
            file = self._files.pid_file(self._guest).open()
        except OSError:
            cure = "run the command where it does"
            raise GuestError(f"{self._guest} does not run on this host; {cure}") from None
        with file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise GuestError(f"another command is migrating {self._guest}") from None
            yield

    async def _send(
        self, is_wanted: Callable[[], bool], on_progress: Callable[[int], None]
    ) -> MigrationResult:
        dump = "dumpxml", "--domain", self._uuid, "--security-info"
        live = with_ticket(await self._here.call(*dump, "--migratable"), self._node)
        # Unless it is given the definition, newer libvirt stores `--xml` as that on the target.
        definition = await self._here.call(*dump, "--inactive")
        async with as_file(live) as live_path, as_file(definition) as definition_path:
            options = [f"--xml={live_path}"]
            if self._guest not in await self._here.uuids("--transient"):
                options.append(f"--persistent-xml={definition_path}")
            with suppress(VirshError):
                return await self._sender.run(is_wanted, on_progress, *options)
        return await self._settle()

    async def _settle(self) -> MigrationResult:
        deadline_s = time.monotonic() + SETTLE_S
        while True:
            try:
                result = await self._sender.recover()
            except VirshError as error:
                if time.monotonic() >= deadline_s:
                    cure = f"unless {self._virsh('domstate', '--reason')} says shut off (migrated)"
                    cause = f"libvirt does not tell where {self._guest} is: {error}"
                    raise GuestError(f"{cause}; {cure}, {self._removal}") from None
                await asyncio.sleep(_SETTLE_POLL_S)
                continue
            if result.place is Place.THERE:
                return result
            return MigrationResult(Place.HERE, f"the migration of {self._guest} was interrupted")

    async def _remove_copy(self) -> str:
        """Destroy the guest's paused copy on the target. Return the advice that remains, or ''."""
        with suppress(VirshError):  # libvirt may be removing the copy itself.
            if await self._has_paused_copy():
                await self._there.destroy(self._guest)
        with suppress(VirshError):
            if not await self._has_paused_copy():
                return ""
        return f"; {self._node} may still have a paused copy; {self._removal}"

    async def _has_paused_copy(self) -> bool:
        copy = (await self._there.states()).get(self._guest)
        return copy is not None and copy.is_active and not copy.has_run

    @property
    def _removal(self) -> str:
        return f"never resume the copy on {self._node}, but run {self._virsh('destroy')} there"

    def _virsh(self, verb: str, *words: str) -> str:
        return command(verb, self._guest, self._uuid, *words)


def _now_ms() -> int:
    return time.monotonic_ns() // 1_000_000
