"""Resuming an interrupted `make test SUITE=vm`. Trivial tests stand in for the real VM tests."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.vm.areas import AREA_OF, AREAS, CORE

ROOT = Path(__file__).parents[3]
CONFTEST = """
from tests.vm.results import Results

def pytest_configure(config):
    root, again = config.rootpath, (config.rootpath / "again").exists()
    config.results = Results(root / "results", root, machine="qemu", again=again)
    config.pluginmanager.register(config.results)

def pytest_collection_modifyitems(config, items):
    items[:] = config.results.select(items)
"""
TESTS = """
import os, pathlib, pytest

@pytest.mark.parametrize("name", "abc")
def test_it(name):
    with open("ran", "a") as file:
        file.write(name)
    if os.path.exists(f"interrupt-{name}"):
        raise KeyboardInterrupt
    assert not os.path.exists(f"fail-{name}")
"""


@pytest.fixture
def run(tmp_path):
    """Return a function that runs pytest with flag files, giving the tests run and exit code."""
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_lab.py").write_text(TESTS)
    (tmp_path / "mdcluster").mkdir()
    (tmp_path / "mdcluster/core.py").write_text("LIMIT = 1\n")

    def run(*flags):
        (tmp_path / "ran").write_text("")
        for flag in flags:
            (tmp_path / flag).touch()
        env = {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PATH": "/usr/bin"}
        done = subprocess.run([sys.executable, "-m", "pytest"], cwd=tmp_path, env=env, check=False)
        for flag in flags:
            (tmp_path / flag).unlink()
        return (tmp_path / "ran").read_text(), done.returncode

    return run


def test_only_what_has_not_passed_runs_again(run, tmp_path):
    assert run("fail-b", "interrupt-c") == ("abc", 2)
    with (tmp_path / "results").open("a") as file:
        file.write('\n{"test": "cut sho')
    assert run() == ("bc", 0)
    assert run() == ("", 0)
    assert run("again", "fail-a") == ("abc", 1)
    assert run() == ("a", 0)


def test_a_result_stands_until_the_product_or_the_test_changes(run, tmp_path):
    assert run() == ("abc", 0)
    (tmp_path / "mdcluster/core.py").write_text('"""Words."""\n\nLIMIT = 1  # and a comment\n')
    assert run() == ("", 0)
    (tmp_path / "mdcluster/core.py").write_text("LIMIT = 2\n")
    assert run() == ("abc", 0)
    (tmp_path / "test_lab.py").write_text(f"{TESTS}\nLAB = {{}}\n")
    assert run() == ("abc", 0)


def test_a_change_of_an_imported_test_helper_outdates_a_result(run, tmp_path):
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests/near.py").write_text("from tests import far\n")
    (tmp_path / "tests/far.py").write_text("")
    (tmp_path / "test_lab.py").write_text(f"{TESTS}\ndef unused():\n    from tests.near import x\n")
    assert [run()[0], run()[0]] == ["abc", ""]
    (tmp_path / "tests/far.py").write_text("LIMIT = 2\n")
    assert run()[0] == "abc"


def test_every_file_has_one_area_and_every_area_its_core_test():
    files = [f"test_{file}.py" for area in AREAS.values() for file in area.files.split()]
    assert sorted(files) == sorted(path.name for path in (ROOT / "tests/vm").glob("test_*.py"))
    assert [AREA_OF[area.core.partition("::")[0]] for area in AREAS.values()] == list(AREAS)
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-m", "core", "tests/vm"]
    listed = subprocess.check_output(command, cwd=ROOT, env={}, text=True).splitlines()
    assert {line.removeprefix("tests/vm/") for line in listed if "::" in line} == CORE
