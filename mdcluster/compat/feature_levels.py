"""The released constants for single features. mdcluster itself asks `Feature` instead."""

from typing import Final

from mdcluster.core.model._feature_table import Feature

ERROR_GATES_LEVEL: Final = Feature.ERROR_GATES.level
MANY_ARRAYS_FEATURE_LEVEL: Final = Feature.MANY_ARRAYS.level
MISMATCHES_FEATURE_LEVEL: Final = Feature.MISMATCH_LISTS.level
PING_SINCE_VERSION: Final = Feature.PINGS.level
SITES_FEATURE_LEVEL: Final = Feature.SITES.level
SKIP_RENEWALS_FEATURE_LEVEL: Final = Feature.SKIPPED_WITNESS_RENEWALS.level
UNOWNED_SYNC_FEATURE_LEVEL: Final = Feature.UNOWNED_SYNCS.level
WITNESS_LOG_FEATURE_LEVEL: Final = Feature.WITNESS_LOG.level
