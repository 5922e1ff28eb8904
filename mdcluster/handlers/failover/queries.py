"""The questions about a failover that the daemon answers by looking at its host."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Final

from mdcluster.control.checkup import Finding, Topic, warnings
from mdcluster.core.model.ids import NodeId
from mdcluster.core.rules.forecast.facts import Difference
from mdcluster.errors import MdclusterError
from mdcluster.failover.host import nfs
from mdcluster.failover.host.commands import PATH, CommandOutcome
from mdcluster.failover.host.host import array_device
from mdcluster.failover.host.interpreters import interpreter_problems
from mdcluster.failover.host.stack import find_stack
from mdcluster.failover.model.records import MAPPER, HostSetup, Spec, Transient
from mdcluster.failover.model.stacks import StorageStack
from mdcluster.failover.model.values import NFS_UNIT
from mdcluster.failover.parts.layer_check import layer_advice, layer_obstacles
from mdcluster.host.programs import run_program

_ROOT: Final = Path("/")
_SYSTEMD_TIMEOUT_S: Final = 10.0
_LVM_TIMEOUT_S: Final = 5.0


class HostQueries:
    """Answers the questions about this host's mounts, LUKS and LVM devices, NFS settings, and start
    and stop programs.

    The `on_` methods are remote calls.
    """

    def __init__(
        self,
        setup: Callable[[], HostSetup],
        candidacies: Callable[[], Sequence[Spec]],
        transient: Callable[[str], Awaitable[Transient]],
    ) -> None:
        self._setup, self._candidacies, self._transient = setup, candidacies, transient
        self._unanswered = set[str]()  # the failovers that the agent could not examine last time

    async def on_stack(self, _: NodeId, names: Sequence[str]) -> StorageStack:
        found = StorageStack()
        if names and not self._setup().is_embedded:
            ignored = await self._transient(names[0])
            found = await self._stack(names, names[0], ignored)
            cure = "a failover takes it only while it is stopped"
            notes = (
                f"{MAPPER}{x} is a snapshot, and does not move; {cure}" for x in ignored.devices
            )
            found = found._replace(notes=(*found.notes, *notes))
        return found._replace(has_programs=bool(self._setup().start_program))

    async def difference(
        self, spec: Spec, compare: Callable[[StorageStack], Difference | None]
    ) -> Difference | None:
        """Return how a running failover's mounts, LUKS and LVM differ from its configuration, or
        None.

        If `compare` finds a difference, the comparison is repeated without the snapshots and the
        mounts that the services make themselves, which the agent names. If the agent cannot tell,
        the difference is returned only if it could not tell in the previous call either.
        """
        if self._setup().is_embedded or not spec.managed:
            return None
        had_no_answer = spec.name in self._unanswered
        self._unanswered.discard(spec.name)
        if (found := compare(await self._stack(spec.managed, spec.name, Transient()))) is None:
            return None
        try:
            ignored = await self._transient(spec.name)
        except MdclusterError:
            # LVM may only be slow to name a snapshot, but a lasting silence must hide nothing.
            self._unanswered.add(spec.name)
            return found if had_no_answer else None
        return compare(await self._stack(spec.managed, spec.name, ignored))

    async def _stack(
        self, arrays: Sequence[str], failover: str, ignored: Transient
    ) -> StorageStack:
        """Return the LUKS devices, volume groups and mounts on `arrays`, except the `ignored` ones.

        The mounts of other failovers are left out too, since they may lie inside those of
        `failover`.
        """
        specs = self._candidacies()
        theirs = {
            x.mount_point for spec in specs if failover not in spec.arrays for x in spec.mounts
        }
        ignored = ignored._replace(mount_points=(*ignored.mount_points, *theirs))
        return await asyncio.to_thread(
            lambda: find_stack(_ROOT, {x: array_device(_ROOT, x) for x in arrays}, ignored)
        )

    async def on_nfs_check(self, _: NodeId, mount_points: Sequence[str]) -> list[str]:
        return await self._nfs_warnings(mount_points)

    async def on_program_check(self, _: NodeId, _argument: None) -> list[str]:
        setup = self._setup()
        programs = setup.start_program, setup.stop_program
        return await asyncio.to_thread(list, interpreter_problems(*programs))

    async def layer_warnings(self, spec: Spec) -> list[str]:
        return await layer_obstacles(_run, _ROOT, spec) + await layer_advice(_run, _ROOT, spec)

    async def advice(self) -> list[Finding]:
        found = list[Finding]()
        if self._candidacies():  # The forecast reports only the start program's interpreter.
            problems = interpreter_problems(self._setup().stop_program)
            found += warnings(Topic.HOST, *await asyncio.to_thread(list, problems))
        for spec in self._candidacies():  # The forecast reports the layers' obstacles.
            texts = await layer_advice(_run, _ROOT, spec)
            found += warnings(Topic.HOST, *(f"the failover of {spec.name}: {x}" for x in texts))
        for spec in (one for one in self._candidacies() if NFS_UNIT in one.units):
            texts = await self._nfs_warnings([x.mount_point for x in spec.volumes if x.mount_point])
            found += warnings(Topic.HOST, *(f"the failover of {spec.name}: {x}" for x in texts))
        return found

    async def _nfs_warnings(self, mount_points: Sequence[str]) -> list[str]:
        if not self._setup().runs_units:
            return []
        return await asyncio.to_thread(nfs.lock_warnings, _ROOT, _unit_property, mount_points)


async def _run(*command: str) -> CommandOutcome:
    done = await asyncio.to_thread(run_program, command, _LVM_TIMEOUT_S, env={"PATH": PATH})
    return CommandOutcome(done.returncode, done.stdout)


def _unit_property(unit: str, names: str) -> str:
    command = "systemctl", "show", "--value", f"--property={names}", unit
    return run_program(command, _SYSTEMD_TIMEOUT_S).stdout
