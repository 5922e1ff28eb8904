"""Health findings from request counts, member probes, latencies and missing redundancy."""

from dataclasses import replace

import pytest

from mdcluster.control.arrays import Health, WaitInfo
from mdcluster.core.model.array import MemberState
from mdcluster.core.rules.copies.records import DiskFinding, Evidence
from mdcluster.md.activity import ActivitySample, RequestCounts
from mdcluster.md.io.counters import IoCounters
from mdcluster.status.health import HealthAssessment
from mdcluster.status.measurements import (
    FAILURE_EXPIRY_AFTER_SUCCESS_MS,
    FAILURE_EXPIRY_MS,
    STALL_MS,
    ArrayMeasurements,
    SuperblockProbe,
    merge_measured_waits,
)
from mdcluster.status.slow_members import SAMPLES_TO_CONFIRM_SLOW, MemberLatencies
from mdcluster.status.wait_ages import with_cures
from tests.unit.requests import kit

STATE = kit.mirror()
A, B = (member.device for member in STATE.members)


class Node:
    def __init__(self, runs=True):
        self.evidence, self.now_ms, self.runs = ArrayMeasurements(), 0, runs

    def sample_after(self, ms, *, unread=(), back=(), refuses="", **counts):
        """Take a sample `ms` later, and return the causes of the resulting waits."""
        self.now_ms += ms
        probes = {device: SuperblockProbe("gone" * (device in unread)) for device in (A, B)}
        activity = ActivitySample(
            RequestCounts(**counts), {A: IoCounters(), B: IoCounters()}, refuses
        )
        self.evidence.sample(STATE, probes, activity if self.runs else None, self.now_ms)
        self.waits = [*map(with_cures, self.evidence.waits(STATE, "a", back))]
        return [wait.cause for wait in self.waits]


def test_only_the_drivers_flag_makes_a_refusal_advise_a_restart():
    for needs_restart in (False, True):
        evidence = ArrayMeasurements()
        evidence.sample(STATE, {}, ActivitySample(RequestCounts(), {}, "broken", needs_restart), 0)
        (wait,) = evidence.waits(STATE, "a", ())
        assert ("--stop" in wait.ends) is needs_restart


def test_a_failure_counts_until_requests_succeed_again():
    node = Node()
    assert node.sample_after(1000, completed=[1, 0], failed=1) == ["requests"]
    assert node.sample_after(FAILURE_EXPIRY_AFTER_SUCCESS_MS, completed=[1, 0], failed=1) == [
        "requests"
    ]
    assert node.sample_after(1000, completed=[9, 0], failed=2) == ["requests"]
    assert node.sample_after(FAILURE_EXPIRY_AFTER_SUCCESS_MS - 1, completed=[10, 0], failed=2) == [
        "requests"
    ]
    assert node.sample_after(1, completed=[10, 0], failed=2) == []


def test_the_failure_of_an_idle_array_is_forgotten_but_not_a_driver_that_refuses():
    node = Node()
    node.sample_after(1000, completed=[1, 0], failed=1)
    assert node.sample_after(FAILURE_EXPIRY_MS, completed=[1, 0], failed=1) == []
    assert node.sample_after(FAILURE_EXPIRY_MS, completed=[1, 0], failed=1, refuses="broken") == [
        "requests"
    ]


def test_writes_stall_although_reads_go_on():
    node = Node()
    assert node.sample_after(10 * STALL_MS, in_flight=[1, 1]) == []
    assert node.sample_after(STALL_MS, completed=[5, 0], in_flight=[1, 1]) == ["requests"]
    assert node.sample_after(STALL_MS, completed=[6, 1], in_flight=[1, 1]) == []


@pytest.mark.parametrize(
    ("runs", "unread", "causes"),
    [(True, [A], ["member"]), (True, [A, B], ["path"] * 2), (False, [A, B], ["member"] * 2)],
)
def test_a_member_counts_as_unread_from_the_second_miss_to_the_next_read(runs, unread, causes):
    node = Node(runs)
    assert node.sample_after(1000, unread=unread) == []
    assert node.sample_after(1000, unread=unread) == causes
    harmless = [cure for cure in node.waits[0].cures if not cure.risky]
    assert bool(harmless) == (len(unread) == 1)  # `--fail` is no cure for a last copy
    assert node.sample_after(1000) == []


def test_a_last_copy_that_is_back_needs_a_restart():
    node = Node()
    for _ in range(2):
        node.sample_after(1000, unread=[A, B], back=[A])
    restart = f"mdcadm --stop {STATE.name} --all-nodes, then mdcadm --assemble {STATE.name}"
    assert [*map(str, node.waits[0].cures)] == [restart]
    assert all(cure.risky for cure in node.waits[1].cures)


@pytest.mark.parametrize(
    ("usual", "now", "slow"),
    [
        ((0.3, 0.3), (40, 0.4), [A]),
        ((0.3, 0.3), (5, 0.3), []),  # the latency is too low to matter
        ((0.3, 0.3), (60, 40), []),  # load slows both members
        ((30, 0.3), (35, 0.3), []),  # A is at a distant site and always slower
        ((30, 1), (150, 4), []),  # A is at a distant site, and both members are under load
        ((30, 0.3), (30, 25), [B]),  # B has slowed down, although it is still faster than A
    ],
)
def test_a_member_is_slow_relative_to_its_history_and_its_mirror(usual, now, slow):
    latencies = MemberLatencies()
    for figures, samples, found in (
        (usual, 20, []),
        (now, SAMPLES_TO_CONFIRM_SLOW - 1, []),
        (now, 1000, slow),
        (usual, SAMPLES_TO_CONFIRM_SLOW, []),
    ):
        for _ in range(samples):
            latencies.sample(dict(zip((A, B), figures, strict=True)), ())
        assert list(latencies.slow_members()) == found


def at_sites(*sites):
    members = (replace(m, site=site) for m, site in zip(STATE.members, sites, strict=True))
    return replace(STATE, members=tuple(members))


@pytest.mark.parametrize(
    ("state", "words"),
    [
        (at_sites("east", "west"), ""),
        (at_sites("east", "east"), "site east has every copy"),
        (replace(STATE, raid_disks=1, members=STATE.members[:1]), "has no mirror"),
        (
            replace(STATE, suspect_ranges=((8, 16),), paused_since_s=1),
            "may lack these sectors: 8-15",
        ),
    ],
)
def test_an_array_with_all_its_members_can_lack_redundancy(state, words):
    found = HealthAssessment(kit.view(state), (), {}).rate_array(state)
    assert found.health is (Health.DEGRADED if words else Health.HEALTHY)
    assert all(words in problem.reason and problem.cures for problem in found.problems)


def test_failing_requests_block_their_node_and_come_after_their_cause():
    requests = WaitInfo(STATE.name, "fail", 0, "requests", ("a",))
    path = WaitInfo(STATE.name, "gone", 0, "path", (A,))
    here = HealthAssessment(kit.view(STATE), (requests, path), {}).rate_array(STATE)
    assert (here.health, here.problems) == (Health.BLOCKED, (path, requests))
    elsewhere = HealthAssessment(kit.view(STATE), (), {"b": (requests,)}).rate_array(STATE)
    assert elsewhere.health is Health.DEGRADED


def test_the_better_informed_of_two_equal_waits_is_shown():
    member, path = (
        WaitInfo("r", "core", 0, "member", ("a", A)),
        WaitInfo("r", "gate", 0, "path", (B,)),
    )
    lacks = [wait._replace(reason="evidence") for wait in (member, path)]
    assert [wait.reason for wait in merge_measured_waits((member, path), lacks)] == [
        "evidence",  # of the path, which comes first
        "core",
    ]


def waits_about_unreadable(state, device, evidence):
    measured = ArrayMeasurements()
    for now_ms in (0, 1000):
        measured.sample(state, {device: SuperblockProbe("gone")}, None, now_ms)
    measured.note_evidence(evidence, has_dropped_all=False)
    return [*map(with_cures, measured.waits(state, "a", ()))]


def test_an_unreadable_spare_is_reported():
    spare = replace(STATE.members[0], device="spare", role=-1, state=MemberState.SPARE)
    (wait,) = waits_about_unreadable(replace(STATE, members=(*STATE.members, spare)), "spare", {})
    assert wait.cures[0].commands[0][-2:] == ("--fail", "spare")


def test_no_cure_fails_a_member_whose_mirror_is_overwritten():
    (wait,) = waits_about_unreadable(STATE, A, {B: Evidence(DiskFinding.OVERWRITTEN, 0)})
    assert not any("--fail" in cure.commands[0] for cure in wait.cures)


def test_a_snapshot_that_has_been_restarted_is_not_told_to_restart():
    evidence = ArrayMeasurements()
    evidence.note_evidence({}, has_dropped_all=True)
    evidence.note_opened({})
    assert [wait.cause for wait in evidence.snapshot_waits(STATE, "a", ())] == ["requests"]
    evidence.note_opened({A: (0, 1)})
    assert not [*evidence.snapshot_waits(STATE, "a", ())]
