"""The core's structure: no import circle, and a handler for every input."""

import ast
import re
from graphlib import TopologicalSorter
from pathlib import Path
from typing import get_args

from mdcluster.core import effects, events, messages
from mdcluster.core.model import changes
from tests.support.writer_world import elected

ROOT = Path(__file__).parents[3]
FROM_IMPORT = re.compile(r"^ *(?:lazy )?(from \S+ import (?:\([^)]*\)|.*))", re.MULTILINE)


def imports_of(path):
    for statement in FROM_IMPORT.findall(path.read_text()):
        (node,) = ast.parse(statement).body
        yield node.module
        yield from (f"{node.module}.{alias.name}" for alias in node.names)


def test_the_core_has_no_import_circle_even_for_types():
    graph = {
        ".".join(path.relative_to(ROOT).with_suffix("").parts): set(imports_of(path))
        for path in ROOT.glob("mdcluster/core/**/*.py")
    }
    assert "mdcluster.core.env" in graph["mdcluster.core.node"]
    TopologicalSorter(graph).prepare()  # raises CycleError, which names the circle


def test_a_writer_handles_every_event_and_message():
    node = elected(1).node
    inputs = {*get_args(events.Event), *get_args(messages.Message)}
    assert inputs - node._handlers.keys() - node.term.handlers.keys() == set()


def test_four_files_define_the_whole_protocol():
    unions = {
        events: events.Event,
        effects: effects.Effect,
        messages: messages.Message,
        changes: changes.Change,
    }
    for module, union in unions.items():
        assert [cls for cls in get_args(union) if cls.__module__ != module.__name__] == []
