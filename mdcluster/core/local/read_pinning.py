"""Pinning reads to one member while the members may differ.

A dead node's last writes may have reached only some members, and balanced reads would then return
changing data. So every node reads from the first in-sync member that is not passed over for a
better one (`copies/reads.py`), which is also the resync source. That lasts from the first
suspicion until the dead node's dirty chunks are resynced. Reads are also pinned while any part of
the array may differ, and while this node hears no writer and shares the array. A node that has
joined unnoticed cannot have written, because its writes wait until this node has applied the join.

Balanced reads avoid distrusted members, write-mostly members and members at another site.
"""

from collections.abc import Iterable

from mdcluster.core.effects import PinReads
from mdcluster.core.env import Env
from mdcluster.core.model.array import ArrayState, SyncKind
from mdcluster.core.model.ids import NodeId
from mdcluster.core.rules.copies import reads
from mdcluster.core.rules.copies.records import Copies
from mdcluster.core.rules.geometry import resync_sources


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
                (without_writer and len(state.running) > 1) or must_pin(state, suspects),
                reads.members_to_avoid(Copies(state), site),
            )
            if self._last_emitted.get(key) != wanted:
                self._last_emitted[key] = wanted
                self._env.emit(wanted)


def must_pin(state: ArrayState, suspects: frozenset[NodeId]) -> bool:
    """Return whether the members may differ, or a node that runs the array may have died."""
    if (
        state.resync_sectors is not None
        or state.repair_sectors is not None
        or any(slot.dirty for slot in state.slots)
        or any(x.node in suspects for x in state.running)
    ):
        return True
    if wrong := reads.distrusted(Copies(state)):
        # md's raid10 cannot avoid a member, but pinned reads avoid all later copies.
        return state.level == 10 and wrong.isdisjoint(resync_sources(state))
    sync = state.sync
    return sync is not None and sync.kind is not SyncKind.RECOVER and not sync.span
