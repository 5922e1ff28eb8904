"""Recording of a release's public Python interface, and comparison with the current code.

    python -P tests/released_api/api.py tests/fixtures/RELEASE

RELEASE must be importable. In `api.txt.xz` each name has one line: `module:name`, then the
parameters of a function, constructor or method. `=` marks a parameter that has a default.
`attributes.txt.xz` lists the attributes that methods assign. Move `imported-names.txt.gz` to
`mdcluster/compat/imported_names/RELEASE.txt.gz`, from where `compat` serves those names.
"""

import ast
import gzip
import inspect
import lzma
import os
import sys
from enum import Enum
from functools import cache, reduce
from importlib import import_module
from inspect import Parameter
from pathlib import Path

CODECS = {".xz": lzma, ".gz": gzip}  # The product reads gzip, since a Python may lack lzma.
POSITIONAL = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
NAMED = (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)
VARIADIC = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)


@cache
def _public_modules(package):
    """Return each public module with its syntax tree. `compat` only serves earlier releases."""
    root = Path(import_module(package).__file__).parent
    found = []
    # A checkout has daemon/ and tools/ beside the package, and an installation has them inside.
    beside = [root.parent / name for name in ("daemon", "tools") if not (root / name).exists()]
    for folder in (root, *beside):
        for path in sorted(folder.rglob("*.py")):
            parts = path.relative_to(root if folder == root else root.parent).with_suffix("").parts
            name = ".".join((package, *parts)).removesuffix(".__init__")
            if "._" not in name and parts[0] != "compat":
                found.append((import_module(name), ast.parse(path.read_text())))
    return found


def record(package):
    """Yield a line for every public name that a module of the package defines."""
    for module, tree in _public_modules(package):
        for name in _defined_in(tree, getattr(module, "__all__", ())):
            value = getattr(module, name)
            yield f"{module.__name__}:{name}{_parameters(value, package)}"
            if inspect.isclass(value) and value.__module__ == module.__name__:
                for member in _members(value, package):
                    parameters = _parameters(getattr(value, member, None), package)
                    yield f"{module.__name__}:{name}.{member}{parameters}"


def attributes(package):
    """Yield `module:Class.name` for every public attribute that a public class assigns."""
    for module, tree in _public_modules(package):
        for cls in (node for node in tree.body if isinstance(node, ast.ClassDef)):
            for name in sorted(assigned_in(cls)):
                if not cls.name.startswith("_") and not name.startswith("_"):
                    yield f"{module.__name__}:{cls.name}.{name}"


def assigned_in(tree):
    return {
        node.attr
        for node in ast.walk(tree)
        if isinstance(node, ast.Attribute)
        and isinstance(node.ctx, ast.Store)
        and getattr(node.value, "id", "") == "self"
    }


def imported_names(package):
    prefix = f"{package}."
    for module, tree in _public_modules(package):
        for node in (node for node in tree.body if isinstance(node, ast.ImportFrom)):
            for name in (alias.name for alias in node.names if not alias.asname):
                is_public = node.module.startswith(prefix) and "._" not in f"{node.module}.{name}"
                if is_public and not inspect.ismodule(getattr(module, name)):
                    yield f"{module.__name__} {name} {node.module}".replace(prefix, "")


def _defined_in(tree, exported):
    names = list(exported)
    for node in tree.body:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            names.append(node.name)
        elif isinstance(node, ast.Assign | ast.AnnAssign) and node.value:
            for target in getattr(node, "targets", None) or [node.target]:
                used = (n for n in ast.walk(target) if isinstance(n, ast.Name))
                names += [n.id for n in used if isinstance(n.ctx, ast.Store)]
    return [name for name in dict.fromkeys(names) if not name.startswith("_")]


def _members(cls, package):
    own = [base for base in cls.__mro__ if base.__module__.startswith(package)]
    names = [name for base in own for name in (*vars(base), *inspect.get_annotations(base))]
    return sorted({name for name in names if not name.startswith("_")})


def _parameters(value, package):
    is_code = inspect.isclass(value) or inspect.isroutine(inspect.unwrap(value))
    if not is_code or not (getattr(value, "__module__", None) or "").startswith(package):
        return ""
    if inspect.isclass(value) and issubclass(value, Enum):
        return ""
    try:
        found = inspect.signature(value).parameters.values()
    except ValueError:  # The constructor of a built-in base class has no signature.
        return ""
    bare = [
        p.replace(annotation=p.empty, default=p.empty if p.default is p.empty else ...)
        for p in found
    ]
    return str(inspect.Signature(bare)).replace("=Ellipsis", "=")


def breakage(line):
    """Return why a program that relies on this recorded line would now fail, or None."""
    path, bracket, parameters = line.partition("(")
    module, _, name = path.partition(":")
    *owners, last = name.split(".")
    try:
        owner = reduce(getattr, owners, import_module(module))
        if not bracket and any(last in inspect.get_annotations(c) for c in _bases(owner)):
            return None  # A field without a default is not an attribute of its class.
        value = getattr(owner, last)
    except (ImportError, AttributeError):
        return "is gone"
    if not bracket:
        return None
    if not callable(value):
        return "is no longer callable"
    old = eval(f"lambda {parameters[:-1].replace('=', '=None')}: None")
    reasons = [incompatibility(inspect.signature(old), new) for new in _signatures(value)]
    return reasons[0] if all(reasons) else None


def _signatures(value):
    """Yield each form of call that `compat` lets `value` accept."""
    function = value
    if inspect.isclass(value):
        function = value.__new__ if issubclass(value, tuple) else value.__init__
    old = {new: old for old, new in getattr(function, "old_keywords", {}).items()}
    parameters = inspect.signature(value).parameters.values()
    yield inspect.Signature([p.replace(name=old.get(p.name, p.name)) for p in parameters])
    yield inspect.signature(value)
    if present := getattr(function, "present", None):
        parameters = list(inspect.signature(present).parameters.values())
        yield inspect.Signature(parameters[inspect.isclass(value) :])


def _bases(owner):
    return getattr(owner, "__mro__", ())


def incompatibility(old, new):
    """Return why a call that fits the `old` signature would break with `new`, or None."""
    before, now = old.parameters.values(), new.parameters.values()
    places = [p.name for p in now if p.kind in POSITIONAL]
    for index, parameter in enumerate(before):
        name, kind = parameter.name, parameter.kind
        if kind in VARIADIC:
            if not any(p.kind is kind for p in now):
                return f"no longer takes {parameter}"
            if kind is Parameter.VAR_POSITIONAL and len(places) > index:
                return f"{places[index]} takes the first of {parameter}"
        elif name not in new.parameters:
            return f"no longer takes {name}"
        elif kind in POSITIONAL and places[index : index + 1] != [name]:
            return f"{name} is no longer argument {index + 1}"
        elif kind in NAMED and new.parameters[name].kind not in NAMED:
            return f"{name} is no longer a keyword"
    required = {p.name for p in before if p.default is p.empty}
    for parameter in now:
        is_required = parameter.default is parameter.empty and parameter.kind not in VARIADIC
        if is_required and parameter.name not in required:
            return f"now requires {parameter.name}"
    return None


def read(path):
    return CODECS[path.suffix].decompress(path.read_bytes()).decode().splitlines()


def main(folder):
    os.environ["MDCLUSTER_COMPAT"] = "off"  # The old names are in the earlier releases' files.
    folder.mkdir(exist_ok=True)
    files = {
        "api.txt.xz": record,
        "attributes.txt.xz": attributes,
        "imported-names.txt.gz": imported_names,
    }
    for name, lines in files.items():
        text = "".join(f"{line}\n" for line in lines("mdcluster"))
        (folder / name).write_bytes(CODECS[Path(name).suffix].compress(text.encode()))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
