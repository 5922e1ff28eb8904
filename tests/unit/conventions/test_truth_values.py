"""The source chooses with a condition, and never by multiplying with a truth value.

The check reads only the syntax, so it misses a truth value with a name such as `stalled`.
"""

import ast
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
PREDICATES = {"bool", "any", "all", "isinstance", "startswith", "endswith"}
PREFIXES = ("is_", "has_", "can_", "may_")


def name_of(node):
    """Return a variable's or attribute's name without its leading underscores, or else ''."""
    match node:
        case ast.Name(id=name) | ast.Attribute(attr=name):
            return name.lstrip("_")
    return ""


def is_truth_value(node):
    match node:
        case ast.Compare() | ast.UnaryOp(op=ast.Not()):
            return True
        case ast.BoolOp(values=values):
            return any(map(is_truth_value, values))
        case ast.Call(func=function):
            return name_of(function) in PREDICATES or is_truth_value(function)
    return name_of(node).startswith(PREFIXES)


def products_with_truth_values(source):
    """Yield the line number of each such product."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.BinOp(left, ast.Mult(), right) | ast.AugAssign(left, ast.Mult(), right):
                if is_truth_value(left) or is_truth_value(right):
                    yield node.lineno


@pytest.mark.parametrize(
    "product",
    [
        "'s' * (count != 1)",
        "(count != 1) * 's'",
        "f\"node{'s' * (count > 1)}\"",
        "[alert] * (device in ratings)",
        "stop * (not spare)",
        "gap_ms * (renews and lease_ms > 0)",
        "text * (bool(silent) or delays(pipeline))",
        "('NAME', *('FILE',) * bool(folder))",
        "text * any(flags)",
        "text * all(flags)",
        "text * isinstance(error, OSError)",
        "' ms' * key.endswith('_ms')",
        "delay_ms * is_slow",
        "delay_ms * self._has_turn",
        "delay_ms * link.is_late(now_ms)",
        "until_ms *= link.is_long",
    ],
)
def test_a_product_with_a_truth_value_is_found(product):
    assert [*products_with_truth_values(product)] == [1]


@pytest.mark.parametrize(
    "other",
    [
        "' ' * indent",
        "[None] * len(states)",
        "(sites or ['']) * 2",
        "size * (2 if is_mirrored else 1)",
        "size * sum(x > 0 for x in counts)",
        "size * hash_count",
        "'s' if count != 1 else ''",
    ],
)
def test_counts_and_conditions_are_allowed(other):
    assert [*products_with_truth_values(other)] == []


def test_the_source_has_no_product_with_a_truth_value():
    found = [
        f"{file.relative_to(ROOT)}:{line}"
        for top in ("mdcluster", "daemon", "tools")
        for file in (ROOT / top).rglob("*.py")
        for line in products_with_truth_values(file.read_text())
    ]
    assert found == [], "write a condition, as in `text if flag else ''`"
