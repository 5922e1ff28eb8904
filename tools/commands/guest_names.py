"""Tells whether a word on the command line names an array or one of a failover's guests.

An array's name wins, so a new guest never changes what a script does. ARRAY/GUEST is unambiguous.
"""

import difflib
from collections.abc import Sequence
from typing import Final, NamedTuple

from mdcluster.control.client import Client, RefusedError
from mdcluster.control.forecast import first_few
from mdcluster.control.verbs import Verb
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.formatting import excerpt
from mdcluster.tools import queries
from mdcluster.tools.cli import values
from mdcluster.tools.cli.failover import qualified_guest

_LISTED_MAX: Final = 16


class Operand(NamedTuple):
    array: str
    guest: str | None = None


def resolve(client: Client, verb: Verb, words: Sequence[str]) -> list[Operand]:
    """Return what each word names. The daemon checks an ARRAY/GUEST itself."""
    guests = [
        Operand(info.name, guest.name)
        for info in queries.status(client).failovers
        for guest in info.guests
    ]
    return [_operand(client, verb, word, guests) for word in words]


def _operand(client: Client, verb: Verb, word: str, guests: list[Operand]) -> Operand:
    if named := qualified_guest(word):
        return Operand(*named)
    array = values.array_name(word)
    if "/" in word or not guests or _is_array(client, array):
        return Operand(array)
    match [one for one in guests if one.guest == word]:
        case [found]:
            return found
        case []:
            raise RefusedError(verb, _unknown(client, word, guests))
        case several:
            forms = " or ".join(f"{one.array}/{one.guest}" for one in several)
            cause = f"several failovers have a guest {word}"
            raise RefusedError(verb, Refusal(Code.INVALID, cause, f"name it as {forms}"))


def _is_array(client: Client, name: str) -> bool:
    try:
        queries.detail(client, name)
    except RefusedError as error:  # The request itself reports any other refusal.
        return error.code != Code.NOT_FOUND
    return True


def _unknown(client: Client, word: str, guests: list[Operand]) -> Refusal:
    names = sorted({one.guest for one in guests if one.guest})
    cause = f"there is no array or guest {excerpt(word)} in this cluster"
    # An array is never guessed, since the command would then move or stop all its guests.
    if close := difflib.get_close_matches(word, names, n=1):
        return Refusal(Code.NOT_FOUND, cause, f"did you mean the guest {close[0]}?")
    arrays = sorted(one.name for one in queries.arrays(client))
    cause += f"; its arrays are: {first_few(arrays, limit=_LISTED_MAX)}"
    cause += f"; its guests are: {first_few(names, limit=_LISTED_MAX)}"
    return Refusal(Code.NOT_FOUND, cause, Hint("see ", mdcadm("--cluster")))
