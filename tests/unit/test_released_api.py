"""The checks in `tests/released_api/`, which need a process with the names of earlier releases."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

CHECKS = sorted((Path(__file__).parents[1] / "released_api").glob("check_*.py"))


@pytest.mark.parametrize("path", CHECKS, ids=lambda path: path.stem)
def test_with_the_old_names(path):
    env = os.environ | {"MDCLUSTER_COMPAT": "on"}
    done = subprocess.run([sys.executable, "-m", "pytest", "-q", path], env=env, check=False)
    assert done.returncode == 0


def test_the_other_tests_run_without_them():
    with pytest.raises(ImportError):
        __import__("mdcluster.core.ledger")
