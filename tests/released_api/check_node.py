"""A node that is built, configured and inspected through the released names."""

from mdcluster.core import reservations, routes, why
from mdcluster.core.commits import Commits
from mdcluster.core.effects import Send
from mdcluster.core.events import Line, Received, Tick
from mdcluster.core.keeper import Keeper
from mdcluster.core.leader.deferred_fences import DeferredFences
from mdcluster.core.leader.sites import SiteKeeper
from mdcluster.core.membership import Membership
from mdcluster.core.model import CLUSTER_KEY, Life, Promise
from mdcluster.core.model.array import SyncLimits
from mdcluster.core.node import Node
from mdcluster.core.timing import Timing
from mdcluster.core.writer import Writer
from tests.released_api.check_imports import interface
from tests.support.writer_world import elected

ME = Life("node a", "boot")


def follower():
    stored = {"promise": Promise(0, None), "entries": iter(()), "projected": {}}
    lines = (Line("a", False, 100),)
    return Node(
        ME, "a", Timing(), lines, "d", 1, spectator=False, cluster_name="c", now_ms=0, **stored
    )


def elect(node):
    effects, now_ms = node.start(), 0
    while not node.election.ready:
        now_ms += 50
        assert now_ms < 60_000
        events = [Received(ME, e.message) for e in effects if isinstance(e, Send)]
        effects = [e for event in (*events, Tick()) for e in node.step(event, now_ms)]


def test_settings_that_are_assigned_on_a_follower_apply_after_the_election():
    node = follower()
    node.registers, node.commits.outages.retry_ms, node.keeper.degraded_wait_ms = True, 7, 8
    node.keeper.re_adder.delay_ms, node.env.may_lose_bits = 9, bool
    elect(node)
    config = node.config
    assert (config.uses_reservations, config.may_lose_bits) == (True, bool)
    assert (config.path_retry_ms, config.degraded_wait_ms, config.re_add_delay_ms) == (7, 8, 9)
    assert node.commits.outages.retry_ms == 7


def test_the_writers_parts_follow_the_role():
    node = follower()
    commits, keeper, membership = node.commits, node.keeper, node.membership
    assert isinstance(commits, Commits)
    assert (commits.tracks, keeper.passes, membership.fenced) == ({}, {}, {})
    node.writer.tend()
    membership.beat()
    assert not node.env.take_effects()
    elect(node)
    assert list(commits.tracks) == [CLUSTER_KEY]
    membership.evict(life=Life("node b", "boot"))
    assert node.term.detector.fencing
    assert not membership.holding_all
    node.election.stand_down("a test")
    assert (commits.tracks, membership.fencing, why.waits_of_writer(node)) == ({}, {}, [])
    assert reservations.to_reserve(node) == []


def test_released_constructors_build_working_parts():
    node = follower()
    elect(node)
    base, writer = (node.env, node.ledger), Writer(node)
    membership = Membership(*base, node.election, writer, outlives=False)
    membership.begin_term()
    membership.peer_up(Life("node b", "boot"), "b", 1)
    assert list(membership.peers) == ["node b"]
    membership.end_term()
    assert (membership.peers, membership.up) == ({}, {"node b"})
    commits = Commits(*base, node.election, membership, writer)
    commits.begin_term(list(node.ledger.entries.values()))
    assert list(commits.tracks) == [CLUSTER_KEY]
    parts = membership, commits, node.replica, node.holds, SyncLimits()
    keeper = Keeper(*base, *parts, candidates=node.preparing.candidates, moves_alone=bool)
    keeper.begin_term()
    keeper.tend(node.lines, node.lines_digest)
    assert len(keeper.unsettled_tracks()) == 1
    commits.end_term()
    assert not keeper.unsettled_tracks()
    for part in (DeferredFences(node), SiteKeeper(node)):
        part.tend()
        part.end_term()
    assert Tick in routes.event_handlers(node)
    assert "commit" in routes.timer_handlers(node)


def test_every_released_attribute_of_a_nodes_parts_can_be_read():
    node = elected(1).node
    parts = "keeper membership writer upgrade commits preparing rounds foresight replica asks"
    by_class = {"Node": node} | {part.title(): getattr(node, part) for part in parts.split()}
    lines = [line.partition(":") for line in interface("fc30869")]
    names = [name.partition("(")[0].split(".") for module, _, name in lines if ".core." in module]
    wanted = [(name[0], name[1]) for name in names if name[1:] and name[0] in by_class]
    assert len(wanted) > 150
    assert [(cls, name) for cls, name in wanted if not hasattr(by_class[cls], name)] == []
