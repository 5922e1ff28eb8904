"""The cases of a pass: every possible pair with one layout, and random triples."""

import random
from itertools import product
from typing import NamedTuple

from tests.walk.pairs.events import EVENTS
from tests.walk.pairs.states import STATES, SYNCS


class Layout(NamedTuple):
    level: int
    members: int
    exclusive: bool

    @property
    def stripes(self):
        return self.members // 2 if self.level == 10 else 1


LAYOUTS = {
    f"raid{level}x{members}-{mode}": Layout(level, members, mode == "exclusive")
    for mode in ("shared", "exclusive")
    for level, members in ((1, 2), (1, 3), (10, 4))
}
SHARED = {name for name, layout in LAYOUTS.items() if not layout.exclusive}
RAID10 = {name for name, layout in LAYOUTS.items() if layout.level == 10}
GARBLING = {"mismatched", "trusting_first", "trusting_last"}
IMPOSSIBLE = (
    ({"migrating", "migrate", "fail_over"}, SHARED, "only an exclusive array has an owner"),
    ({"split_off", "split", "rejoin"}, RAID10, "only a raid1 can be split"),
    ({"grow_members"}, RAID10, "a raid10 keeps its number of members"),
    ({"mdadm_stop"}, {"embedded"}, "mdadm cannot see an embedded array"),
    ({"stopped"}, {"mdadm_stop", "write_nearby", "write_over"}, "a stopped array has no device"),
    ({"stopped", "read_only"}, {"late_write", "write_in_flight"}, "no write reaches a member"),
    ({"write_in_flight"}, {"late_write"}, "the state and the event are the same"),
    (set(SYNCS), set(SYNCS), "an array runs one sync at a time"),
    (set(SYNCS), {"stopped", "read_only", "writer_elsewhere"}, "a sync needs the writer's array"),
    ({"stopped"}, {"migrating", "writer_elsewhere"}, "a stopped array runs nowhere"),
    ({"split_off"}, {"growing"}, "an array with a split mirror keeps its size"),
    (GARBLING, GARBLING | {"unreadable", "growing"}, "both states overwrite the same blocks"),
)
"""A case cannot occur if it has a name from each of a row's two sets."""


class Case(NamedTuple):
    steps: tuple  # the names of states, and then of events
    layout: str

    def __str__(self):
        return f"{'+'.join(self.steps)}@{self.layout}"

    @classmethod
    def parse(cls, text):
        steps, _, layout = text.partition("@")
        case = cls(tuple(steps.split("+")), layout)
        if layout not in LAYOUTS or not set(case.steps) <= {*STATES, *EVENTS}:
            raise ValueError(text)
        return case

    def obstacle(self, driver):
        """Return why this case cannot occur, or None."""
        names = {*self.steps, self.layout, driver}
        for some, others, reason in IMPOSSIBLE:
            if any(a != b for a, b in product(names & some, names & others)):
                return reason
        return None


def pairs(seed, driver, states=STATES, events=EVENTS, layouts=LAYOUTS, *, every_layout=False):
    """Yield each possible pair. Six seeds in a row give it each of its layouts."""
    for (row, state), (column, event) in product(enumerate(STATES), enumerate(EVENTS)):
        cases = (Case((state, event), layout) for layout in layouts)
        cases = [case for case in cases if not case.obstacle(driver)]
        if cases and state in states and event in events:
            yield from cases if every_layout else [cases[(row + column + seed) % len(cases)]]


def triples(seed, driver, among, count):
    """Yield `count` of these pairs, each with a second state or event."""
    rng = random.Random(seed)
    while count and among:
        (state, event), layout = rng.choice(among)
        if rng.random() < 0.5:
            steps = state, event, rng.choice(list(EVENTS))
        else:
            second = rng.choice([name for name in STATES if name != state])
            steps = *(name for name in STATES if name in (state, second)), event
        if not (case := Case(steps, layout)).obstacle(driver):
            count -= 1
            yield case
