"""Rewrites advice to start, stop or release an array, if that array belongs to a failover.

Such an array refuses these commands, so the advice needs the failover's commands. The rules that
give the advice see only an array's state, so their cures are adapted when a reply is built.
An adapted cure that shuts guests down says so.
"""

from typing import Final

from mdcluster.control.arrays import WaitInfo
from mdcluster.core.model.cures import Cure, Hint, cures_of, mdcadm
from mdcluster.core.model.failover import Failover
from mdcluster.core.model.message_parts import parts_of
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.failover.places import is_spread
from mdcluster.core.view import NodeView
from mdcluster.status.failover.reports import array_names, infos, is_managed

_STARTS: Final = frozenset({"--activate", "--assemble"})
_STOPS: Final = frozenset({"--stop", "--deactivate"})
_ENDINGS: Final = frozenset({"--forget", "--release", "--shared"})
_FAILOVER_STOPS: Final = frozenset({"--failover-stop", "--failover-remove"})


def adapt_refusal(refusal: Refusal, view: NodeView) -> Refusal:
    if not (view.cluster.failovers and (cures := refusal.cures)):
        return refusal
    cause, hint = (_adapt_text(one, cures, view) for one in (refusal.cause, refusal.hint))
    return Refusal(refusal.code, cause, hint, tuple(_adapt(cure, view) for cure in cures))


def adapt_wait(wait: WaitInfo, view: NodeView) -> WaitInfo:
    if not (view.cluster.failovers and (old := wait.cures or cures_of(wait.ends))):
        return wait
    cures = tuple(_adapt(cure, view) for cure in old)
    return wait._replace(ends=_adapt_text(wait.ends, old, view), cures=cures)


def guest_name_refusal(view: NodeView, name: str) -> Refusal | None:
    """Return the refusal for a guest's name in place of an array's, or None if no guest has it.

    The refused command is not repeated with the array, on which it would affect every guest.
    """
    for info in infos(view):
        if any(guest.name == name for guest in info.guests):
            cause = f"{name} is not an array, but a guest of the failover of {info.name}"
            return Refusal(Code.NOT_FOUND, cause, Hint("see ", mdcadm("--detail", info.name)))
    return None


def _adapt_text(text: str, cures: tuple[Cure, ...], view: NodeView) -> Hint:
    old = [*parts_of(text, cures)]
    new = [_adapt(part, view) if isinstance(part, Cure) else part for part in old]
    firsts = (x.commands[0] for x in new if isinstance(x, Cure) and x not in old)
    stopped = {command[2]: command[1] for command in firsts if command[1] in _FAILOVER_STOPS}
    consequences = (
        f"; {stopped[volume.array]} shuts down the guests of {info.name}"
        for info in (infos(view) if stopped else ())
        for volume in info.volumes
        if info.guests and info.owner and volume.array in stopped
    )
    return Hint(*new, *consequences)


def _adapt(cure: Cure, view: NodeView) -> Cure:
    words, names = {word for command in cure.commands for word in command}, array_names(view)
    if words.isdisjoint(_FAILOVER_STOPS):  # It is not adapted yet.
        for failover in view.cluster.failovers:
            for array in failover.arrays:
                if words & {array, name := names.get(array, array)}:
                    return _for_failover(cure, words, failover, name)
    return cure


def _for_failover(cure: Cure, words: set[str], failover: Failover, name: str) -> Cure:
    if words & _ENDINGS:
        return cure._replace(commands=(("mdcadm", "--failover-remove", name), *cure.commands))
    if not (is_managed(failover) and words & (_STARTS | _STOPS)):
        return cure
    if "--local" in words and cure.node and words & _STARTS and is_spread(failover):
        # One holder must restart the array, which need not stop the other holders' guests.
        return mdcadm("--drain", cure.node).then("--undrain", cure.node)
    resume = "mdcadm", "--failover-resume", name
    if words.isdisjoint({*_STOPS, "--force", "--run"}):
        commands = (resume if _STARTS.intersection(one) else one for one in cure.commands)
        return cure._replace(commands=tuple(commands))
    last = (resume,) if words & _STARTS else ()
    return cure._replace(commands=(("mdcadm", "--failover-stop", name), *cure.commands, *last))
