"""Fixtures that several modules of the cluster tests share."""

import io

import pytest

from tests.cluster.admin import Admin
from tests.cluster.mirror import Mirror
from tests.cluster.traced import TracedCluster
from tests.walk.copies.rig import Rig
from tests.walk.report import Report

pytest.register_assert_rewrite(
    "tests.cluster.cure_cases", "tests.cluster.mixed_releases", "tests.cluster.two_nodes"
)


@pytest.fixture
def admin(tmp_path, capsys):
    with TracedCluster(tmp_path) as cluster:
        yield Admin(cluster, capsys)


@pytest.fixture
def mirror(tmp_path, request):
    with Rig(tmp_path, Report(io.StringIO())) as rig:
        steps = Mirror(rig, exclusive=getattr(request, "param", False))
        yield steps
        steps.verify()
