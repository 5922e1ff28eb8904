"""The writer's decision whether a start has failed through the fault of its node.

`Failover.failed_starts` lasts, so a failure is left out if something else explains it:

* The host is shutting down, has lost its agent or its connection, or is fenced.
* The host reaches no full copy. Other reports show that outage, and end with it.
* An activation is refused during a takeover, or on the node that finally gets the failover too.
"""

from collections.abc import Mapping
from typing import Final

from mdcluster.core.env import Env
from mdcluster.core.model.failover import Cause, Failover, ServiceState, ServiceStatus, Stage
from mdcluster.core.model.ids import ArrayId, Incarnation
from mdcluster.core.rules.failover import remembered
from mdcluster.core.writer.failover.placement import Placement
from mdcluster.core.writer.failover.storage_watch import StorageWatch, Survey

_PROBATION: Final = 2
"""Services that fail within this many `retry_max_ms` after coming up count as a failed start.

systemd calls a simple unit active before the program has read its configuration.
"""
_OUTAGES: Final = (Cause.HOST_LOST, Cause.STORAGE_LOST, Cause.SHUTDOWN)


class FailedStarts:
    """Keeps `Failover.failed_starts` up to date during one writer's term.

    Each `ready` argument has the hosts that could take a failover now, by name.
    """

    def __init__(self, env: Env) -> None:
        self._env = env
        self._surveys: dict[ArrayId, Survey] = {}  # of the moves that have not ended yet
        self._came_up_ms: dict[ArrayId, int] = {}

    def on_move(self, failover: Failover, survey: Survey) -> None:
        self._surveys[failover.key] = survey

    def forget(self, key: ArrayId) -> None:
        self._surveys.pop(key, None)
        self._came_up_ms.pop(key, None)

    def after_placement(
        self, failover: Failover, owner: str, placement: Placement, ready: Mapping[str, Incarnation]
    ) -> Failover:
        """Return the failover with a failed start for each node that could not activate the arrays
        in a planned move, although it reached a full copy. `owner` is the node that got the
        failover.

        Nothing is recorded after an outage, or if `owner` too has failed to activate the arrays.
        """
        survey = self._surveys.get(failover.key)
        if (
            not (survey and failover.origin)
            or failover.cause in _OUTAGES
            or owner in placement.refused
        ):
            return failover
        for name, why in placement.refusals.items():
            if ready.get(name) in survey.nodes_with_copy:
                failover = remembered.with_failed_start(failover, name, why)
        return failover

    def after_success(self, failover: Failover, owner: str) -> Failover:
        self._surveys.pop(failover.key, None)
        self._came_up_ms[failover.key] = self._env.now_ms
        return remembered.without_failed_start(failover, owner)

    def after_failure(
        self,
        failover: Failover,
        detail: str,
        storage: StorageWatch | None,
        ready: Mapping[str, Incarnation],
    ) -> Failover:
        """Return the failover, whose services have failed for the reason `detail`, with a failed
        start recorded for its owner.

        The failover is unchanged if the services had already been up for more than a short while,
        or if the owner is not ready or has lost its storage.
        """
        assert failover.ownership is not None
        owner = self._env.name_of(failover.ownership.owner.node)
        is_start = failover.ownership.stage is Stage.STARTING or self._is_on_probation(failover)
        if self._is_excused(failover, storage, ready) or not is_start:
            return failover
        return remembered.with_failed_start(failover, owner, detail)

    def after_report(
        self,
        failover: Failover,
        status: ServiceStatus,
        storage: StorageWatch | None,
        ready: Mapping[str, Incarnation],
    ) -> Failover:
        """Return the failover with its owner's failed starts of single guests brought up to date.

        A guest's failure counts once the other services are up. If they fail too, `after_failure`
        records that.
        """
        assert failover.ownership is not None
        owner = self._env.name_of(failover.ownership.owner.node)
        started = {one.name for one in status.guests if one.is_live}
        failover = remembered.without_failed_guests(failover, owner, started)
        if status.state is not ServiceState.UP or self._is_excused(failover, storage, ready):
            return failover
        failed = [one for one in status.guests if one.has_failed_to_start]
        return remembered.with_failed_guests(failover, owner, failed)

    def after_status(
        self,
        failover: Failover,
        status: ServiceStatus,
        storage: StorageWatch | None,
        ready: Mapping[str, Incarnation],
    ) -> Failover:
        """Return the failover, as one of its holders sees it, with that holder's failed starts."""
        failover = self.after_report(failover, status, storage, ready)
        if status.state is not ServiceState.FAILED:
            return failover
        return self.after_failure(failover, status.detail or "it failed", storage, ready)

    def _is_excused(
        self, failover: Failover, storage: StorageWatch | None, ready: Mapping[str, Incarnation]
    ) -> bool:
        assert failover.ownership is not None
        owner = failover.ownership.owner
        is_ready = ready.get(self._env.name_of(owner.node)) == owner
        return not is_ready or bool(storage and storage.is_cut_off)

    def _is_on_probation(self, failover: Failover) -> bool:
        since_ms, limit_ms = (
            self._came_up_ms.get(failover.key),
            _PROBATION * self._env.timing.retry_max_ms,
        )
        return since_ms is not None and self._env.now_ms - since_ms < limit_ms
