"""The sampler's reports between two polls of an array's members."""

from types import SimpleNamespace

import pytest

from mdcluster.md.results import DriverError
from mdcluster.runtime.health_samples import HealthSampler
from mdcluster.status.measurements import SuperblockProbe
from tests.unit.requests import kit

STATE = kit.mirror()
A, B = (member.device for member in STATE.members)


class Node:
    """A node with a sampler. It also stands in for the driver that the sampler asks."""

    def __init__(self, opened):
        self.opened = opened
        registry = SimpleNamespace(reappeared_members=())
        self.sampler = HealthSampler(self, registry, lambda _: STATE)

    def activity(self, array):
        raise DriverError("no counters")

    def in_use_by(self, array):
        return dict(self.opened)

    def fail_poll(self):
        self.sampler.record_poll(STATE.uuid, dict.fromkeys((A, B), SuperblockProbe("gone")), {})

    def unreadable(self):
        return {wait.by[-1] for wait in self.sampler.waiting([STATE], "a")}


@pytest.mark.parametrize("before", [{}, {A: (0, 1), B: (0, 2)}])
def test_a_member_that_has_just_been_opened_is_not_reported_as_unreadable(before):
    node = Node(before)
    node.fail_poll()
    node.fail_poll()
    assert node.unreadable() == {A, B}
    node.opened = before | {A: (0, 3)}
    assert node.unreadable() == {B}


def test_a_poll_that_began_before_the_opening_is_tolerated_but_the_next_one_counts():
    node = Node({})
    node.fail_poll()
    node.opened = {A: (0, 1), B: (0, 2)}
    node.fail_poll()
    assert node.unreadable() == set()
    node.fail_poll()
    assert node.unreadable() == {A, B}
