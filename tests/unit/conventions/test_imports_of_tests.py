"""A check that no module under `tests/` imports a test module. Shared code is in `support/`."""

import ast
import re
from pathlib import Path

import pytest

TESTS = Path(__file__).parents[2]


def imports_of_test_modules(source):
    """Return the import statements in `source` that name a `test_*` module."""
    if not re.search(r"(?<!def )\btest_", source):  # Most files need no parsing.
        return []
    return [
        statement
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Import | ast.ImportFrom)
        and re.match(r"(from|import) (tests\b|\.|test_)", statement := ast.unparse(node))
        and re.search(r"\btest_", statement)
    ]


@pytest.mark.parametrize(
    ("statement", "is_found"),
    [
        ("from tests.unit.test_docs import ROOT", True),
        ("from tests.unit import test_docs as docs", True),
        ("import tests.unit.test_docs", True),
        ("from .test_docs import ROOT", True),
        ("from tests.support.ethernet import frame", False),
        ("from mdcluster.tools.render.detail import test_exit_code", False),
    ],
)
def test_every_form_of_import_is_found(statement, is_found):
    assert imports_of_test_modules(f"def f():\n    {statement}") == [statement] * is_found


def test_no_module_imports_a_test_module():
    found = [
        f"{path.relative_to(TESTS)}: {statement}"
        for path in sorted(TESTS.rglob("*.py"))
        for statement in imports_of_test_modules(path.read_text(encoding="utf-8"))
    ]
    assert found == []
