"""Cures (recommended commands): they reach the client as data, and `mdcadm` can parse them all."""

import ast
import re

from mdcluster.control.protocol import Reply, decode_daemon_line, encode
from mdcluster.core.model import cures
from mdcluster.core.model.cures import Hint, mdcadm, run_first
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.tools.cli import grammar
from tests.unit.conventions.syntax import nodes, sources


def test_the_text_is_made_from_the_commands():
    cure = mdcadm("--stop", "it's", node="b", risky=True).then("--forget", "r")
    hint = Hint("you ", Hint("run ", cure), ", or ", run_first("--wait", "r"))
    assert hint == (
        "you run mdcadm --stop 'it'\"'\"'s', then mdcadm --forget r on b, or run mdcadm --wait r "
        "first"
    )
    reason = Refusal(Code.BUSY, "busy", hint).prefixed("r")
    received = decode_daemon_line(encode(Reply.refusing(1, reason))).refusal
    assert (str(received), received.cures) == (str(reason), (cure, mdcadm("--wait", "r")))


def _sample_argument(node):
    if isinstance(node, ast.Constant):
        return node.value
    if isinstance(node, ast.JoinedStr):
        return "".join(x.value if isinstance(x, ast.Constant) else "4" for x in node.values)
    return getattr(cures, node.id, "r") if isinstance(node, ast.Name) else "r"


def _commands():
    """Yield each cure in the source that names its option. Variable arguments become "r"."""
    for text in (text for path, text in sources().items() if not path.startswith("tools/")):
        for call in nodes(text, ast.Call) if "core.model.cures" in text else ():
            name = getattr(call.func, "id", getattr(call.func, "attr", ""))
            if name in ("mdcadm", "run_first", "then"):
                words = [_sample_argument(x) for x in call.args if not isinstance(x, ast.Starred)]
                words += ["r"] * isinstance(call.args[-1], ast.Starred)
                if any(str(word).startswith("--") for word in words[:2]):
                    yield words


def test_every_cure_is_a_valid_command():
    commands = list(_commands())
    assert len(commands) > 40
    for words in commands:
        grammar.parse_unchecked(words)


_CHANGE_OPTION_PATTERN = re.compile(
    r"(?<!mdadm )--(activate|add|admit|adopt|assemble|deactivate|exclusive|fail|fence-ack|forget"
    r"|grow|pause|re-add|rejoin|release|remove|replace|resume|stop|transfer|zero-superblock)\b"
)
NON_CURE_PHRASES = (
    # These messages only describe an option.
    *(
        "manual: ",
        "writer to accept",
        "it takes only",
        "not listed in",
        "--re-add of",
        "cancelled by",
    ),
    # These messages name a command for another node, another cluster, or a later time.
    *("on another node", "leaves its cluster", "admit the node again", "before 6.18", "afterwards"),
    "is not active there",
)
"""Phrases of messages that match `_CHANGE_OPTION_PATTERN` but recommend no command to run now."""


def _messages():
    for path, text in sources().items():
        if path.startswith("mdcluster/") and _CHANGE_OPTION_PATTERN.search(text):
            documentation = {node.value for node in nodes(text, ast.Expr)}
            for node in nodes(text, ast.Constant):
                if isinstance(node.value, str) and " " in node.value and node not in documentation:
                    yield node.value


def test_no_message_recommends_a_change_in_plain_text():
    named = [text for text in _messages() if _CHANGE_OPTION_PATTERN.search(text)]
    assert [text for text in named if not any(words in text for words in NON_CURE_PHRASES)] == []
    assert [words for words in NON_CURE_PHRASES if not any(words in text for text in named)] == []
