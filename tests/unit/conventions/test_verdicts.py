"""No verdict is a text. A prefix would drop a subclass of `str`, unnoticed by mypy."""

import ast
import re

from tests.unit.conventions.syntax import nodes, sources

VERDICT_NAME = re.compile(r"^_?why_|(refusal|problem|obstacle|conflict)$")
TEXT_CLASSES = {
    "Hint",  # a message with its commands
    "CommandLine",  # a line that is printed without wrapping
}


def text_classes(source):
    for node in nodes(source, ast.ClassDef):
        bases = {ast.unparse(base).rpartition(".")[2] for base in node.bases}
        if bases & {"str", *TEXT_CLASSES} and "Enum" not in bases:
            yield node.name


def test_a_subclass_of_a_text_is_found_but_an_enum_is_not():
    source = "class A(str): ...\nclass B(cures.Hint): ...\nclass C(str, Enum): ..."
    assert [*text_classes(source)] == ["A", "B"]


def test_the_source_has_no_other_subclass_of_str():
    found = [name for text in sources().values() for name in text_classes(text)]
    assert sorted(found) == sorted(TEXT_CLASSES), "give a verdict as a record or an enum"


def text_verdicts(source):
    """Yield the checks that return '' for success, and those that return a value or a text."""
    for node in nodes(source, ast.FunctionDef, ast.AsyncFunctionDef):
        if node.returns:
            kinds = set(ast.unparse(node.returns).strip("'").split(" | ")) - {"None"}
            results = (x.value for x in ast.walk(node) if isinstance(x, ast.Return))
            is_check = VERDICT_NAME.search(node.name) and any(map(may_be_empty, results))
            if "str" in kinds and (
                is_check or any(x[0].isupper() for x in kinds - {"Cure"} if "[" not in x)
            ):
                yield node.name


def may_be_empty(value):
    if isinstance(value, ast.IfExp):
        return may_be_empty(value.body) or may_be_empty(value.orelse)
    return isinstance(value, ast.Constant) and value.value == ""


def test_both_kinds_of_text_verdict_are_found():
    source = """
def size_problem(size) -> str: return "too small" if size < 1 else ""
def grow(state) -> State | str: ...
def why_late(size) -> str | None: return "late" if size else None
def suffix(size) -> str: return "K" if size else ""
"""
    assert [*text_verdicts(source)] == ["size_problem", "grow"]


def test_no_function_returns_a_verdict_as_a_text():
    found = [f"{path}: {name}" for path, text in sources().items() for name in text_verdicts(text)]
    assert found == [], "return a Refusal, another record, or None"
