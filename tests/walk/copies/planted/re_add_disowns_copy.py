"""A half re-added member counts as empty."""

from mdcluster.core.rules._copies import survivors

survivors.stand_ins = lambda *_: ()
