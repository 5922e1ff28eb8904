"""An underscore means that no other module uses a name. ruff's SLF001 checks only attributes."""

import ast
from pathlib import Path

ROOT = Path(__file__).parents[3]
FILES = [x for top in ("mdcluster", "daemon", "tools") for x in (ROOT / top).rglob("*.py")]


def private_imports(source):
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.ImportFrom) and node.module.startswith("mdcluster"):
            yield from (alias.name for alias in node.names if alias.name.startswith("_"))


def test_a_private_import_is_found():
    assert [*private_imports("from mdcluster.md.plan import plan, _LIMIT")] == ["_LIMIT"]


def test_the_source_imports_no_private_name():
    assert [(x, name) for x in FILES for name in private_imports(x.read_text())] == []


def test_no_path_begins_with_an_underscore():
    parts = {part for file in FILES for part in file.relative_to(ROOT).parts}
    assert {part for part in parts if part.startswith("_")} <= {"__init__.py", "__main__.py"}
