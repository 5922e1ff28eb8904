"""A re-add is recommended although a paused array refuses it."""

from mdcluster.core.rules import hints

hints.with_syncs_allowed = lambda _, cure: cure
