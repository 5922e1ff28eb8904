"""The checks in `tests/released_api/`, which need a process with the names of earlier releases."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from mdcluster import hostfiles

CHECKS = sorted((Path(__file__).parents[1] / "released_api").glob("check_*.py"))


@pytest.mark.parametrize("path", CHECKS, ids=lambda path: path.stem)
def test_with_the_old_names(path):
    env = os.environ | {"MDCLUSTER_COMPAT": "on"}
    done = subprocess.run([sys.executable, "-m", "pytest", "-q", path], env=env, check=False)
    assert done.returncode == 0


def test_the_other_tests_run_without_them():
    with pytest.raises(ImportError):
        __import__("mdcluster.core.ledger")


@pytest.mark.parametrize(
    ("script", "loads_tables"),
    [
        ("from mdcluster.core.ledger import Ledger", True),
        ("from mdcluster.gate import Gate; Gate.shut", True),
        ("from mdcluster.write_gate import WriteGate; WriteGate.shut", True),
        ("from mdcluster._launch import mdcadm; sys.argv[1:] = ['--version']; mdcadm()", False),
    ],
)
def test_only_other_programs_load_the_tables(script, loads_tables):
    check = f"assert ('mdcluster.compat.tables' in sys.modules) is {loads_tables}"
    env = os.environ | {"MDCLUSTER_COMPAT": "on"}
    subprocess.run([sys.executable, "-c", f"import sys; {script}; {check}"], env=env, check=True)


def test_the_resource_agent_does_not_load_the_tables(tmp_path):
    (agent,) = (path for path in hostfiles.install(tmp_path, None) if path.name == "array")
    env = {"OCF_RESKEY_array": "data", "PYTHONPROFILEIMPORTTIME": "1"}
    imports = subprocess.run(
        [agent, "validate-all"], env=env, check=True, capture_output=True
    ).stderr
    assert b"mdcluster.control" in imports and b"compat.tables" not in imports
