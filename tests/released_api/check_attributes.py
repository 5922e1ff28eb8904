"""The public attributes that a release's constructors assign, which `api.txt.xz` does not list."""

import ast
import inspect
import io
import subprocess
import tarfile
from functools import cache
from importlib import import_module
from pathlib import Path

import pytest

from mdcluster.core.node import Node
from tests.released import RELEASES
from tests.released_api.api import assigned_in
from tests.support.writer_world import elected

ROOT = Path(__file__).parents[2]


def released_attributes(release):
    """Yield (module, class, attribute), including the attributes of bases in the same module."""
    command = ["git", "archive", release, "mdcluster", "daemon", "tools"]
    with tarfile.open(fileobj=io.BytesIO(subprocess.check_output(command, cwd=ROOT))) as archive:
        for file in (file for file in archive if file.isfile() and file.name.endswith(".py")):
            module = file.name.removeprefix("mdcluster/").removesuffix(".py").replace("/", ".")
            if "._" in f".{module}".removesuffix(".__init__") or module.startswith("compat."):
                continue
            body = ast.parse(archive.extractfile(file).read()).body
            classes = {node.name: node for node in body if isinstance(node, ast.ClassDef)}
            for name, node in classes.items():
                bases = [classes[b.id] for b in node.bases if getattr(b, "id", "") in classes]
                for attribute in set().union(*map(assigned_in, [node, *bases])):
                    if not name.startswith("_") and not attribute.startswith("_"):
                        yield f"mdcluster.{module}", name, attribute


@cache
def classes_in(module):
    body = ast.parse(inspect.getsource(import_module(module))).body
    return {node.name: node for node in body if isinstance(node, ast.ClassDef)}


@cache
def attributes_of(cls):
    if cls is Node:  # A shim assigns its former parts, which only an instance shows.
        return set(dir(elected(1).node))
    found = set()
    for base in (base for base in cls.__mro__ if base.__module__.startswith("mdcluster")):
        found |= {*inspect.get_annotations(base)}
        found |= assigned_in(classes_in(base.__module__)[base.__qualname__])
    return found


def has_attribute(cls, name):
    return hasattr(cls, name) or name in attributes_of(cls)


@pytest.mark.parametrize("release", RELEASES)
def test_every_public_instance_attribute_is_still_there(release):
    wanted = sorted(released_attributes(release))
    assert len(wanted) > 100
    gone = [
        f"{module}:{cls}.{name}"
        for module, cls, name in wanted
        if not has_attribute(getattr(import_module(module), cls), name)
    ]
    assert not gone, "\n".join(gone)
