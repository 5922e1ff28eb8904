"""A spare takes a vacant role although nobody has reached it."""

from mdcluster.core.rules._copies import returns

returns.role_holders = lambda _: []
