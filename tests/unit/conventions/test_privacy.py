"""An underscore means that no other module uses a name.

ruff cannot check that: SLF001 covers only attributes, and PLC2701 only other packages' names.
"""

import ast

from tests.unit.conventions.syntax import nodes, sources


def private_imports(source):
    for node in nodes(source, ast.ImportFrom):
        if node.module.startswith("mdcluster"):
            yield from (alias.name for alias in node.names if alias.name.startswith("_"))


def test_a_private_import_is_found():
    assert [*private_imports("from mdcluster.md.plan import plan, _LIMIT")] == ["_LIMIT"]


def test_the_source_imports_no_private_name():
    assert [(path, x) for path, text in sources().items() for x in private_imports(text)] == []


def test_no_path_begins_with_an_underscore():
    parts = {part for path in sources() for part in path.split("/")}
    assert {part for part in parts if part.startswith("_")} <= {"__init__.py", "__main__.py"}
