"""Finds every warning, finding and setting in the source, by its syntax tree.

A site is a function, named `module:Class.function`. It counts if it does one of these:

* It logs at the level of a warning or an error.
* It builds a finding of the doctor or of `--check`.
* It gives a request or a plan a warning, or prints a text that begins with "warning:".
* Its name ends in "warning", "warnings" or "risks".
* Its result is an argument of a finding, as in `warnings(Topic.HOST, *function())`.

Each site comes with the number of its warnings, so that one more in the same function is noticed.
"""

import ast
import re
from collections import Counter
from collections.abc import Iterator, Mapping

from tests.unit.conventions import syntax

_LOG_METHODS = {"warning", "error"}
_FINDING_BUILDERS = {"warnings", "errors", "Finding"}
_WARNING_NAME = re.compile(r"(^|_)(warnings?|(?<!accepted_)risks)$")
_MENTION = re.compile(r"(?i)warn|risks|Finding|Topic|errors\(|log\.error|logging\.ERROR")
_Function = ast.FunctionDef | ast.AsyncFunctionDef


def read_sources() -> dict[str, str]:
    """Return the text of each module, by its path below the package."""
    by_path = syntax.sources().items()
    return {path.removeprefix("mdcluster/").removesuffix(".py"): text for path, text in by_path}


def warning_sites(sources: Mapping[str, str]) -> dict[str, int]:
    counts, producers = Counter[str](), set[tuple[str, str]]()
    for module in (module for module, text in sources.items() if _MENTION.search(text)):
        homes = dict(_imports(syntax.parse(sources[module])))
        lines = sources[module].split("\n")
        for name, function in _functions(syntax.parse(sources[module])):
            if not _MENTION.search("\n".join(lines[function.lineno - 1 : function.end_lineno])):
                continue  # Walking every function would double the time.
            if _WARNING_NAME.search(name):
                producers.add((module, function.name))
            for node in filter(_is_warning, ast.walk(function)):
                counts[f"{module}:{name}"] += 1
                calls = (x for x in ast.walk(node) if isinstance(x, ast.Call) and x is not node)
                for called in map(_called, calls) if _is_finding(node) else ():
                    producers.add((homes.get(called, module), called))
    for module, called in (one for one in producers if one[0] in sources):
        for name, function in _functions(syntax.parse(sources[module])):
            texts = sum(map(_gives_text, ast.walk(function))) if function.name == called else 0
            if function.name == called and not counts[f"{module}:{name}"]:
                counts[f"{module}:{name}"] = max(1, texts)
    return dict(sorted((+counts).items()))


def _imports(tree: ast.Module) -> Iterator[tuple[str, str]]:
    for node in tree.body:
        if isinstance(node, ast.ImportFrom) and node.module:
            home = node.module.removeprefix("mdcluster.").replace(".", "/")
            yield from ((alias.name, home) for alias in node.names)


def _functions(parent: ast.AST, prefix: str = "") -> Iterator[tuple[str, _Function]]:
    """A nested function belongs to the function around it."""
    for node in ast.iter_child_nodes(parent):
        if isinstance(node, ast.ClassDef):
            yield from _functions(node, f"{prefix}{node.name}.")
        elif isinstance(node, _Function):
            yield prefix + node.name, node


def _called(call: ast.Call) -> str:
    return getattr(call.func, "attr", None) or getattr(call.func, "id", "")


def _is_finding(node: ast.AST) -> bool:
    """The topic is the mark, since some callers choose between `warnings` and `errors`."""
    if not isinstance(node, ast.Call):
        return False
    has_topic = any(isinstance(x, ast.Attribute) and _owner(x) == "Topic" for x in node.args[:2])
    return has_topic or (_called(node) in _FINDING_BUILDERS and len(node.args) > 1)


def _owner(attribute: ast.Attribute) -> str:
    return getattr(attribute.value, "attr", None) or getattr(attribute.value, "id", "")


def _is_warning(node: ast.AST) -> bool:
    match node:
        case ast.Attribute(attr=method) if _owner(node).strip("_").lower() == "log":
            return method in _LOG_METHODS
        case ast.Attribute(attr="WARNING" | "ERROR"):
            return _owner(node) == "logging"
        case ast.keyword(arg="warning" | "warnings" | "risks"):
            return True
        case ast.Constant(value=str(text)):
            return text == "Warnings" or text.lower().startswith("warning: ")
        case ast.AugAssign(target=ast.Name(id="warnings" | "risks")):
            return True
        case ast.Call(func=ast.Attribute(value=ast.Name(id="warnings"), attr="append")):
            return True
    return _is_finding(node)


def _gives_text(node: ast.AST) -> bool:
    if isinstance(node, ast.Return):
        return isinstance(node.value, ast.JoinedStr)
    return isinstance(node, ast.Yield | ast.YieldFrom)
