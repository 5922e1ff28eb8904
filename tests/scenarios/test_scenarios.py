"""Tests that compare each scenario's output with its expectation, and tests of the runner."""

from pathlib import Path

import pytest

from tests.scenarios.planted.check import assert_caught
from tests.scenarios.runner import Runner, scenario_path
from tests.scenarios.script import ScenarioError

HERE = Path(__file__).parent
SCENARIOS = sorted({*HERE.glob("*/*.txt")} - {*HERE.glob("read-lease/*")})
SLOW_NAMES = """
    long-starts-before-syncs many-failovers-before-syncs blank-slots restart-announced
    remembered-guests remembered-guests-tie remembered-starts tie-guests-four-nodes
    tie-guests-memory failover-failures failover-storage failover-gives-up failover-repeats
    failover-stuck failover-returns failover-places-faults failover-places-stuck
    failover-places-deaths failover-places-anchored failover-places-memory
    quiet-array quiet-array-silent-node refresh-on-request held-sync-yields bad-sectors-again
    apply-fence-fails apply-last-copy-waits apply-late-with-witness apply-superseded-fails
    bad-sector-and-spare cannot-apply degraded-wait dry-run-beside-commits exclusive-unowned
    failover-absent-agent failover-changes failover-faults failover-fenced failover-guests
    failover-moves failover-nesting failover-placement failover-places-move failover-restart
    failover-storage-quorum hung-sync-yields late-retry many-arrays-scan-behind-starts
    many-arrays-takeover nobody-can-apply pause shrink-joins-between shrink-size
    storage-comes-late tie-guests
"""
SLOW = set(map(scenario_path, SLOW_NAMES.split()))
"""Together these cost more than all others, so `make test` leaves them to CI."""


@pytest.mark.parametrize(
    "path",
    [pytest.param(x, marks=[pytest.mark.extended] * (x in SLOW), id=x.stem) for x in SCENARIOS],
)
def test_scenario(path: Path, rewrite: bool) -> None:
    text = Runner(path).run()
    if rewrite:
        path.write_text(text, encoding="utf-8")
    assert text == path.read_text(encoding="utf-8")


def test_every_run_is_the_same() -> None:
    paths = [scenario_path("resync-windows"), scenario_path("listed-answers-or-fenced")]
    assert [Runner(p).run() for p in paths] == [Runner(p).run() for p in paths]


@pytest.mark.parametrize("path", sorted(HERE.rglob("*.txt")), ids=lambda p: p.stem)
def test_scenario_is_listed_in_readme(path: Path) -> None:
    assert f"{path.name}`" in (HERE / "README.md").read_text(encoding="utf-8")
    assert scenario_path(path.stem) == path


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("nonsense a\n", "unknown command"),
        ("nodes a\nadvance\n", "missing a required argument"),
        ("----\na: Fence b\n", "output is expected of no command"),
        ("nodes a\nwatch Nonsense\n", "no effect or message"),
        ("nodes a\nexpect writer a\n", "does not hold"),
        ("watch OpenWriteGate\ncluster a b c\nexpect not saw OpenWriteGate\n", "does not hold"),
        ("nodes a\nkill a\n", "does not run"),
    ],
)
def test_invalid_scripts_raise(tmp_path: Path, text: str, why: str) -> None:
    path = tmp_path / "bad.txt"
    path.write_text(text, encoding="utf-8")
    with pytest.raises(ScenarioError, match=why):
        Runner(path).run()


@pytest.mark.extended
def test_periodic_refreshes_do_not_evict_recent_proposal_ids(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If refreshes evicted proposal IDs from the record, a late retry would run a second time."""
    monkeypatch.setattr("mdcluster.core.writer.commit.queues.RECENT_PROPOSALS_MAX", 4)
    path = tmp_path / "late.txt"
    path.write_text(
        "cluster a b c\narray r0 d1 d2 clean\n"
        "propose b p1 stop r0\nuntil done p1\npropose b p2 assemble r0\nuntil done p2\n"
        "advance 300000\nretry c p1\nuntil done p1\nadvance 500\nexpect runs r0 a\n",
        encoding="utf-8",
    )
    Runner(path).run()


@pytest.mark.extended
def test_periodic_refreshes_leave_room_for_commits_while_a_node_is_silent(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If refreshes used up the limit of open commits, no member failure could be committed."""
    monkeypatch.setattr("mdcluster.core.writer.commit.queues.UNAPPLIED_COMMITS_MAX", 4)
    path = tmp_path / "silent.txt"
    path.write_text(
        "cluster a b c\narray r0 d1 d2 clean\nkill c\nadvance 310000\n"
        "propose b p1 fail r0 d2\nadvance 500\nexpect member r0 d2 faulty\n",
        encoding="utf-8",
    )
    Runner(path).run()


def test_expected_output_that_is_not_printed_fails(tmp_path: Path) -> None:
    path = tmp_path / "leftover.txt"
    path.write_text("nodes a\n----\na: Fence b\n", encoding="utf-8")
    assert Runner(path).run() != path.read_text(encoding="utf-8")
    assert not Runner(path).prints_expected()


def test_a_scenario_without_a_planted_bug_does_not_count_as_a_catch(monkeypatch):
    with pytest.raises(AssertionError, match="does not notice"):
        assert_caught(monkeypatch, (Runner, "do_view", Runner.do_view, "resync-windows"))
