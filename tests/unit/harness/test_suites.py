"""The runner of `make test` misses no failure, and CI runs all that the quick tests do."""

import subprocess
from collections import Counter

import pytest

from tests.suites.__main__ import suites_of
from tests.suites.run import Runner
from tests.suites.table import DEFAULT, GROUPS, SUITES, Group, Suite

TESTS = """
import pytest
def test_good(): pass
def test_bad(): assert 0, "the cause"
def test_absent(): pytest.skip()
"""


def test_a_group_counts_every_kind_of_failure_and_shows_only_their_output(tmp_path, capsys):
    (tmp_path / "test_sample.py").write_text(TESTS)
    suites = {
        "tests": Suite("", f"cd {tmp_path}; PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 pytest"),
        "first-line": Suite("", "echo lost; false\ntrue"),
        "killed": Suite("", 'mktemp "$REPORTS/XXXXXX.xml" >/dev/null; kill -9 $$'),
        "variable": Suite("", 'echo noise; [ "$WORDS" = "a b" ]'),
        "filler": Suite("", "[ $(nice) = 19 ]"),
        "bad-filler": Suite("", "false"),
    }
    stages = [["tests", "first-line", "killed"], ["variable WORDS='a b'"]]
    group = Group("", stages, ("filler", "bad-filler"))
    counts = Runner(suites, tmp_path).run_group(group, install_tools=lambda: None)
    assert counts == Counter(passed=3, failed=4, skipped=1)
    output = capsys.readouterr().out
    assert "the cause" in output and "lost" in output and "noise" not in output


@pytest.mark.parametrize("name", GROUPS)
def test_a_group_names_only_suites(name):
    assert set(suites_of(GROUPS[name])) <= SUITES.keys()
    assert name not in SUITES


def test_ci_has_the_quick_suites_and_the_counts():
    quick = {name.removesuffix("-sample") for name in suites_of(GROUPS[DEFAULT])}
    assert {*quick, "vm-counts"} <= {*suites_of(GROUPS["ci"])}


def test_every_script_is_valid_bash():
    subprocess.run(["bash", "-nc", "\n".join(x.script for x in SUITES.values())], check=True)
