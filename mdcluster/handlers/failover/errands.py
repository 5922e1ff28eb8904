"""What a move or a drain asks of each failover, and what the command says about it beforehand."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from mdcluster.control.failover import FailoverInfo, listed
from mdcluster.control.verbs import FailoverMoveArgs, NodeArgs
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.failover import GuestState
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.handlers.failover.migrations import Errand, Prospect

COLD_HINT: Final = (
    "fix that and repeat the command, or add --cold to shut the guests down and start them there"
)
_REPEAT_HINT: Final = "fix that, and repeat the command"


def errand_of(args: FailoverMoveArgs | NodeArgs, node: str, info: FailoverInfo) -> Errand:
    """`node` is the name of the node in `args`."""
    if isinstance(args, NodeArgs):
        guests = tuple(one.name for one in info.guests if one.node == node)
        return Errand(guests, "", args.cold, moves_role=info.owner == node)
    away = (one.name for one in info.guests if one.node != node and not args.owner_only)
    guests = tuple(name for name in away if args.guests is None or name in args.guests)
    return Errand(guests, node, args.cold, moves_role=args.guests is None and info.owner != node)


def retry_hint(*, suggests_cold: bool) -> str:
    return COLD_HINT if suggests_cold else _REPEAT_HINT


def staying(info: FailoverInfo, reasons: Mapping[str, str]) -> Iterator[str]:
    """Yield a sentence for each group of guests that stay on one node for one reason."""
    groups = dict[tuple[str, str], list[str]]()
    for guest in (one for one in info.guests if one.name in reasons):
        groups.setdefault((guest.node, reasons[guest.name]), []).append(guest.name)
    for (node, why), names in groups.items():
        yield f"{listed(names)} {'stay' if names[1:] else 'stays'} on {node}: {why}"


def hindrances(info: FailoverInfo, prospect: Prospect) -> list[str]:
    if prospect.obstacle:
        return [f"{info.name} cannot migrate live: {prospect.obstacle}"]
    return [*staying(info, prospect.stays)]


def refusal(
    args: FailoverMoveArgs | NodeArgs, prospects: Sequence[tuple[FailoverInfo, Prospect]]
) -> Refusal | None:
    """Refuse a command that would achieve nothing."""
    if isinstance(args, FailoverMoveArgs) and args.owner_only:
        info, prospect = prospects[0]
        return _anchor_refusal(info, prospect, args.node) if prospect.anchors else None
    is_named = isinstance(args, FailoverMoveArgs) and args.guests is not None

    def is_useful(info: FailoverInfo, prospect: Prospect) -> bool:
        # Nobody drains a node for the sake of the guests that are off.
        wanted = (x.name for x in info.guests if is_named or x.state != GuestState.OFF)
        return not hindrances(info, prospect) or any(x in prospect.destinations for x in wanted)

    if not prospects or any(is_useful(*one) for one in prospects):
        return None
    cause = "; ".join(text for one in prospects for text in hindrances(*one))
    cold_helps = any(x.obstacle or not all(map(x.is_cramped, x.stays)) for _, x in prospects)
    hint = f"nothing was changed; {retry_hint(suggests_cold=cold_helps and not args.cold)}"
    if args.cold and is_named and (anchors := prospects[0][1].anchors):
        hint = f"nothing was changed; name {listed([*anchors])} too"
    return Refusal(Code.PREPARE_FAILED, cause, hint)


def _anchor_refusal(info: FailoverInfo, prospect: Prospect, node: str) -> Refusal:
    cause = f"{info.owner} stays the owner of {info.name}: {'; '.join(prospect.anchors.values())}"
    cure = mdcadm(
        "--failover-move", *(f"{info.name}/{x}" for x in prospect.anchors), node, "--cold"
    )
    hint = Hint(f"nothing was changed; to restart {listed([*prospect.anchors])} there, run ", cure)
    return Refusal(Code.PREPARE_FAILED, cause, hint)


def effects(info: FailoverInfo, errand: Errand, prospect: Prospect) -> Iterator[str]:
    """Yield what a move does to the running guests of a failover whose guests move one by one."""
    moving = [x for x in info.guests if x.name in errand.guests and x.name not in prospect.stays]
    for node in info.holders:
        if names := [x.name for x in moving if x.node == node and x.state != GuestState.OFF]:
            if errand.is_cold:
                yield f"these guests of {info.name} are shut down on {node}: {', '.join(names)}"
            else:
                yield f"these guests of {info.name} migrate from {node}: {', '.join(names)}"
