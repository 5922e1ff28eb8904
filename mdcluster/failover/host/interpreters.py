"""The check that a script's interpreter exists. If in doubt, the check reports no problem."""

import os
import re
import shutil
from collections.abc import Iterator
from typing import Final

from mdcluster.failover.host.commands import PATH

_HEADER_BYTES: Final = 256
"""The kernel reads this much of a script's first line."""
_NESTING_MAX: Final = 4
_FIRST_LINE: Final = re.compile(rb"#![ \t]*([^ \t\n\0]+)[ \t]*([^\n\0]*)\n")
_BARE_NAME: Final = re.compile(r"\w[\w.+-]*\r?")


def is_executable(path: str) -> bool:
    return os.path.isfile(path) and os.access(path, os.X_OK)


def interpreter_problems(*programs: str) -> Iterator[str]:
    for path in sorted({*programs} - {""}):
        if interpreter := missing_interpreter(path):
            yield f"{path} needs the interpreter {interpreter}, which is missing; install it"


def missing_interpreter(path: str) -> str | None:
    """Return the interpreter without which the program cannot run on this host, or None."""
    for _ in range(_NESTING_MAX):  # An interpreter may itself be a script.
        interpreter, argument = _first_line(path)
        if not interpreter:
            break
        path = os.path.join("/", interpreter)  # Programs run in the root directory.
        if not is_executable(path):
            return _shown(interpreter)
        asks_env = os.path.basename(path) == "env" and _BARE_NAME.fullmatch(argument)
        if asks_env and shutil.which(argument, path=PATH) is None:
            return _shown(argument)
    return None


def _first_line(path: str) -> tuple[str, str]:
    """Return the interpreter and its argument from the #! line of an executable script.

    Return two empty strings if `path` is not such a script, or cannot be read.
    """
    if not is_executable(path):
        return "", ""
    try:
        with open(path, "rb") as file:
            found = _FIRST_LINE.match(file.read(_HEADER_BYTES))
    except OSError:
        return "", ""
    return (os.fsdecode(found[1]), os.fsdecode(found[2].rstrip(b" \t"))) if found else ("", "")


def _shown(name: str) -> str:
    """Return the name for a message, quoted and escaped if it has an unprintable character.

    An editor may have left a carriage return at the end of the script's first line.
    """
    return name if name.isprintable() else ascii(name)
