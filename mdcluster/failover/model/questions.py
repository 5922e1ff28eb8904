"""The daemon's questions to the agent. Each has a connection of its own, and a line each way.

After an upgrade the two may be different releases, so the keys and the formats must stay.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final, NamedTuple

from mdcluster.control.json_formats import FINDING, TEXT, TEXTS, JsonFormat, keyed, optional, record
from mdcluster.control.json_records import to_json
from mdcluster.failover.model.guests import MoveOutlook, PowerRequest
from mdcluster.failover.model.records import Spec, Transient


@dataclass(frozen=True)
class Question[A, R]:
    key: str  # Only this question's request has such a field.
    request: JsonFormat[A]
    answer: JsonFormat[R]

    def is_asked_by(self, request: object) -> bool:
        return isinstance(request, dict) and self.key in request

    async def reply(self, request: object, handler: Callable[[A], Awaitable[R]]) -> object:
        return self.answer.write(await handler(self.request.read(request)))


class GuestsMove(NamedTuple):
    failover: str  # its key
    peer: str
    guests: tuple[str, ...]


class SealRequest(NamedTuple):
    failover: str  # its key
    uuid: str
    digest: str  # of the plain bundle in the mailbox


class SealAnswer(NamedTuple):
    digest: str = ""  # of the sealed bundle; empty with an error, or until the layers are open
    error: str = ""


def _keyed_question[A, R](
    key: str, argument: JsonFormat[A], answer: JsonFormat[R]
) -> Question[A, R]:
    return Question(key, keyed(key, argument), keyed(key, answer))


_SPEC: Final = record(Spec)
_FATAL_KEY: Final = "only_fatal"

PROBLEMS: Final[Question[Spec, list[str]]] = Question("volumes", _SPEC, TEXTS)
"""This host's problems with running a failover. Any request that is no other question asks this."""
FATAL_PROBLEMS: Final[Question[Spec, list[str]]] = Question(
    _FATAL_KEY, JsonFormat(_SPEC.read, lambda spec: {**to_json(spec), _FATAL_KEY: True}), TEXTS
)
"""The problems that would make a failover's start fail."""
ADDRESS_CLAIMS: Final[Question[Spec, list[str]]] = _keyed_question("claims", _SPEC, TEXTS)
"""The other hosts that use a failover's addresses."""
DEPARTURE: Final[Question[GuestsMove, MoveOutlook]] = _keyed_question(
    "departure", record(GuestsMove), record(MoveOutlook)
)
"""Why each of these guests could not migrate to a node."""
POWER: Final[Question[PowerRequest, str | None]] = _keyed_question(
    "power", record(PowerRequest), FINDING
)
"""Start or shut down a guest that is placed here. The answer says why that is impossible."""
SEAL: Final[Question[SealRequest, SealAnswer]] = _keyed_question(
    "seal", record(SealRequest), record(SealAnswer)
)
"""Encrypt a bundle with the key inside the failover's LUKS layers."""
LOCK_GROUPS: Final[Question[str, str | None]] = _keyed_question("lock", TEXT, FINDING)
"""Lock the volume groups of the `Join` with this key. The answer says why that is impossible."""
OTHER_USERS: Final[Question[str, list[str]]] = _keyed_question("users", TEXT, TEXTS)
"""The users of the arrays of the failover with this key, besides its services."""
TRANSIENT: Final[Question[str, Transient | None]] = _keyed_question(
    "transient", TEXT, optional(record(Transient))
)
"""The `Transient` of the failover with this name, or None if the agent cannot tell."""
