"""Each node has tried what it touches in a takeover, and a broken access shows in its facts."""

import os
import resource
from contextlib import contextmanager
from fnmatch import fnmatch
from pathlib import Path

import pytest

from mdcluster.core.rules.forecast.accesses import TRIALS, Access, Trial
from mdcluster.core.rules.forecast.facts import Flaw
from tests.cluster.support.audited import Audited
from tests.cluster.support.commands import create

pytestmark = pytest.mark.cluster

PLACES = {
    "?/state/journal": Access.WRITE_JOURNAL,
    "?/state/.journal*": Access.WRITE_JOURNAL,
    "san-?/?": Access.WRITE_MEMBER,
    "?/run/nbd/*": Access.USE_DRIVER,
    "?/run/failover-*": Access.REACH_SERVICE_AGENT,
    "fence-agent": Access.RUN_FENCE_AGENT,
}
DISPENSABLE = {
    "?/state/history*": "a failure loses only lines of --history",
    "?/state/members.*": "a failure costs a scan at the daemon's next start",
    "?/run/mdstat*": "a failure only leaves the copy of /proc/mdstat outdated",
}
"""The places without which a takeover goes on."""


def matches(table, path, base):
    return [value for pattern, value in table.items() if fnmatch(path, f"{base}/{pattern}")]


def place_of(mode, path):
    """A trial of a change to a directory has to use another name in that directory."""
    return mode, os.path.dirname(path) if mode in ("create", "rename", "remove", "bind") else path


def untried(takeover, trials, base):
    """Return the accesses of the takeover that have no `Access`, or that no trial has made."""
    tried, found = {place_of(*one) for one in trials}, set()
    for mode, path in takeover:
        if matches(DISPENSABLE, path, base):
            continue
        if not (accesses := matches(PLACES, path, base)):
            found.add((mode, path, "it belongs to no Access"))
        elif isinstance(TRIALS[accesses[0]], Trial) and place_of(mode, path) not in tried:
            found.add((mode, path, f"the trial of {accesses[0]} lacks it"))
    return found


def is_in_order(facts):
    problems = facts.journal_problem, facts.driver_problem, facts.agent_problem
    return not any((*problems, facts.members, facts.unheard))


def test_the_survivors_have_tried_whatever_they_touch_in_a_takeover(tmp_path):
    with Audited(tmp_path) as cluster:
        cluster.start_failover("--candidates=a,b")
        # A writer's own work would pass for a trial.
        if cluster.writer().name != "a":
            cluster.command("--transfer", "a")
        survivors = cluster["b"], cluster["c"]
        cluster.until(lambda: cluster.loss_of("a")[0]["verdict"] == "moves", "b is fit")
        trials, ends = {}, {}
        for node in survivors:
            start = len(node.accesses())
            cluster.until_facts(node.name, is_in_order, "the node has repeated its trials")
            seen = node.accesses()
            # Power switches are asked sparingly, so a renewal does not repeat that trial.
            trials[node.name] = seen[start:] + [one for one in seen[:start] if one[0] == "run"]
            ends[node.name] = len(seen)

        cluster["a"].kill()
        cluster.until(lambda: "b" in cluster.running(), "b serves")
        takeovers = {node.name: node.accesses()[ends[node.name] :] for node in survivors}

    for name, takeover in takeovers.items():
        assert not untried(takeover, trials[name], tmp_path)
    # The record is complete enough to miss each trial.
    for pattern in PLACES.keys() - {"?/state/.journal*"}:
        rest = {
            name: [x for x in seen if not fnmatch(x[1], f"{tmp_path}/{pattern}")]
            for name, seen in trials.items()
        }
        assert any(untried(takeovers[name], rest[name], tmp_path) for name in rest), pattern


@contextmanager
def replaced_by_a_file(directory):
    directory.rename(aside := directory.with_name("aside"))
    directory.touch()
    yield
    directory.unlink()
    aside.rename(directory)


@contextmanager
def without_room_for_files(daemon):
    """The limit spares the test's own records, which are shorter than the room of a takeover."""
    before = resource.prlimit(daemon.pid, resource.RLIMIT_FSIZE)
    limit_bytes = (daemon.state_dir / "journal").stat().st_size + 60_000
    resource.prlimit(daemon.pid, resource.RLIMIT_FSIZE, (limit_bytes, before[1]))
    yield
    resource.prlimit(daemon.pid, resource.RLIMIT_FSIZE, before)


@contextmanager
def blocked(scratch):
    """A link at the name of the trial's file stands in for a full or read-only file system."""
    (link := scratch.with_name("link")).symlink_to("nowhere")
    link.rename(scratch)
    yield
    scratch.unlink(missing_ok=True)


def test_a_standby_finds_the_defects_of_its_host_and_their_cures(tmp_path):
    with Audited(tmp_path) as cluster:
        cluster.start_failover()
        facts = cluster.until_facts("b", is_in_order, "b is in order")
        assert (facts.has_cable, facts.on_cable) == (False, ())
        (orders,) = (tmp_path / "b/run").glob("failover-*-*")
        for defect, field, text in [
            (without_room_for_files(cluster["b"]), "journal_problem", "File too large"),
            (replaced_by_a_file(tmp_path / "b/run/nbd"), "driver_problem", "no socket can be"),
            (blocked(orders / ".trial.new"), "agent_problem", "no order for"),
        ]:
            with defect:
                cluster.until_facts("b", lambda x, f=field, t=text: t in getattr(x, f), field)
            cluster.until_facts("b", is_in_order, f"the {field} has ended")


def test_two_standbys_find_that_one_does_not_hear_the_other(tmp_path):
    with Audited(tmp_path) as cluster:
        cluster.start_all()
        if cluster.writer().name != "a":
            cluster.command("--transfer", "a")
        cluster.until_facts("b", is_in_order, "b is in order")
        (deaf := cluster["b"].records / "deaf").write_text("c")
        cluster.until_facts("b", lambda facts: facts.unheard == ("c",), "b misses c")
        cluster.until_facts("c", lambda facts: facts.unheard == ("b",), "c misses b")
        deaf.unlink()
        for name in "abc":
            cluster.until_facts(name, is_in_order, "the link is back")


def test_an_array_that_is_moved_by_hand_is_only_read(tmp_path):
    with Audited(tmp_path) as cluster:
        cluster.start_all()
        if cluster.writer().name != "a":
            cluster.command("--transfer", "a")
        images = [cluster.image(name, 8) for name in "xy"]
        create(cluster, "a", "r", images, "--assume-clean", "--exclusive")
        cluster.command("--stop", "--all-nodes", "r")
        for image in images:
            image.rename(tmp_path / image.name)
            cluster.map(image.name)
        cluster.command("--activate", "r")
        cluster.until_facts("b", is_in_order, "b is in order")
        starts = {name: len(cluster[name].accesses()) for name in "ab"}

        cluster.lun("b", "x").unlink()
        facts = cluster.until_facts("b", lambda facts: facts.members, "b misses a member")
        assert [one.flaw for one in facts.members] == [Flaw.UNREACHABLE]
        cluster.map("x", "b")
        cluster.until_facts("b", is_in_order, "b has the member again")
        for name, start in starts.items():
            seen = cluster[name].accesses()[start:]
            assert not [one for one in seen if Path(one[1]).parent.name.startswith("san-")]
