"""A half re-added member counts as empty."""

from mdcluster.core.rules.copies import survivors

survivors.stand_ins = lambda *_: ()
