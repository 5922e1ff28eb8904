"""The server's half of the NBD wire format (fixed newstyle, simple replies).

The constants are from https://github.com/NetworkBlockDevice/nbd/blob/master/doc/proto.md, and all
numbers are big-endian. Input is untrusted, so each decoder checks lengths and magic numbers, and
raises `NbdProtocolError` rather than `struct.error`.
"""

import errno
import struct
from dataclasses import dataclass
from enum import IntEnum, IntFlag
from typing import Final

from mdcluster.errors import MdclusterError
from mdcluster.md.embedded.nbd import wire

REQUEST_BYTES: Final = 28
OPTION_HEADER_BYTES: Final = 16
CLIENT_FLAGS_BYTES: Final = 4
EXPORT_PADDING_BYTES: Final = 124  # zeros after the reply to EXPORT_NAME, omitted with NO_ZEROES

PAYLOAD_MAX_BYTES: Final = 32 << 20  # NBD's default limit on the size of a read or write
NAME_MAX_BYTES: Final = 4096
OPTION_MAX_BYTES: Final = 8192  # room for an export name and about 2000 information requests


class HandshakeFlag(IntFlag):
    FIXED_NEWSTYLE = 1
    NO_ZEROES = 2


class NbdOption(IntEnum):
    """The supported handshake options. Any other option is answered with ERR_UNSUP."""

    EXPORT_NAME = 1
    ABORT = 2
    LIST = 3
    INFO = 6
    GO = 7


class OptionReply(IntEnum):
    """The types of reply to an option. Bit 31 marks an error."""

    ACK = 1
    SERVER = 2
    INFO = 3
    ERR_UNSUP = (1 << 31) + 1
    ERR_INVALID = (1 << 31) + 3
    ERR_UNKNOWN = (1 << 31) + 6
    ERR_TOO_BIG = (1 << 31) + 9


class Info(IntEnum):
    """The information types of the INFO and GO options. EXPORT is always sent."""

    EXPORT = 0
    NAME = 1
    BLOCK_SIZE = 3


class ExportFlag(IntFlag):
    HAS_FLAGS = 1 << 0
    READ_ONLY = 1 << 1
    SEND_FLUSH = 1 << 2
    SEND_FUA = 1 << 3
    SEND_TRIM = 1 << 5
    SEND_WRITE_ZEROES = 1 << 6
    CAN_MULTI_CONN = 1 << 8


class NbdCommand(IntEnum):
    """The commands of the transmission phase. Any other command is answered with EINVAL."""

    READ = 0
    WRITE = 1
    DISCONNECT = 2
    FLUSH = 3
    TRIM = 4
    WRITE_ZEROES = 6


class CommandFlag(IntFlag):
    FUA = 1
    NO_HOLE = 2


class NbdError(MdclusterError):
    """An error of the NBD server or the test client."""


class NbdProtocolError(NbdError):
    """The peer violated the protocol, so the connection must be closed."""


@dataclass(frozen=True, slots=True)
class NbdRequest:
    """A request header. For a WRITE, `length_bytes` of payload follow."""

    command: int
    cookie: int
    offset_bytes: int = 0
    length_bytes: int = 0
    flags: int = 0

    def pack(self) -> bytes:
        return wire.REQUEST.pack(
            wire.REQUEST_MAGIC,
            self.flags,
            self.command,
            self.cookie,
            self.offset_bytes,
            self.length_bytes,
        )

    @property
    def payload_bytes(self) -> int:
        if self.command != NbdCommand.WRITE:
            return 0
        if self.length_bytes > PAYLOAD_MAX_BYTES:
            raise NbdProtocolError(
                f"a write of {self.length_bytes} bytes; at most {PAYLOAD_MAX_BYTES} are accepted"
            )
        return self.length_bytes


@dataclass(frozen=True, slots=True)
class OptionHeader:
    option: int
    length_bytes: int


@dataclass(frozen=True, slots=True)
class ExportInfo:
    size_bytes: int
    flags: ExportFlag

    def pack(self) -> bytes:
        """Encode the reply to EXPORT_NAME, which is also the body of NBD_INFO_EXPORT."""
        return wire.EXPORT.pack(self.size_bytes, self.flags)


@dataclass(frozen=True, slots=True)
class NbdBlockSizes:
    min_bytes: int
    preferred_bytes: int
    max_bytes: int = PAYLOAD_MAX_BYTES

    def pack(self) -> bytes:
        """Encode a whole NBD_INFO_BLOCK_SIZE, including its type field."""
        return wire.BLOCK_SIZES.pack(
            Info.BLOCK_SIZE, self.min_bytes, self.preferred_bytes, self.max_bytes
        )


@dataclass(frozen=True, slots=True)
class InfoRequest:
    """The payload of NBD_OPT_INFO or NBD_OPT_GO."""

    name: str
    info_types: tuple[int, ...] = ()

    def pack(self) -> bytes:
        name = self.name.encode()
        return struct.pack(
            f">I{len(name)}sH{len(self.info_types)}H",
            len(name),
            name,
            len(self.info_types),
            *self.info_types,
        )


def decode_request(data: bytes | memoryview) -> NbdRequest:
    _check_length(data, REQUEST_BYTES, "request")
    magic, flags, command, cookie, offset_bytes, length_bytes = wire.REQUEST.unpack(data)
    _check_magic(magic, wire.REQUEST_MAGIC, "request")
    return NbdRequest(command, cookie, offset_bytes, length_bytes, flags)


def encode_reply(cookie: int, error: int) -> bytes:
    return wire.REPLY.pack(wire.REPLY_MAGIC, error, cookie)


def encode_greeting() -> bytes:
    flags = HandshakeFlag.FIXED_NEWSTYLE | HandshakeFlag.NO_ZEROES
    return wire.GREETING.pack(wire.GREETING_MAGIC, wire.OPTION_MAGIC, flags)


def decode_client_flags(data: bytes | memoryview) -> HandshakeFlag:
    _check_length(data, CLIENT_FLAGS_BYTES, "client flags")
    (flags,) = wire.CLIENT_FLAGS.unpack(data)
    known = HandshakeFlag.FIXED_NEWSTYLE | HandshakeFlag.NO_ZEROES
    if flags & ~int(known):
        raise NbdProtocolError(f"unknown client flags {flags:#x}")
    return HandshakeFlag(flags)


def decode_option(data: bytes | memoryview) -> OptionHeader:
    _check_length(data, OPTION_HEADER_BYTES, "option")
    magic, option, length_bytes = wire.OPTION.unpack(data)
    _check_magic(magic, wire.OPTION_MAGIC, "option")
    return OptionHeader(option, length_bytes)


def encode_option_reply(option: int, reply: OptionReply, data: bytes = b"") -> bytes:
    return wire.OPTION_REPLY.pack(wire.OPTION_REPLY_MAGIC, option, reply, len(data)) + data


def decode_name(data: bytes) -> str:
    if len(data) > NAME_MAX_BYTES:
        raise NbdProtocolError(f"an export name of {len(data)} bytes")
    try:
        return data.decode()
    except UnicodeDecodeError as error:
        raise NbdProtocolError("an export name that is not UTF-8") from error


def decode_info_request(data: bytes) -> InfoRequest:
    if len(data) < 6:
        raise NbdProtocolError("an information request too short for its fields")
    name_bytes = int.from_bytes(data[:4], "big")
    count_at = 4 + name_bytes
    count = int.from_bytes(data[count_at : count_at + 2], "big")
    if len(data) != count_at + 2 + 2 * count:
        raise NbdProtocolError("an information request whose lengths disagree")
    infos = struct.unpack_from(f">{count}H", data, count_at + 2)
    return InfoRequest(decode_name(data[4:count_at]), infos)


def encode_info(info: Info, body: bytes) -> bytes:
    return int(info).to_bytes(2, "big") + body


def encode_server_name(name: str) -> bytes:
    raw = name.encode()
    return len(raw).to_bytes(4, "big") + raw


_NBD_ERROR_BY_ERRNO: Final = {
    errno.EPERM: errno.EPERM,
    errno.EACCES: errno.EPERM,
    errno.EROFS: errno.EPERM,
    errno.EIO: errno.EIO,
    errno.ENOMEM: errno.ENOMEM,
    errno.EINVAL: errno.EINVAL,
    errno.ENOSPC: errno.ENOSPC,
    errno.EDQUOT: errno.ENOSPC,
    errno.EFBIG: errno.ENOSPC,
    errno.EOVERFLOW: errno.EOVERFLOW,
    errno.ENOTSUP: errno.ENOTSUP,
    errno.ESHUTDOWN: errno.ESHUTDOWN,
}


def nbd_error_of(error: OSError) -> int:
    """Map an OSError to an NBD error. The protocol requires ENOSPC for EDQUOT and EFBIG."""
    return _NBD_ERROR_BY_ERRNO.get(error.errno or errno.EIO, errno.EIO)


def check_request(
    request: NbdRequest, *, size_bytes: int, read_only: bool, align_bytes: int
) -> int:
    """Return the NBD error with which to reject a request, or 0 if the request is valid.

    As the protocol specifies, changing a read-only export gives EPERM, a write beyond the end
    gives ENOSPC, and any other invalid request gives EINVAL.
    """
    command, length_bytes = request.command, request.length_bytes
    allowed = _ALLOWED_FLAGS.get(command)
    if allowed is None or request.flags & ~allowed:
        return errno.EINVAL
    if command == NbdCommand.FLUSH:
        return errno.EINVAL if request.offset_bytes or length_bytes else 0
    if read_only and command != NbdCommand.READ:
        return errno.EPERM
    if length_bytes > PAYLOAD_MAX_BYTES and command == NbdCommand.READ:
        return errno.EINVAL
    if request.offset_bytes + length_bytes > size_bytes:
        return errno.ENOSPC if command in _WRITE_COMMANDS else errno.EINVAL
    if request.offset_bytes % align_bytes or length_bytes % align_bytes:
        return errno.EINVAL
    return 0


FUA: Final = int(CommandFlag.FUA)  # a plain int, because IntFlag arithmetic is slow
_ALLOWED_FLAGS: Final[dict[int, int]] = {
    NbdCommand.READ: FUA,
    NbdCommand.WRITE: FUA,
    NbdCommand.FLUSH: FUA,
    NbdCommand.TRIM: FUA,
    NbdCommand.WRITE_ZEROES: FUA | int(CommandFlag.NO_HOLE),
}
_WRITE_COMMANDS: Final = frozenset({NbdCommand.WRITE, NbdCommand.WRITE_ZEROES})


def _check_length(data: bytes | memoryview, length_bytes: int, what: str) -> None:
    if len(data) != length_bytes:
        raise NbdProtocolError(f"a {what} of {len(data)} bytes instead of {length_bytes}")


def _check_magic(found: int, expected: int, what: str) -> None:
    if found != expected:
        raise NbdProtocolError(f"bad magic {found:#x} of a {what}")
