"""The control socket's protocol: requests, replies, events and their limits.

Each message is one line of UTF-8 JSON. A client sends a `Request`. The daemon answers with any
number of `waiting` replies and then one final `done` or `refused` reply. After the verb `events`
it also sends event lines. `docs/reference/CONTROL.md` specifies the protocol.

This module does no I/O and imports no third-party library, so that the client starts fast.
"""

# Only a refusal needs it. The fuzzer's Python lacks `lazy import`.
__lazy_modules__ = ["mdcluster.core.model"]

import json
from typing import Any

from mdcluster.control.errors import ProtocolError
from mdcluster.control.json_records import from_json, to_json
from mdcluster.control.named_tuples import NamedTuple
from mdcluster.core.model import refusal_texts
from mdcluster.core.model.cures import Cure
from mdcluster.core.model.reasons import Code, Refusal, ReplyState

SOCKET_PATH = "/run/mdcluster/control.sock"
SOCKET_ENV = "MDCLUSTER_SOCKET"

LINE_MAX_BYTES = 1024 * 1024
CLIENTS_MAX = 64
OPEN_REQUESTS_MAX = 16
"""The most requests that one client may have without a final reply."""
ID_MAX = (1 << 53) - 1
"""The largest request ID, which is the largest integer that every JSON parser keeps exact."""
KEEPALIVE_S = 5.0
"""How often the daemon repeats a request's last `waiting` reply, to show that it is alive."""
SILENCE_MAX_S = 20.0
"""A client gives up on a daemon that has not sent a line for this long."""
NO_ID = 0
"""The ID that the daemon replies with if it cannot read the request's ID."""


class Request(NamedTuple):
    """A request. The client chooses an `id` from 1 to `ID_MAX`, unique among its open requests."""

    id: int
    verb: str
    args: dict[str, Any]
    dry_run: bool = False  # True describes the change instead of making it.


class Reply(NamedTuple):
    """A reply. `data` is the verb's result as JSON values, and `text` is one line for people."""

    id: int
    state: ReplyState
    text: str = ""
    data: Any = None
    code: str = ""  # Only a refusal has a reason code and cures.
    cures: tuple[Cure, ...] = ()

    @property
    def final(self) -> bool:
        return self.state is not ReplyState.WAITING

    @property
    def refusal(self) -> Refusal:
        """The contents of a `refused` reply."""
        return refusal_texts.parse_refusal(self.code, self.text, self.cures)

    @classmethod
    def refusing(cls, id: int, refusal: Refusal) -> Reply:
        return cls(id, ReplyState.REFUSED, str(refusal), None, str(refusal.code), refusal.cures)


class EventLine(NamedTuple):
    event: str
    fields: dict[str, Any]


def encode(message: Request | Reply | EventLine) -> bytes:
    """Encode a message as one line, with its newline. Raise ProtocolError if it is too long."""
    if isinstance(message, EventLine):
        raw: dict[str, Any] = {**to_json(message.fields), "event": message.event}
    else:
        raw = to_json(message)
        if isinstance(message, Reply):
            raw = {key: item for key, item in raw.items() if item or key not in ("code", "cures")}
    try:
        line = _json_line(raw)
        if len(line) > LINE_MAX_BYTES and isinstance(message, Reply):
            line = _json_line(raw | {"data": to_json(message.data, omit_defaults=True)})
    except (TypeError, ValueError) as bad:
        raise ProtocolError(f"{type(message).__name__} cannot be sent as JSON: {bad}") from None
    if len(line) > LINE_MAX_BYTES:
        raise ProtocolError(
            f"{type(message).__name__}: a line of {len(line)} bytes, "
            f"at most {LINE_MAX_BYTES} can be sent"
        )
    return line


def _json_line(raw: object) -> bytes:
    return json.dumps(raw, separators=(",", ":"), allow_nan=False).encode() + b"\n"


def decode_request(line: bytes) -> Request:
    raw = _parse_object(line)
    number = parsed_request_id(raw)
    if number == NO_ID:
        raise ProtocolError(f"field 'id': expected an integer from 1 to {ID_MAX}")
    verb, args = raw.get("verb"), raw.get("args", {})
    if not isinstance(verb, str) or not verb:
        raise ProtocolError("field 'verb': expected the name of a verb")
    if not isinstance(args, dict):
        raise ProtocolError("field 'args': expected an object")
    if unknown := sorted(set(raw) - set(Request._fields)):
        known = ", ".join(Request._fields)
        raise ProtocolError(f"unknown field {unknown[0][:80]!r}; the fields are: {known}")
    dry_run = raw.get("dry_run", False)
    if type(dry_run) is not bool:
        raise ProtocolError("field 'dry_run': expected true or false")
    return Request(number, verb, args, dry_run)


def decode_daemon_line(line: bytes) -> Reply | EventLine:
    raw = _parse_object(line)
    kind = raw.get("event")
    if kind is not None:
        if not isinstance(kind, str):
            raise ProtocolError("field 'event': expected a string")
        return EventLine(kind, {key: value for key, value in raw.items() if key != "event"})
    number, state, text = raw.get("id"), raw.get("state"), raw.get("text", "")
    if type(number) is not int or not NO_ID <= number <= ID_MAX:
        raise ProtocolError(f"field 'id': expected an integer from {NO_ID} to {ID_MAX}")
    if not isinstance(state, str) or state not in tuple(ReplyState):
        raise ProtocolError(f"field 'state': expected one of {', '.join(ReplyState)}")
    if not isinstance(text, str):
        raise ProtocolError("field 'text': expected a string")
    if state == ReplyState.REFUSED:
        code = raw.get("code", "")
        if not isinstance(code, str):
            raise ProtocolError("field 'code': expected a string")
        cures = _parse_cures(raw.get("cures", []))
        return Reply(number, ReplyState.REFUSED, text, raw.get("data"), code or Code.FAILED, cures)
    return Reply(number, ReplyState(state), text, raw.get("data"))


def _parse_cures(raw: object) -> tuple[Cure, ...]:
    if not isinstance(raw, list):
        raise ProtocolError("field 'cures': expected a list")
    return tuple(from_json(Cure, one, "field 'cures'", strict=False) for one in raw)


def parsed_request_id(raw: object) -> int:
    """Return the request ID in a parsed line, or `NO_ID` if it is missing or invalid."""
    number = raw.get("id") if isinstance(raw, dict) else None
    return number if type(number) is int and 1 <= number <= ID_MAX else NO_ID


def request_id_of_line(line: bytes) -> int:
    """Return the request ID in a possibly malformed line, or `NO_ID`, for use in an error reply."""
    try:
        return parsed_request_id(_parse_object(line))
    except ProtocolError:
        return NO_ID


def _parse_object(line: bytes) -> dict[str, Any]:
    if len(line) > LINE_MAX_BYTES:
        raise ProtocolError(f"a line of more than {LINE_MAX_BYTES} bytes")
    try:
        raw = json.loads(line.decode(), parse_constant=_reject_nan_or_infinity)
    except RecursionError:
        raise ProtocolError("not a line of JSON: nested too deeply") from None
    except ValueError as bad:  # ValueError also covers invalid UTF-8.
        raise ProtocolError(f"not a line of JSON: {bad}") from None
    if not isinstance(raw, dict):
        raise ProtocolError("expected a JSON object on one line")
    return raw


def _reject_nan_or_infinity(word: str) -> object:
    raise ValueError(f"{word} is not a JSON number")
