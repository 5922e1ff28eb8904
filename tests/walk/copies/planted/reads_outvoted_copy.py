"""Reads ignore the list of mismatches. Step: `lasting_damage`."""

from mdcluster.core.rules.copies import reads

reads.distrusted = lambda _: frozenset()
