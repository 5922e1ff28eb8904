"""The client's half of the NBD wire format."""

from dataclasses import dataclass
from typing import Final

from mdcluster.md.embedded.nbd import protocol as proto
from mdcluster.md.embedded.nbd import wire
from mdcluster.md.embedded.nbd.protocol import (
    ExportFlag,
    ExportInfo,
    HandshakeFlag,
    NbdProtocolError,
)

REPLY_BYTES: Final = 16
OPTION_REPLY_HEADER_BYTES: Final = 20
GREETING_BYTES: Final = 18
EXPORT_INFO_BYTES: Final = 10


@dataclass(frozen=True, slots=True)
class Reply:
    """A simple reply header. For a successful READ, the data follows."""

    cookie: int
    error: int = 0

    def pack(self) -> bytes:
        return proto.encode_reply(self.cookie, self.error)


@dataclass(frozen=True, slots=True)
class OptionReplyHeader:
    """The header of the server's reply to an option. `length_bytes` of data follow."""

    option: int
    reply: int
    length_bytes: int


def decode_reply(data: bytes | memoryview) -> Reply:
    proto._check_length(data, REPLY_BYTES, "reply")
    magic, error, cookie = wire.REPLY.unpack(data)
    proto._check_magic(magic, wire.REPLY_MAGIC, "reply")
    return Reply(cookie, error)


def decode_greeting(data: bytes | memoryview) -> HandshakeFlag:
    proto._check_length(data, GREETING_BYTES, "greeting")
    magic, style, flags = wire.GREETING.unpack(data)
    proto._check_magic(magic, wire.GREETING_MAGIC, "greeting")
    proto._check_magic(style, wire.OPTION_MAGIC, "newstyle greeting")
    if not flags & HandshakeFlag.FIXED_NEWSTYLE:
        raise NbdProtocolError("the server does not speak fixed newstyle")
    return HandshakeFlag(flags)


def encode_client_flags(flags: HandshakeFlag) -> bytes:
    return wire.CLIENT_FLAGS.pack(flags)


def encode_option(option: int, data: bytes = b"") -> bytes:
    return wire.OPTION.pack(wire.OPTION_MAGIC, option, len(data)) + data


def decode_option_reply(data: bytes | memoryview) -> OptionReplyHeader:
    proto._check_length(data, OPTION_REPLY_HEADER_BYTES, "option reply")
    magic, option, reply, length_bytes = wire.OPTION_REPLY.unpack(data)
    proto._check_magic(magic, wire.OPTION_REPLY_MAGIC, "option reply")
    if length_bytes > proto.OPTION_MAX_BYTES:
        raise NbdProtocolError(f"an option reply of {length_bytes} bytes")
    return OptionReplyHeader(option, reply, length_bytes)


def decode_export(data: bytes | memoryview) -> ExportInfo:
    """Decode the size and transmission flags. The protocol requires ignoring unknown flags."""
    proto._check_length(data, EXPORT_INFO_BYTES, "export")
    size_bytes, flags = wire.EXPORT.unpack(data)
    known = flags & sum(ExportFlag)
    return ExportInfo(size_bytes, ExportFlag(known))
