"""No verdict is a text. A prefix would drop a subclass of `str`, unnoticed by mypy."""

import ast
from pathlib import Path

ROOT = Path(__file__).parents[3]
TEXT_CLASSES = {
    "Hint",  # a message with its commands
    "CommandLine",  # a line that is printed without wrapping
}


def text_classes(source):
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.ClassDef):
            bases = {ast.unparse(base).rpartition(".")[2] for base in node.bases}
            if bases & {"str", *TEXT_CLASSES} and "Enum" not in bases:
                yield node.name


def test_a_subclass_of_a_text_is_found_but_an_enum_is_not():
    source = "class A(str): ...\nclass B(cures.Hint): ...\nclass C(str, Enum): ..."
    assert [*text_classes(source)] == ["A", "B"]


def test_the_source_has_no_other_subclass_of_str():
    files = [x for top in ("mdcluster", "daemon", "tools") for x in (ROOT / top).rglob("*.py")]
    found = [name for file in files for name in text_classes(file.read_text())]
    assert sorted(found) == sorted(TEXT_CLASSES), "give a verdict as a record or an enum"
