"""The product's source and its syntax trees, which these tests parse only once."""

import ast
from collections import defaultdict
from functools import cache
from pathlib import Path

ROOT = Path(__file__).parents[3]


@cache
def sources():
    """Return the text of each module, by its path in the repository."""
    paths = (x for top in ("mdcluster", "daemon", "tools") for x in (ROOT / top).rglob("*.py"))
    return {str(path.relative_to(ROOT)): path.read_text() for path in paths}


@cache
def parse(source):
    return ast.parse(source)


@cache
def _nodes_by_kind(source):
    found = defaultdict(list)
    # The list grows while it is read. That is cheaper than the generators of `ast.walk`.
    for value in (values := [parse(source)]):
        if isinstance(value, ast.AST):
            found[type(value)].append(value)
            values += vars(value).values()
        elif isinstance(value, list):
            values += value
    return found


def nodes(source, *kinds):
    """Return the nodes of exactly these classes."""
    return [node for kind in kinds for node in _nodes_by_kind(source)[kind]]


def forget():
    for function in (sources, parse, _nodes_by_kind):
        function.cache_clear()
