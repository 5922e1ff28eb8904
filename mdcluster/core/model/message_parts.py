"""A message as a sequence of prose and cures, for code that rewrites or prints it.

A message made in this process has its parts. The wire and the control socket carry only its text
and a list of its cures, so `_split_received` is the one place that looks for commands in text.
"""

from collections.abc import Iterator
from typing import Final

from mdcluster.core.model.cures import Cure, Hint, cures_of

_UUID: Final = r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}"
_PATH: Final = r"""'[^']*'(?:"'"'[^']*')*|[^\s;']*[^\s;,')]"""


def parts_of(text: str, cures: tuple[Cure, ...] = ()) -> Iterator[str | Cure]:
    """Yield prose and cures in order. `cures` is the list that came with a received text."""
    if isinstance(text, Hint) and text.parts and text.cures:
        for part in text.parts:
            yield from (part,) if isinstance(part, Cure) else parts_of(part)
    else:
        yield from _split_received(str(text), cures or cures_of(text))


def _split_received(text: str, cures: tuple[Cure, ...]) -> Iterator[str | Cure]:
    """Find each cure, in which the sender may have replaced members' UUIDs with their paths."""
    for cure in cures:
        import re  # noqa: PLC0415  `re` slows every start
        from shlex import quote, split  # noqa: PLC0415

        def pattern(word: str) -> str:
            return (
                f"({word}|{_PATH})" if re.fullmatch(_UUID, word) else f"({re.escape(quote(word))})"
            )

        commands = ", then ".join(" ".join(map(pattern, one)) for one in cure.commands)
        where = re.escape(f" on {cure.node}") if cure.node else ""
        if found := re.search(commands + where, text):  # A long text may have been cut.
            words = (split(word)[0] if word[0] == "'" else word for word in found.groups())
            shown = tuple(tuple(next(words) for _ in one) for one in cure.commands)
            yield from (text[: found.start()], cure._replace(commands=shown))
            text = text[found.end() :]
    yield text
