"""Every gate asks for a feature by name, so that one table shows what each level enables."""

import ast
import re

import pytest

from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.feature_table import Feature
from mdcluster.core.model.features import (
    FIRST_FEATURE_LEVEL,
    FLOOR_FEATURE_LEVEL,
    MAX_FEATURE_LEVEL,
)
from tests.unit.conventions.syntax import nodes, sources

RAID_LEVELS = (0, 1, 10)  # An array's `level` is its RAID level, which may be compared freely.
BOUNDS = ("FLOOR_LEVEL", "FIRST_FEATURE_LEVEL", "FLOOR_FEATURE_LEVEL", "MAX_FEATURE_LEVEL")


def is_fixed_level(node):
    """Return whether this is a number, a constant or one class's `SINCE`."""
    if isinstance(node, ast.Constant):
        return type(node.value) is int and node.value not in RAID_LEVELS
    text = ast.unparse(node)
    pattern = r"(\w+\.)*([A-Z_]*LEVEL|[A-Z]\w+\.SINCE|Feature\.\w+\.level)"
    return bool(re.fullmatch(pattern, text)) and not text.endswith(BOUNDS)


def is_level(node):
    return bool(
        re.search(r"(level(\(.*\))?|(levels|versions)(\[.*\]|\.get\(.*\)))$", ast.unparse(node))
    )


def bare_gates(source):
    for node in nodes(source, ast.Compare) if re.search("level|versions", source) else ():
        sides = [node.left, *node.comparators]
        is_ordered = isinstance(node.ops[0], ast.Lt | ast.LtE | ast.Gt | ast.GtE)
        fixed = [x for x in sides if is_fixed_level(x) or (is_ordered and is_constant(x))]
        if fixed and any(is_level(x) for x in sides if x not in fixed):
            yield ast.unparse(node)


def is_constant(node):
    return isinstance(node, ast.Name) and node.id.isupper() and node.id not in BOUNDS


@pytest.mark.parametrize(
    "gate",
    [
        "cluster.level >= 5",
        "self._view().cluster.level == 7",
        "4 > level",
        "0 < node.feature_level < 5",
        "levels.get(node, 0) < 5",
        "level < FEATURE_LEVEL",
        "level < TRUST_SINCE",
        "context.level >= re_add.SITES_FEATURE_LEVEL",
        "cluster.level < changes.SetWitness.SINCE",
        "cluster.level < Feature.WITNESS_LOG.level",
    ],
)
def test_a_bare_gate_is_found(gate):
    assert [*bare_gates(gate)] == [gate]


@pytest.mark.parametrize(
    "other",
    ["state.level == 10", "sb.level <= 0", "level < MAX_FEATURE_LEVEL", "level < message.SINCE"],
)
def test_raid_levels_and_the_general_rules_are_no_gates(other):
    assert [*bare_gates(other)] == []


def test_the_source_has_no_bare_gate():
    found = [(file, gate) for file, source in sources().items() for gate in bare_gates(source)]
    assert found == [], "add a row to Feature, and ask cluster.supports(Feature.NAME)"


def test_the_source_asks_for_every_feature():
    used = set(re.findall(r"\bFeature\.([A-Z_]+)", "".join(sources().values())))
    assert used == set(Feature.__members__)


def test_only_gates_that_concern_a_cut_off_daemon_outlast_the_floor():
    kept = {feature.name for feature in Feature if feature.level <= FLOOR_FEATURE_LEVEL}
    assert kept == {
        "ERROR_GATES",
        "SKIPPED_WITNESS_RENEWALS",
        "WITNESS_LOG",
        "TIMED_WATCHDOG_FEEDS",
        "TIE_BREAK_BIDS",
        "FITNESS_IN_TIES",
        "REUSED_WITNESS_SLOTS",
    }, "delete the gate, or say in the table why it concerns a node that is not connected"


def test_a_cluster_supports_a_feature_only_from_its_committed_level_on():
    for feature in Feature:
        assert FIRST_FEATURE_LEVEL < feature.level <= MAX_FEATURE_LEVEL
        below, at = (ClusterState("uuid", "", (), level=feature.level + x) for x in (-1, 0))
        assert at.supports(feature)
        assert not below.supports(feature)
