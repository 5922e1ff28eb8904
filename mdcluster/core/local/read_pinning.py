"""Pinning reads to one member while the members may differ.

A dead node's last writes may have reached only some members, and balanced reads would then return
changing data. So every node reads from the first in-sync member, which is also the resync source,
from the first suspicion until the dead node's dirty chunks are resynced. Reads are also pinned
while any part of the array may differ, and while this node hears no writer.

Balanced reads avoid write-mostly members and members at another site.
"""

from collections.abc import Iterable

from mdcluster.core.effects import PinReads
from mdcluster.core.env import Env
from mdcluster.core.model.array import ArrayState, SyncKind
from mdcluster.core.model.ids import DeviceId, NodeId


class ReadPinning:
    def __init__(self, env: Env) -> None:
        self._env = env
        self._last_emitted: dict[str, PinReads] = {}
        self._last_inputs: tuple[frozenset[NodeId], bool, str] | None = None

    def update(
        self,
        states: dict[str, ArrayState],
        suspects: frozenset[NodeId],
        *,
        without_writer: bool,
        changed: Iterable[str] | None = None,
    ) -> None:
        """Choose the members to read from, for the arrays in `changed` (None means all).
        `without_writer` means that this node hears no writer, so any peer may have died."""
        site = self._env.sites.get(self._env.name, "")
        if changed is None or self._last_inputs != (suspects, without_writer, site):
            self._last_inputs = suspects, without_writer, site
            changed = [*states, *(self._last_emitted.keys() - states.keys())]
        for key in changed:
            state = states.get(key)
            if state is None or self._env.me not in state.running:
                self._last_emitted.pop(key, None)
                continue
            wanted = PinReads(
                state.uuid,
                without_writer or must_pin(state, suspects),
                _members_to_avoid(state, site),
            )
            if self._last_emitted.get(key) != wanted:
                self._last_emitted[key] = wanted
                self._env.emit(wanted)


def _members_to_avoid(state: ArrayState, site: str) -> tuple[DeviceId, ...]:
    """Return the members that reads avoid. A remote member is preferred to a write-mostly one."""
    wanted = [m for m in state.in_sync if not m.write_mostly]
    at_home = site and any(m.site in ("", site) for m in wanted)
    far = [m for m in state.writable if at_home and m.site not in ("", site)]
    return tuple(m.device for m in state.writable if m.write_mostly or m in far)


def must_pin(state: ArrayState, suspects: frozenset[NodeId]) -> bool:
    """Return whether the members may differ, or a node that runs the array may have died."""
    return (
        state.resync_sectors is not None
        or state.repair_sectors is not None
        or any(slot.dirty for slot in state.slots)
        or (
            state.sync is not None
            and state.sync.kind is not SyncKind.RECOVER
            and not state.sync.span
        )
        or any(x.node in suspects for x in state.running)
    )
