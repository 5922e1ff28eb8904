"""No module imports another's private name. ruff's SLF001 checks only the use of attributes."""

import ast
from pathlib import Path

ROOT = Path(__file__).parents[3]


def private_imports(source):
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.ImportFrom) and node.module.startswith("mdcluster"):
            package = Path(*node.module.split(".")[1:])
            for name in (alias.name for alias in node.names if alias.name.startswith("_")):
                places = (top / package / name for top in (ROOT, ROOT / "mdcluster"))
                if not any(x.is_dir() or x.with_suffix(".py").exists() for x in places):
                    yield name


def test_a_private_name_is_told_from_a_private_module():
    assert [*private_imports("from mdcluster.md import _thin, _interface, _LIMIT")] == ["_LIMIT"]


def test_the_source_imports_no_private_name():
    files = [x for top in ("mdcluster", "daemon", "tools") for x in (ROOT / top).rglob("*.py")]
    ours = [file for file in files if file.parent.name != "compat"]
    assert [(x, name) for x in ours for name in private_imports(x.read_text())] == []
