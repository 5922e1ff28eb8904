"""Reply data about the failed starts and fences that the cluster remembers, and their wording."""

from mdcluster.control.named_tuples import NamedTuple
from mdcluster.core.model.cures import Cure


class FailedStartInfo(NamedTuple):
    node: str
    detail: str
    cures: tuple[Cure, ...] = ()
    guests: tuple[str, ...] = ()  # those that did not start, although the other services did


class FailedFenceInfo(NamedTuple):
    node: str  # the node that was to be fenced
    provider: str  # agent or reservation
    detail: str
    cures: tuple[Cure, ...] = ()


def start_text(info: FailedStartInfo) -> str:
    guests = f" ({', '.join(info.guests)})" if info.guests else ""
    return f"on {info.node}{guests}: {info.detail}{_advice(info.cures)}"


def fence_text(info: FailedFenceInfo) -> str:
    return f"{info.node}, by {info.provider}: {info.detail}{_advice(info.cures)}"


def _advice(cures: tuple[Cure, ...]) -> str:
    return f"; once that is fixed, run {cures[0]}" if cures else ""
