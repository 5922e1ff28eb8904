"""Ordinary programs: every line that one prints on a release, it also prints on this code."""

import os
import subprocess
import sys

import pytest

from tests import released
from tests.cluster.harness import TIMEOUT_S
from tests.cluster.mixed_releases import CURRENT_PYTHON, MixedCluster
from tests.walk.copies import daemon as walk_daemon

pytestmark = pytest.mark.cluster

PROGRAMS = released.ROOT / "tests/released_api/programs"
FIXTURES = released.ROOT / "tests/fixtures"
COMMITS = [commit for commit in released.RELEASES if (FIXTURES / commit).exists()]


def output(python, program, *arguments):
    command, env = [*python, PROGRAMS / program, *arguments], dict(os.environ)
    del env["MDCLUSTER_COMPAT"]
    return set(subprocess.check_output(command, env=env, text=True, timeout=TIMEOUT_S).splitlines())


def assert_still_works(old, *command, lines_min):
    before = output(old, *command)
    assert len(before) >= lines_min
    assert sorted(before - output([sys.executable], *command)) == []


@pytest.mark.extended
@pytest.mark.parametrize(
    "commit",
    [pytest.param(x, marks=[pytest.mark.soak] * (x in ("227e223", "fc30869"))) for x in COMMITS],
)
def test_programs_of_a_release(tmp_path, commit):
    old = released.install(tmp_path / "old", commit)
    assert_still_works(old, "records.py", FIXTURES / commit / "api.txt.xz", lines_min=3000)
    if commit != "aeb0b32d":  # That release could not pickle a member.
        subprocess.run(
            ["tar", "-xof", FIXTURES / commit / "stored.tar.xz"], cwd=tmp_path, check=True
        )
        assert_still_works(old, "inventory.py", *tmp_path.glob("images/*"), lines_min=50)
    (tmp_path / "cluster").mkdir()
    with MixedCluster(tmp_path / "cluster", 1) as cluster:
        cluster.start_all()
        legs = [cluster.image(f"d{n}", 8) for n in range(2)]
        cluster.mdcadm(CURRENT_PYTHON, "a", "-CR", "data", "-l1", "-n2", "--assume-clean", *legs)
        assert_still_works(old, "monitor.py", cluster["a"].socket, lines_min=2)


@pytest.mark.extended
def test_the_faulty_daemon_of_the_walks_loads_on_the_last_release(tmp_path):
    old = released.install(tmp_path, COMMITS[-1])
    shown = output(old, walk_daemon.__file__, "--config", tmp_path / "none.toml", "--version")
    assert released.RELEASES[COMMITS[-1]][0] in "".join(shown)
