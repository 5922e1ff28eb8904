"""`mdcadm --migrate-guest`: the live migration of a libvirt guest that has no failover."""

import asyncio
import signal
import tempfile
from pathlib import Path
from typing import Final

from mdcluster.config.settings import SETTINGS_FILE, load_settings
from mdcluster.control.client import Client
from mdcluster.control.status import ClusterStatus
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.errors import MdclusterError
from mdcluster.failover.guests.libvirt.libvirt_files import LibvirtFiles
from mdcluster.failover.guests.moves.unmanaged import UnmanagedMigration
from mdcluster.failover.host.commands import Commands
from mdcluster.tools import queries
from mdcluster.tools.cli.command import Command
from mdcluster.tools.commands.single_result import report_result
from mdcluster.tools.output import Output

_INTERRUPTS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def run(command: Command, client: Client, output: Output) -> int:
    guest, node = command.named_devices

    def act() -> str:
        if refusal := _refusal(queries.status(client), guest, node):
            raise MdclusterError(refusal)
        path = command.options.get("config", str(SETTINGS_FILE))
        settings = load_settings(path, required=command.has("config")).failover
        with tempfile.TemporaryDirectory() as directory:
            commands, files = (
                Commands(Path(directory), "virsh"),
                LibvirtFiles(settings.libvirt_root),
            )
            migration = UnmanagedMigration(
                commands, files, settings.virsh_program or "", guest, node
            )
            if command.has("dry-run"):
                asyncio.run(migration.check())
                return f"{guest} would migrate to {node}"
            asyncio.run(_migrate(migration, output))
            return f"{guest} runs on {node}"

    return report_result(command, output, {"action": "migrate_guest", "node": node}, act)


def _refusal(status: ClusterStatus, guest: str, node: str) -> Refusal | None:
    if node not in (one.name for one in status.nodes):
        return Refusal(
            Code.NOT_FOUND, f"there is no node {node}", Hint("see ", mdcadm("--cluster"))
        )
    if node == status.node:
        return Refusal(Code.CONFLICT, f"{node} is this node", "run the command on the guest's host")
    for failover in status.failovers:
        if any(one.name == guest for one in failover.guests):
            cure = Hint("run ", mdcadm("--failover-move", f"{failover.name}/{guest}", node))
            return Refusal(Code.CONFLICT, f"the failover of {failover.name} manages {guest}", cure)
    return None


async def _migrate(migration: UnmanagedMigration, output: Output) -> None:
    """libvirt goes on without this command, so a signal only calls the migration off."""
    interrupted = asyncio.Event()
    for number in _INTERRUPTS:
        asyncio.get_running_loop().add_signal_handler(number, interrupted.set)
    await migration.run(
        lambda: not interrupted.is_set(), lambda percent: output.info(f"{percent} % sent")
    )
