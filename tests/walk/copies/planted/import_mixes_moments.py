"""Snapshots of a running array are imported as if they were equal."""

from mdcluster.core.rules.copies import importing

importing._was_clean = lambda _: True
