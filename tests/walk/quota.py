"""The minimum amount of work for a walk to be valid. A slow machine runs longer to reach it."""

from mdcluster.control.verbs import ARGS, ChangeArgs
from tests.walk.moves import EXCLUDED

CHANGES = [verb for verb, args in ARGS.items() if issubclass(args, ChangeArgs)]
PER_MINUTE = {
    "changes": 25,
    "kill": 2,
    "freeze": 0.5,
    "faults during a command": 1,
    "writes": 300,
    "reads": 300,
    "checks of members": 30,
    "checks of health": 5,
    "snapshots checked": 0.5,
}
GUEST_SLOWDOWN = {"": 1, "uml": 4}
EMULATION_SLOWDOWN = 20
EVERY_VERB_S = 900
"""A walk of this length has used every topology, and must have succeeded with every verb."""


def effective_s(seconds, kernel):
    return seconds / GUEST_SLOWDOWN.get(kernel, EMULATION_SLOWDOWN)


def changes(counts):
    return sum(counts[f"{verb} done"] for verb in CHANGES)


def shortfall(counts, seconds, kernel=""):
    """Return a line for each minimum that a walk of this length has missed."""
    seconds = effective_s(seconds, kernel)
    wanted = {what: max(rate * seconds / 60, 1) for what, rate in PER_MINUTE.items()}
    if seconds >= EVERY_VERB_S:
        wanted |= {f"{verb} done": 1 for verb in CHANGES if verb not in EXCLUDED}
    done = {**counts, "changes": changes(counts)}
    return [
        f"{what}: {done.get(what, 0)} of {least:g}"
        for what, least in wanted.items()
        if done.get(what, 0) < least
    ]
