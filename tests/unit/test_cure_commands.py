"""Cures keep their data on the way to a client, and mdcadm understands each of them."""

import ast
from pathlib import Path

from mdcluster.control.protocol import Reply, State, decode_answer, encode
from mdcluster.core import cures
from mdcluster.core.cures import Hint, mdcadm, run_first
from mdcluster.core.reasons import Code, Reason, prefixed
from mdcluster.tools.cli import grammar

ROOT = Path(__file__).parents[2]


def test_the_text_is_made_from_the_commands():
    cure = mdcadm("--stop", "it's", node="b", risky=True).then("--forget", "r")
    hint = Hint("you ", Hint("run ", cure), ", or ", run_first("--wait", "r"))
    assert hint == (
        "you run mdcadm --stop 'it'\"'\"'s', then mdcadm --forget r on b, or run mdcadm --wait r "
        "first"
    )
    reason = prefixed("r", Reason(Code.BUSY, "busy", hint))
    received = decode_answer(encode(Reply(1, State.REFUSED, reason))).text
    assert (received, received.cures) == (reason, (cure, mdcadm("--wait", "r")))


def _word(node):
    if isinstance(node, ast.Constant):
        return node.value
    return getattr(cures, node.id, "r") if isinstance(node, ast.Name) else "r"


def _commands():
    """Of each call that names its option; any other argument becomes `r`."""
    for path in (*ROOT.glob("mdcluster/**/*.py"), *ROOT.glob("daemon/*.py")):
        text = path.read_text()
        for call in ast.walk(ast.parse(text)) if "core.cures" in text else ():
            function = getattr(call, "func", None)
            name = getattr(function, "id", getattr(function, "attr", ""))
            if name in ("mdcadm", "run_first", "then"):
                words = [_word(x) for x in call.args if not isinstance(x, ast.Starred)]
                words += ["r"] * isinstance(call.args[-1], ast.Starred)
                if any(str(word).startswith("--") for word in words[:2]):
                    yield words


def test_every_cure_is_a_valid_command():
    commands = list(_commands())
    assert len(commands) > 40
    for words in commands:
        grammar.read(words)
