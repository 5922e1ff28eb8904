"""The choice and order of the cluster tests, and the fixtures that several modules share."""

import io
from pathlib import Path

import pytest

from tests.cluster.support import delays, fork_server
from tests.cluster.support.admin import Admin
from tests.cluster.support.arrays import forget_all_arrays
from tests.cluster.support.mirror import Mirror, MirrorRig
from tests.cluster.support.traced import FULL_SPEED, TracedCluster
from tests.walk.report import Report

pytest.register_assert_rewrite(
    "tests.cluster.support.cure_cases",
    "tests.cluster.support.mixed_releases",
    "tests.cluster.support.two_nodes",
)


FOLDER = Path(__file__).parent
QUICK = frozenset((FOLDER / "quick.txt").read_text().splitlines())
"""The sample that `make test` runs, with the longest tests first. All others are `extended`."""
LONG_MODULES = (
    "test_transcript",
    "test_upgrade",
    "test_guest_upgrade",
    "test_quick_start",
    "test_procedures",
    "test_upgrade_check",
    "test_libvirt_and_pacemaker",
    "test_serve",
    "test_failover",
    "test_guests",
    "test_guest_migration",
    "test_guest_places",
    "test_two_nodes",
    "test_what_if",
    "test_fork",
    "test_unfinished_checks",
)
"""These start first, in this order, so that the run does not end with a wait for one of them."""


def pytest_configure():
    # These run before the workers start, which inherit the choices.
    fork_server.share_with_children()
    delays.choose_seed()


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    for item in (item for item in items if item.path.parent == FOLDER):
        if QUICK.isdisjoint((item.nodeid, item.nodeid.partition("[")[0])):
            item.add_marker(pytest.mark.extended)
        # Under `--dist loadgroup`, the tests that share a module's fixture stay on one worker.
        fixtures = item._fixtureinfo.name2fixturedefs.values()
        if any(fixture[-1].scope == "module" for fixture in fixtures):
            item.add_marker(pytest.mark.xdist_group(item.path.stem))
    ranks = {FOLDER / f"{name}.py": rank for rank, name in enumerate(LONG_MODULES)}
    items.sort(key=lambda item: ranks.get(item.path, len(ranks)))


def pytest_terminal_summary(terminalreporter):
    if seed := delays.choose_seed():
        terminalreporter.write_line(f"daemons were delayed at random: {delays.ENV_VAR}={seed}")


@pytest.fixture(scope="module")
def module_cluster(tmp_path_factory):
    with TracedCluster(tmp_path_factory.mktemp("shared"), settings=FULL_SPEED) as made:
        made.start_all()
        yield made


@pytest.fixture
def cluster(module_cluster):
    """Three daemons without arrays or images. A module's tests share them, so inject no faults."""
    forget_all_arrays(module_cluster)
    return module_cluster


@pytest.fixture
def admin(tmp_path, capsys):
    with TracedCluster(tmp_path) as cluster:
        yield Admin(cluster, capsys)


@pytest.fixture
def mirror(tmp_path, request):
    with MirrorRig(tmp_path, Report(io.StringIO())) as rig:
        steps = Mirror(rig, exclusive=getattr(request, "param", False))
        yield steps
        steps.verify()
