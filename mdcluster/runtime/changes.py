"""The `changed` event, which describes a commit in words.

Only the writer emits `committed`. Every node emits `changed`, but only for commits that make a
visible difference, which excludes sync checkpoints.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from mdcluster.core.ledger import without_gone
from mdcluster.core.model import ClusterState, Entry
from mdcluster.requests.differences import Names, differences
from mdcluster.runtime import observe
from mdcluster.runtime.asking import BY_MAX, asker

WHAT_MAX: Final = 768


class Changes:
    """Compares each commit with the previous commit of the same entry.

    `names` returns the current names of nodes and devices. `boots` returns node names by boot ID.
    """

    def __init__(
        self,
        known: Iterable[Entry],
        names: Callable[[], Names],
        boots: Callable[[], Mapping[str, str]],
    ) -> None:
        self._last = {entry.key: entry for entry in known}
        self._names = names
        self._boots = boots

    def take(self, entry: Entry) -> None:
        """Emit `changed` for a commit that this node applies. Ignore repeated and older commits."""
        before = self._last.get(entry.key)
        if before is not None and entry.stamp <= before.stamp:
            return
        self._last[entry.key] = entry
        if isinstance(entry.state, ClusterState):
            self._last = without_gone(self._last, entry.state)
        state = before.state if before is not None else None
        if state == entry.state:
            return
        what = "; ".join(differences(state, entry.state, self._names(), checkpoints=False))
        if not what:
            return
        facts: observe.Facts = {"key": entry.key, "term": entry.stamp.term, "seq": entry.stamp.seq}
        boots = self._boots()
        askers = (asker(proposal, boots) for proposal in _asked(before, entry))
        by = ", ".join(dict.fromkeys(filter(None, askers)))
        if by:
            facts["by"] = by[:BY_MAX]
        observe.tell("changed", {**facts, "what": what[:WHAT_MAX]})


def _asked(before: Entry | None, entry: Entry) -> list[str]:
    """Return the proposal IDs that `entry` records and `before` does not."""
    known = before.recent if before is not None else ()
    return [proposal for proposal in entry.recent if proposal not in known]
