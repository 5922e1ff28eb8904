"""No code takes our own messages apart, except where they arrive as plain text."""

import ast
import re

import pytest

from tests.unit.conventions.syntax import nodes, sources

METHODS = re.compile(
    r"replace|r?partition|(starts|ends)with|remove(pre|suf)fix|r?split|r?find"
    r"|sub|search|(full)?match|findall"
)
MESSAGE = re.compile(
    r"([\w.]+[._])?(reason|cause|hint|why|refusal|problem|by)|[\w.]+\.(text|ends)"
    r"|str\((error|bad|text|facts\[.*)\)"
)
PROSE = re.compile(r"[;,:?] [a-z]{2}|[a-z]{2}: $|^ [a-z]+$")
KNOWN = {
    "mdcluster/config/settings.py": 1,  # an error of tomllib
    "mdcluster/handlers/member_failures.py": 2,  # events and the stored history hold only text
    "tools/layout.py": 2,  # the word order around a command that gets its own line
    "tools/inspection/quorum_disk.py": 1,  # a path that would be printed twice
    "tools/mdadm/examine_other.py": 1,  # the output of mdadm
    "tools/output.py": 1,  # a progress text from the wire
    "tools/render/detail.py": 1,  # a failure's cause from the history, with any node's paths
    "tools/setup/hosts.py": 1,  # the output of mdcadm on another host
}


def parsing_expressions(source):
    """Yield each search in a value that is named like a message, or for a piece of prose."""
    for node in nodes(source, ast.Call, ast.Compare):
        match node:
            case ast.Call(ast.Attribute(value, name), args) if args and METHODS.fullmatch(name):
                needle, haystacks = args[0], (value, args[-1])
            case ast.Compare(ast.Constant(str()) as needle, [ast.In() | ast.NotIn()], haystacks):
                pass
            case _:
                continue
        is_prose = isinstance(needle, ast.Constant) and PROSE.search(str(needle.value))
        if is_prose or any(MESSAGE.fullmatch(ast.unparse(one)) for one in haystacks):
            yield ast.unparse(node)


@pytest.mark.parametrize(
    "source",
    ['x.replace("?; found", "")', 'by.split(", ")', '"busy" in str(error)', "re.sub(a, b, w.ends)"],
)
def test_the_search_finds_parsing(source):
    assert list(parsing_expressions(source))


def test_only_the_known_files_parse_messages():
    found = {
        path: expressions
        for path, text in sources().items()
        if (expressions := list(parsing_expressions(text)))
    }
    assert {path: len(expressions) for path, expressions in found.items()} == KNOWN, found
