"""Syncs ignore the list of mismatches. Step: `lasting_damage`."""

from mdcluster.core.rules.copies.syncs import SyncRules

SyncRules.disputed = ()
