"""When reads must be stable: the same member everywhere, or balanced over all.

Rule of this file: from the first suspicion of a node that runs an array, until what its
bitmap says is dirty has been resynced, every node reads from the first in-sync member; so
too while any part of the array is not known to be equal, and while nobody is heard.
"""

from collections.abc import Iterable

from mdcluster.core.effects import PinReads
from mdcluster.core.env import Env
from mdcluster.core.model import ArrayState, NodeId, SyncKind


class Pins:
    """Asks the driver to pin or balance, on changes only."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self._pinned: dict[str, bool] = {}
        self._seen: tuple[frozenset[NodeId], bool] | None = None

    def tend(
        self,
        states: dict[str, ArrayState],
        suspects: frozenset[NodeId],
        *,
        alone: bool,
        changed: Iterable[str] | None = None,
    ) -> None:
        """alone: this node hears no writer, so it cannot know who is suspect.

        changed: the arrays whose states came, went or changed since the last call, if known.
        """
        if changed is None or self._seen != (suspects, alone):
            self._seen = suspects, alone
            changed = [*states, *(self._pinned.keys() - states.keys())]
        for key in changed:
            state = states.get(key)
            if state is None or self._env.me not in state.running:
                self._pinned.pop(key, None)
                continue
            pinned = alone or must_pin(state, suspects)
            if self._pinned.get(key) != pinned:
                self._pinned[key] = pinned
                self._env.emit(PinReads(state.uuid, pinned))


def must_pin(state: ArrayState, suspects: frozenset[NodeId]) -> bool:
    """Whether the members may differ somewhere, or a node that writes may be gone."""
    return (
        state.resync_sectors is not None
        or state.repair_sectors is not None
        or any(slot.dirty for slot in state.slots)
        or (state.sync is not None and state.sync.kind is not SyncKind.RECOVER)
        or any(life.node in suspects for life in state.running)
    )
