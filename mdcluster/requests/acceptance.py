"""`--accept-risk`, the override for a command that can lose data or return wrong data.

It names one array. So unlike `--force`, it cannot be given for one reason and then cover another
array, or stay in a script that is later run on other arrays.
"""

from collections.abc import Iterable

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.reasons import Refusal
from mdcluster.errors import RequestError
from mdcluster.host.devnames import array_name_of


def is_accepted(state: ArrayState, accept_risk: Iterable[str]) -> bool:
    return any(word == state.uuid or array_name_of(word) == state.name for word in accept_risk)


def require_acceptance(
    refusal: Refusal | None, state: ArrayState, accept_risk: Iterable[str]
) -> None:
    """Raise `refusal`, if there is one, unless `accept_risk` names the array."""
    if refusal and not is_accepted(state, accept_risk):
        raise RequestError(refusal)
