"""The repair of a bad sector makes its neighbours equal. Step: `bad_sector_beside_damage`."""

from mdcluster.core.rules.copies.syncs import SyncRules

SyncRules.is_for_bad_sectors = False
