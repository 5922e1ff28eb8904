"""A spare takes a vacant role although nobody has reached it."""

from mdcluster.core.rules.copies import returns

returns.role_holders = lambda _: []
