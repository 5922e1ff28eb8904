"""The rows of the daemon's copy of mdstat, cached because every change refreshes the file."""

from collections.abc import Mapping

from mdcluster.control.arrays import MdstatArray, MdstatData
from mdcluster.control.verbs import Scope
from mdcluster.core.model import ArrayId, ArrayState, ClusterState
from mdcluster.core.view import NodeView
from mdcluster.requests import views
from mdcluster.requests.health import Condition, in_mdstat
from mdcluster.requests.scope import is_stopped_here
from mdcluster.requests.speed import Speeds


class MdstatRows:
    def __init__(self, speeds: Speeds) -> None:
        self._speeds = speeds
        self._rows: dict[ArrayId, tuple[ArrayState, MdstatArray | None]] = {}
        self._cluster: ClusterState | None = None
        self._here = views.Here(0)

    def refresh(
        self,
        view: NodeView,
        here: views.Here,
        scope: Scope,
        conditions: Mapping[ArrayId, Condition] | None = None,
    ) -> MdstatData:
        """Return the current rows. Only the time, paths and device numbers of `here` are used."""
        self._drop_outdated(view, here)
        states, rows = views.states_of(view), {}
        if any(state.sync for state in states):
            views.note_progress(view, self._speeds, here.now_ms)
        for state in states:
            row = self._rows.get(state.uuid)
            if row is None or row[0] is not state or state.sync is not None:
                # Resource agents assume that an array listed in /proc/mdstat runs on this host.
                hidden = is_stopped_here(view, state, scope)
                row = state, None if hidden else views.mdstat_array(view, here, state, self._speeds)
            rows[state.uuid] = row
        self._rows = rows
        shown = (array for _, array in rows.values() if array is not None)
        return MdstatData(
            tuple(in_mdstat(x, (conditions or {}).get(ArrayId(x.uuid))) for x in shown)
        )

    def _drop_outdated(self, view: NodeView, here: views.Here) -> None:
        old = self._here
        if view.cluster is not self._cluster:
            self._rows = {}
        elif (here.paths, here.numbers) != (old.paths, old.numbers):
            moved = {device for device, _ in here.paths.items() ^ old.paths.items()}
            moved |= {device for device, _ in here.numbers.items() ^ old.numbers.items()}
            self._rows = {
                array: row
                for array, row in self._rows.items()
                if moved.isdisjoint(member.device for member in row[0].members)
            }
        self._cluster, self._here = view.cluster, here
