"""A per-array cache for the mdstat file, which the daemon rewrites after every change."""

from collections.abc import Mapping

from mdcluster.control.arrays import MdstatArray, MdstatData
from mdcluster.control.verbs import Scope
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.ids import ArrayId
from mdcluster.core.view import NodeView
from mdcluster.status import views
from mdcluster.status.health import HealthReport, mdstat_with_health
from mdcluster.status.speed import SyncSpeeds


class MdstatRows:
    def __init__(self, speeds: SyncSpeeds) -> None:
        self._speeds = speeds
        self._rows: dict[ArrayId, tuple[ArrayState, MdstatArray | None]] = {}
        self._cluster: ClusterState | None = None
        self._local_state = views.LocalState(0)

    def refresh(
        self,
        view: NodeView,
        local_state: views.LocalState,
        scope: Scope,
        health_reports: Mapping[ArrayId, HealthReport],
    ) -> MdstatData:
        """Return all arrays' mdstat data. `local_state` supplies only the time and device facts."""
        self._drop_outdated(view, local_state)
        states, rows = views.array_states(view), {}
        if any(state.sync for state in states):
            views.record_progress(view, self._speeds, local_state.now_ms)
        for state in states:
            row = self._rows.get(state.uuid)
            if row is None or row[0] is not state or state.sync is not None:
                # Cluster managers assume that an array listed in /proc/mdstat runs on this host.
                hidden = views.is_stopped_here(view, state, scope)
                row = (
                    state,
                    None if hidden else views.mdstat_array(view, local_state, state, self._speeds),
                )
            rows[state.uuid] = row
        self._rows = rows
        shown = (array for _, array in rows.values() if array is not None)
        return MdstatData(
            tuple(mdstat_with_health(x, health_reports.get(ArrayId(x.uuid))) for x in shown)
        )

    def _drop_outdated(self, view: NodeView, state: views.LocalState) -> None:
        old = self._local_state
        if view.cluster is not self._cluster:
            self._rows = {}
        elif (state.paths, state.device_numbers) != (old.paths, old.device_numbers):
            moved = {device for device, _ in state.paths.items() ^ old.paths.items()}
            moved |= {
                device for device, _ in state.device_numbers.items() ^ old.device_numbers.items()
            }
            self._rows = {
                array: row
                for array, row in self._rows.items()
                if moved.isdisjoint(member.device for member in row[0].members)
            }
        self._cluster, self._local_state = view.cluster, state
