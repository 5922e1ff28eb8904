"""The results of a node's checks of itself, as far as the core's decisions depend on them."""

from dataclasses import dataclass

from mdcluster.core.model.ids import ArrayId


@dataclass(frozen=True, slots=True)
class Checks:
    """The defaults describe a node in which no check has found a defect."""

    can_store: bool = True  # it can write its journal
    can_start: bool = True  # it can start arrays
    failing: tuple[ArrayId, ...] = ()  # the failovers whose start would fail
    unfenceable: tuple[str, ...] = ()  # the nodes that it could not fence while they are running
    cramped: tuple[ArrayId, ...] = ()  # the failovers whose guests would not fit after a tie

    def expects_failure(self, failover: ArrayId) -> bool:
        return failover in self.failing or not (self.can_store and self.can_start)
