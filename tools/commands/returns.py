"""The commands that bring guests and services back to a node after a drain."""

from collections.abc import Iterator

from mdcluster.control.failover import FailoverInfo, GuestInfo
from mdcluster.core.model.cures import Cure, Hint, mdcadm


def returns(info: FailoverInfo, node: str) -> Iterator[Hint]:
    """Yield the advice for one failover. Guests with a home return singly, and others together."""
    if node not in (info.candidates or (node,)) or not info.owner:
        return
    away = [one for one in info.guests if one.node != node]
    if any(one.home for one in info.guests):
        live = [one for one in away if one.home == node and not _must_restart(one)]
        cold = [one for one in away if one.home == node and _must_restart(one)]
        if live:
            yield Hint(f"to bring back {_listed(live)}, run ", _move(info, live, node))
        if cold:
            cure = _move(info, cold, node, "--cold")
            yield Hint(f"to bring back {_listed(cold)} with a restart, run ", cure)
    elif info.owner != node and (info.cause, info.former_owner) == ("drained", node):
        whole = "--failover-move", info.name, node
        if info.together and info.guests:
            yield Hint(f"to bring back {info.name} with a restart, run ", mdcadm(*whole, "--cold"))
        else:
            yield Hint(f"to bring back {info.name}, run ", mdcadm(*whole))
            if cold := [one for one in away if _must_restart(one)]:
                cure = mdcadm(*whole, "--cold")
                yield Hint(f"to bring back {_listed(cold)} too, with a restart, then run ", cure)
    elif info.owner == node and away:  # The drain has moved only some.
        yield Hint(
            f"to bring back {_listed(away)}, run ", mdcadm("--failover-move", info.name, node)
        )


def _must_restart(guest: GuestInfo) -> bool:
    return guest.is_anchored and guest.state != "off"


def _listed(guests: list[GuestInfo]) -> str:
    return ", ".join(one.name for one in guests)


def _move(info: FailoverInfo, guests: list[GuestInfo], node: str, *options: str) -> Cure:
    """ARRAY/GUEST still works if an array has the guest's name, or that name begins with a dash."""
    return mdcadm("--failover-move", *(f"{info.name}/{x.name}" for x in guests), node, *options)
