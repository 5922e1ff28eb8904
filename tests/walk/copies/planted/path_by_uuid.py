"""A path in a command is resolved by its UUID alone."""

from mdcluster.core.rules.copies import twins

twins.identify = lambda *_, **__: None
