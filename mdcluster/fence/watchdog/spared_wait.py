"""The needless part of the wait for a watchdog, for reports that are made without the cluster."""

from mdcluster.config.settings import Settings
from mdcluster.core.model.features import FLOOR_FEATURE_LEVEL
from mdcluster.core.watchdog_wait import spared_ms


def configured_spared_ms(settings: Settings, level: int = 0) -> int:
    """Return `spared_ms` at `level`, or else at the floor, which no setting can hold back."""
    return spared_ms(settings.timing, level or FLOOR_FEATURE_LEVEL)
