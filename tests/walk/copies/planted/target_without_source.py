"""An old copy becomes a target although no source was read."""

from mdcluster.core.rules.copies import survivors

survivors.target_refusal = lambda *_, **__: None
