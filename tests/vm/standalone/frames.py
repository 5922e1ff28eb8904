"""Message framing between the lab and a guest's agent: a 4-byte length, followed by JSON.

>>> reader = Reader()
>>> list(reader.feed(pack({"id": 1})))
[{'id': 1}]
"""

import base64
import json
from collections.abc import Iterator
from typing import Any

FRAME_MAX_BYTES = 4 << 20
"""Both the sender and the reader refuse longer messages."""
CHUNK_MAX_BYTES = 1 << 20
"""The most file data in one message. Base64 makes it a third larger."""

Message = dict[str, Any]


class FrameError(ValueError):
    """A message is too long or malformed."""


def pack(message: Message) -> bytes:
    body = json.dumps(message, separators=(",", ":")).encode()
    if len(body) > FRAME_MAX_BYTES:
        raise FrameError(f"a message of {len(body)} bytes is too long")
    return len(body).to_bytes(4, "big") + body


class Reader:
    """Parser that splits a byte stream into messages, and buffers at most one partial message."""

    def __init__(self) -> None:
        self._data = bytearray()

    def feed(self, data: bytes) -> Iterator[Message]:
        """Yield the messages that `data` completes."""
        self._data += data
        while len(self._data) >= 4:
            size = int.from_bytes(self._data[:4], "big")
            if size > FRAME_MAX_BYTES:
                raise FrameError(f"a message of {size} bytes is announced")
            if len(self._data) < 4 + size:
                return
            body = bytes(self._data[4 : 4 + size])
            del self._data[: 4 + size]
            yield _parsed(body)


def _parsed(body: bytes) -> Message:
    try:
        message = json.loads(body)
    except ValueError as error:
        raise FrameError(f"not JSON: {body[:80]!r}") from error
    if not isinstance(message, dict):
        raise FrameError(f"not a message: {body[:80]!r}")
    return message


def to_base64(data: bytes) -> str:
    """Encode bytes as base64, so that they fit into JSON."""
    return base64.b64encode(data).decode()


def from_base64(text: str) -> bytes:
    return base64.b64decode(text)
