"""A starting node does not look for the commit of its start."""

from mdcluster.core.model.ids import ZERO_VERSION
from mdcluster.core.rules.copies import views

views.version_to_find = lambda *_: ZERO_VERSION
