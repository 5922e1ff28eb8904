"""Reports of members whose NVMe box holds their I/O, or whose NVMe disk has gone, for `--why`.

Linux releases the I/O of an inaccessible namespace only when it deletes the disk. The daemon leaves
that to the administrator. A disconnect takes all disks of the subsystem, and the daemon could not
undo it, since it does not know all of the connection's options and secrets.

These reports do not lower an array's health, as its failed members and stalled requests do that.
"""

import time
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Final

from mdcluster.control.arrays import WaitInfo
from mdcluster.core.model.array import ArrayState, Member
from mdcluster.core.model.cures import Cure, Hint
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.model.waits import WaitCause
from mdcluster.core.rules.geometry import survives_without
from mdcluster.host import blockdev
from mdcluster.host.nvme import Fabrics, Namespace, read_fabrics
from mdcluster.members.discovery.registry import DeviceRegistry
from mdcluster.runtime.poll_budget import CPU_SHARE
from mdcluster.scheduling.scheduler import Urgency
from mdcluster.scheduling.tasks import every
from mdcluster.scheduling.workers import IoTimeoutError, Workers

INTERVAL_MIN_S: Final = 2
INTERVAL_MAX_S: Final = 30
DEADLINE_MS: Final = 10_000
_COMMANDS_MAX_CHARS: Final = 800
"""A longer text would be cut on its way to the other nodes."""
_NAMES_MAX: Final = 8

_Disks = dict[DeviceId, tuple[str, Namespace]]
"""The WWID of each member's namespace, and that namespace as it was last seen."""


class NvmeMonitor:
    def __init__(self, registry: DeviceRegistry, arrays: Callable[[], Iterable[ArrayState]]):
        self._registry, self._arrays, self._workers = (
            registry,
            arrays,
            Workers(urgency=Urgency.BACKGROUND),
        )
        self._fabrics = Fabrics(frozenset(), {})
        self._disks: _Disks = {}
        self._unusable: set[DeviceId] = set()
        self._cost_s = 0.0

    async def run(self) -> None:
        async for _ in every(self._period_s, at_once=True):
            with suppress(OSError, IoTimeoutError):  # A controller is being deleted.
                await self.refresh()

    def _period_s(self) -> float:
        period_s = min(INTERVAL_MIN_S + int(self._cost_s / CPU_SHARE), INTERVAL_MAX_S)
        has_nvme = self._fabrics.subsystems or self._disks
        return period_s if has_nvme else INTERVAL_MAX_S

    async def refresh(self) -> None:
        known = self._registry.former_paths | self._registry.paths
        members = (m for state in self._arrays() for m in (*state.members, *state.removed))
        paths = {m.device: known[m.device] for m in members if m.device in known}
        absent = frozenset(self._registry.absent)

        def survey() -> tuple[Fabrics, _Disks, float]:
            began_s = time.thread_time()
            return *_survey(paths, absent, self._disks), time.thread_time() - began_s

        found = await self._workers.run("NVMe paths", DEADLINE_MS, survey)
        self._fabrics, self._disks, self._cost_s = found
        present = self._fabrics.namespaces
        self._unusable = {
            device
            for device, (wwid, disk) in self._disks.items()
            if wwid not in present or disk.is_inaccessible
        }

    def waiting(self, node: str) -> Iterator[WaitInfo]:
        for state in self._arrays() if self._unusable else ():
            for member in (*state.members, *state.removed):
                if member.device in self._unusable and (found := self._why(state, member, node)):
                    text, ends = found
                    yield WaitInfo(state.name, text, 0, WaitCause.NVME, (node, member.device), ends)

    def _why(self, state: ArrayState, member: Member, node: str) -> tuple[str, str] | None:
        wwid, disk = self._disks[member.device]
        name = f"member {member.number}" + (f" (/dev/{disk.disk})" if disk.disk else "")
        if wwid in self._fabrics.namespaces:
            text = f"the NVMe box declares {name} inaccessible (ANA) on all paths from {node}"
            ends = "the box makes the disk accessible"
            if not disk.disk:
                return text, ends
            if member not in state.in_sync or survives_without(state, *self._unusable):
                ends = Hint(ends, "; to fail the waiting I/O instead, ", self._release(disk, node))
            return f"{text}, so Linux holds its I/O without a timeout", ends
        if member in state.removed:  # Its I/O has ended, and the array does not await it.
            return None
        if disk.nqn in self._fabrics.subsystems:
            return f"the NVMe box no longer offers {name} to {node}", "you map it again at the box"
        text = f"{node} has no NVMe connection to {name} any more, and Linux does not reconnect"
        return text, _connect_advice(disk, node)

    def _release(self, disk: Namespace, node: str) -> str:
        subsystem = (one for one in self._fabrics.namespaces.values() if one.nqn == disk.nqn)
        others = [one for one in subsystem if one.disk not in ("", disk.disk)]
        if not all(one.is_inaccessible for one in others):
            return f"unmap the disk from {node} at the box, since other disks need the connection"
        cure = Cure((("nvme", "disconnect", f"--nqn={disk.nqn}"),), node, risky=bool(others))
        if not others:
            return Hint("run ", cure)
        names = sorted(f"/dev/{one.disk}" for one in others)
        listed = ", ".join(names[:_NAMES_MAX]) + (" and more" if names[_NAMES_MAX:] else "")
        return Hint(f"if the I/O to {listed} may fail too, run ", cure)


def _survey(
    paths: Mapping[DeviceId, str], absent: Container[DeviceId], before: _Disks
) -> tuple[Fabrics, _Disks]:
    """Remember all connections of each member, since Linux deletes its controllers one by one."""
    fabrics, disks = read_fabrics(blockdev.SYS), {}
    for device, path in paths.items() if fabrics.namespaces or before else ():
        wwid, last = before.get(device, ("", None))
        # Another disk may have taken the name of an absent member.
        if not (last and device in absent) and (found := blockdev.wwid(path)) not in ("", wwid):
            wwid, last = found, None
        if now := fabrics.namespaces.get(wwid):
            earlier = last.connections if last else ()
            disks[device] = wwid, now._replace(connections=now.connections.union(earlier))
        elif last:
            disks[device] = wwid, last
    return fabrics, disks


def _connect_advice(disk: Namespace, node: str) -> str:
    ends = "the box is back, and you connect it with your usual options"
    commands = tuple(("nvme", "connect", *options) for options in sorted(disk.connections))
    if not commands:
        return ends
    count = max(_COMMANDS_MAX_CHARS // max(len(" ".join(one)) for one in commands), 1)
    rest = ", and likewise for its other paths" if commands[count:] else ""
    return Hint(ends, " or run ", Cure(commands[:count], node), rest)
