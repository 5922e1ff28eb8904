"""Breaks a command into lines that a shell joins again, for a screen that cannot scroll."""

import shlex
from collections.abc import Iterator
from typing import Final

from rich.cells import cell_len

from mdcluster.tools._layout import CommandLine

_INDENT: Final = "    "
_CONTINUED: Final = " \\"


def shell_lines(command: CommandLine, width: int) -> Iterator[str]:
    """Yield lines of at most `width` cells. A comment goes first, on its own line."""
    if command.comment:
        yield _INDENT + command.comment
    room = width - len(_CONTINUED)
    line = _INDENT + shlex.quote(command.words[0])
    for word in command.words[1:]:
        if cell_len(longer := f"{line} {shlex.quote(word)}") <= room:
            line = longer
            continue
        yield line + _CONTINUED
        indent, part = f"{_INDENT}  ", ""
        for character in word:
            if part and cell_len(indent + shlex.quote(part + character)) > room:
                yield f"{indent}{shlex.quote(part)}\\"
                indent = part = ""  # A blank on either side of this break would end the word.
            part += character
        line = indent + shlex.quote(part)
    yield line
