"""Layout of messages for people: wrapped text, and each recommended command on its own line.

Only a terminal needs the lazy imports.
"""

import os
from collections.abc import Iterator
from typing import Final, Self, TextIO
lazy import textwrap

from mdcluster.core.model.cures import Cure
from mdcluster.formatting import printable
lazy from mdcluster.core.model.message_parts import parts_of

_DEFAULT_COLUMNS: Final = 80
_TEXT_COLUMNS_MIN: Final = 20


class CommandLine(str):
    """An output line that holds one shell command, and so must not be wrapped like text."""

    words: tuple[str, ...]
    comment: str

    def __new__(cls, indent: str, words: tuple[str, ...], node: str) -> Self:
        comment = f"# on {printable(node)}" if node else ""
        words = tuple(map(printable, words))
        self = super().__new__(cls, f"{indent}{Cure((words,))}  {comment}".rstrip())
        self.words, self.comment = words, comment
        return self


def terminal_width(stream: TextIO) -> int:
    """Return the columns of the stream's terminal, or 0 if it has none."""
    try:
        return os.get_terminal_size(stream.fileno()).columns or _DEFAULT_COLUMNS
    except OSError, ValueError, AttributeError:
        return 0


def wrap(text: str, width: int, prefix: str, indent: str) -> list[str]:
    """Wrap `text` at blanks, unless `width` is 0. Lines after the first begin with `indent`."""
    if not (width and text) or len(prefix + text) <= width:
        return [prefix + text]
    return textwrap.wrap(
        text,
        max(width, len(indent) + _TEXT_COLUMNS_MIN),
        initial_indent=prefix,
        subsequent_indent=indent,
        break_long_words=False,
        break_on_hyphens=False,
    )


def message_lines(
    text: str, cures: tuple[Cure, ...], width: int, prefix: str, indent: str
) -> Iterator[str]:
    """Like `wrap`, but give each command of `cures` one unbroken line, so that it can be pasted."""
    prose, shown = [""], []
    for part in parts_of(text, cures):
        if isinstance(part, Cure):
            shown.append(part)
            prose.append("")
        else:
            prose[-1] += part
    lead = prose[0]
    for cure, following in zip(shown, prose[1:], strict=True):
        lead, rest = _around_command(lead, following)
        yield from wrap(f"{lead}:", width, prefix, indent) if lead else ()
        yield from (CommandLine(f"{indent}    ", words, cure.node) for words in cure.commands)
        lead, prefix = rest, indent
    if lead or not shown:
        yield from wrap(lead, width, prefix, indent)


def _around_command(before: str, after: str) -> tuple[str, str]:
    """Drop the punctuation around a command, and leave no lone "first" below it."""
    if after.startswith(" first"):
        verb = "run " if before.endswith("run ") else ""
        before, after = f"{before.removesuffix(verb)}first {verb}", after.removeprefix(" first")
    return before.rstrip(" :,"), after.lstrip(" ;,")
