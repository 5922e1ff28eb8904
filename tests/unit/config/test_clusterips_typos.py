"""Typos in clusterips, which are reported with their line number and a suggested correction."""

import pytest

from mdcluster.config.clusterips import parse_cluster_file
from mdcluster.config.errors import ClusterFileError


@pytest.mark.parametrize(
    ("line", "meant"),
    [("127.0.0.2 23020", "127.0.0.2:23020"), ("localhost:23020 b", "127.0.0.1:23020 b")],
)
def test_a_valid_line_gets_a_warning(line, meant):
    (warning,) = parse_cluster_file(f"127.0.0.1 1\n{line}\n", "f").warnings
    assert warning.startswith("f:2: ") and f"'{meant}'" in warning


@pytest.mark.parametrize(
    ("line", "meant"),
    [
        ("alpha 127.0.0.2", "127.0.0.2 alpha"),
        ("node_1 [::1]:9", "[::1]:9 node_1"),
        ("127.0.0.2 23020 b", "127.0.0.2:23020 b"),
        ("127.0.0.1 b", "127.0.0.1:17947"),
    ],
)
def test_an_invalid_line_gets_one_error(line, meant):
    with pytest.raises(ClusterFileError) as caught:
        parse_cluster_file(f"localhost a\n{line}\n", "f")
    (error,) = map(str, caught.value.errors)
    assert error.startswith("f:2:") and f"'{meant}'" in error
