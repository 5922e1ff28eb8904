"""Access rules of the control socket: the limits of read-only users, and user name lookups."""

import asyncio
import grp
from collections.abc import Iterator
from typing import Final

from mdcluster.control.credentials import Credentials, user_name
from mdcluster.control.named_tuples import NamedTuple
from mdcluster.control.protocol import Request
from mdcluster.control.verbs import Verb

READ_ONLY_VERBS: Final = frozenset(
    {
        Verb.STATUS,
        Verb.ARRAYS,
        Verb.DETAIL,
        Verb.MDSTAT,
        Verb.WHY,
        Verb.WAIT,
        Verb.EVENTS,
        Verb.HISTORY,
        Verb.MEMBER_IO,
        Verb.MONITORS,
        Verb.WHAT_IF,
    }
)
READ_ONLY_CLIENTS_MAX: Final = 16
"""Read-only clients have their own connection limit, so that they cannot lock root out."""
READ_ONLY_DELAY_S: Final = 0.01
"""Requests of read-only clients are spaced by this delay, so they cannot starve heartbeats."""
LOOKUP_TIMEOUT_S: Final = 1.0


class Caller(NamedTuple):
    user: str  # the user that the client runs as
    login: str  # the user who logged in, before any sudo


class UserNames:
    """A cache of user names. Lookups run in a thread, because a directory service may hang."""

    def __init__(self) -> None:
        self._lookups: dict[int, asyncio.Future[str]] = {}

    async def look_up_caller(self, credentials: Credentials) -> Caller:
        return Caller(await self._name(credentials.uid), await self._name(credentials.login_uid))

    async def _name(self, uid: int) -> str:
        if uid == 0:
            return "root"
        if uid not in self._lookups:
            self._lookups[uid] = asyncio.get_running_loop().run_in_executor(None, user_name, uid)
        lookup = self._lookups[uid]
        if not lookup.done():
            await asyncio.wait([lookup], timeout=LOOKUP_TIMEOUT_S)
        return lookup.result() if lookup.done() else str(uid)


def is_read_only(request: Request) -> bool:
    """Return whether a read-only client may send `request`. Dry runs can open any device."""
    return request.verb in READ_ONLY_VERBS and not request.dry_run


def group_id(name: str) -> int | None:
    try:
        return grp.getgrnam(name).gr_gid if name else None
    except KeyError:
        return None


def group_warnings(name: str) -> Iterator[str]:
    """Warn if the group does not exist. This is not an error, since arrays must still start."""
    if name and group_id(name) is None:
        yield f"control.read_group: there is no group {name!r}; create it and restart mdclusterd"
