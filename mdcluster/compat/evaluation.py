"""`Evaluation` in version 0.2, which knew neither upgrades nor whether a quorum is in reach."""

from functools import wraps
from inspect import Signature, signature
from types import SimpleNamespace
from typing import Any

from mdcluster.core.leader.commit.evaluation import ProposalEvaluator
from mdcluster.core.upgrade import why_needs_upgrade

_NO_UPGRADE = SimpleNamespace(refusal=why_needs_upgrade, has_stored_timings=lambda _node: True)
_init = ProposalEvaluator.__init__


@wraps(_init)
def _with_defaults(self: ProposalEvaluator, *args: Any, **named: Any) -> None:
    named["upgrade"] = named.get("upgrade") or _NO_UPGRADE
    named.setdefault("has_reachable_quorum", lambda _voters: True)
    _init(self, *args, **named)


*_required, _upgrade, _in_reach, _blank_slots = signature(_init).parameters.values()
_optional = (parameter.replace(default=None) for parameter in (_upgrade, _in_reach))
vars(_with_defaults)["__signature__"] = Signature([*_required, *_optional, _blank_slots])
ProposalEvaluator.__init__ = _with_defaults  # type: ignore[method-assign]
