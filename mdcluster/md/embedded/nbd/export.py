"""An NBD export: its backend interface, the execution of requests, and the handshake.

The handshake is fixed newstyle. Structured replies, TLS and unknown options get ERR_UNSUP.
"""

import errno
import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Protocol, runtime_checkable

from mdcluster.md.embedded.nbd import protocol as proto
from mdcluster.md.embedded.nbd.socket import StreamSocket
from mdcluster.md.io.buffers import aligned_buffer

_ZEROES: Final = aligned_buffer(1 << 20).toreadonly()  # O_DIRECT writes can use it without a copy
_PREFERRED_BLOCK_BYTES: Final = 4096
_HANDSHAKE_OPTIONS_MAX: Final = 256


class BlockBackend(Protocol):
    """The block device that the server exports.

    Calls may run concurrently. They raise OSError, whose errno `nbd_error_of` maps to an NBD
    error. A call is cancelled only if it is still running when `NbdServer.stop` times out.
    """

    @property
    def size_bytes(self) -> int:
        """The size of the array, which may change while the array is served."""

    @property
    def read_only(self) -> bool:
        """Whether writes are refused. This may change while the array is served."""

    async def read(self, offset_bytes: int, length_bytes: int) -> bytes | memoryview:
        """Return exactly `length_bytes`. The buffer must not change until the reply is sent."""

    async def write(
        self, offset_bytes: int, data: memoryview | bytes, *, fua: bool, wanted: Callable[[], bool]
    ) -> None:
        """Write the data, durably with `fua`, and return once it may be acknowledged.

        Skip the write if, just before it starts, `wanted()` says that the client has disconnected.
        """

    async def flush(self) -> None:
        """Make every write that returned before this call durable."""

    async def trim(self, offset_bytes: int, length_bytes: int) -> None:
        """Hint that the data in the range, which may be the whole array, is no longer needed."""


@runtime_checkable
class DiscardingBackend(Protocol):
    """A block device whose trim changes data, so a trim must stop when its client disconnects."""

    async def discard(
        self, offset_bytes: int, length_bytes: int, wanted: Callable[[], bool]
    ) -> None:
        """Trim the range, stopping once `wanted()` says that the client has disconnected."""


@dataclass(frozen=True, slots=True)
class NbdExport:
    """A named block device to serve. `align_bytes`, a power of two, is its minimum block size."""

    name: str
    backend: BlockBackend
    align_bytes: int

    def describe(self) -> proto.ExportInfo:
        flags = (
            proto.ExportFlag.HAS_FLAGS
            | proto.ExportFlag.SEND_FLUSH
            | proto.ExportFlag.SEND_FUA
            | proto.ExportFlag.SEND_TRIM
            | proto.ExportFlag.SEND_WRITE_ZEROES
            | proto.ExportFlag.CAN_MULTI_CONN
        )
        if self.backend.read_only:
            flags |= proto.ExportFlag.READ_ONLY
        return proto.ExportInfo(self.backend.size_bytes, flags)

    async def execute(
        self, request: proto.NbdRequest, payload: memoryview, wanted: Callable[[], bool]
    ) -> bytes | memoryview:
        """Run a request and return any data read. `wanted()` is False once the client is gone."""
        backend = self.backend
        error = proto.check_request(
            request,
            size_bytes=backend.size_bytes,
            read_only=backend.read_only,
            align_bytes=self.align_bytes,
        )
        if error:
            raise OSError(error, os.strerror(error))
        offset_bytes, length_bytes = request.offset_bytes, request.length_bytes
        fua = bool(request.flags & proto.FUA)
        if request.command == proto.NbdCommand.FLUSH:
            await backend.flush()
        elif length_bytes == 0:
            return b""
        elif request.command == proto.NbdCommand.READ:
            return await self._read(offset_bytes, length_bytes)
        elif request.command == proto.NbdCommand.WRITE:
            await backend.write(offset_bytes, payload, fua=fua, wanted=wanted)
        elif request.command == proto.NbdCommand.WRITE_ZEROES:
            await self._write_zeroes(offset_bytes, length_bytes, fua=fua, wanted=wanted)
        else:
            if isinstance(backend, DiscardingBackend):
                await backend.discard(offset_bytes, length_bytes, wanted)
            else:
                await backend.trim(offset_bytes, length_bytes)
            if fua:
                await backend.flush()
        return b""

    async def _read(self, offset_bytes: int, length_bytes: int) -> bytes | memoryview:
        data = await self.backend.read(offset_bytes, length_bytes)
        if isinstance(data, memoryview):
            data = data.cast("B")
        if len(data) != length_bytes:
            raise OSError(
                errno.EIO, f"the array returned {len(data)} bytes instead of {length_bytes}"
            )
        return data

    async def _write_zeroes(
        self, offset_bytes: int, length_bytes: int, *, fua: bool, wanted: Callable[[], bool]
    ) -> None:
        end_bytes = offset_bytes + length_bytes
        for at_bytes in range(offset_bytes, end_bytes, len(_ZEROES)):
            piece = _ZEROES[: min(len(_ZEROES), end_bytes - at_bytes)]
            await self.backend.write(at_bytes, piece, fua=fua, wanted=wanted)


class Negotiation:
    def __init__(self, export: NbdExport, stream: StreamSocket) -> None:
        self._export = export
        self._stream = stream

    async def run(self) -> bool:
        """Run the handshake. Return True if I/O requests may follow, or False after an ABORT."""
        stream = self._stream
        await stream.send(proto.encode_greeting())
        flags = proto.decode_client_flags(await stream.receive(proto.CLIENT_FLAGS_BYTES))
        for _ in range(_HANDSHAKE_OPTIONS_MAX):
            option = proto.decode_option(await stream.receive(proto.OPTION_HEADER_BYTES))
            if option.length_bytes > proto.OPTION_MAX_BYTES:
                raise proto.NbdProtocolError(
                    f"option {option.option} with {option.length_bytes} bytes of data"
                )
            data = await stream.receive(option.length_bytes)
            if option.option == proto.NbdOption.EXPORT_NAME:
                await self._answer_export_name(proto.decode_name(data), flags)
                return True
            if option.option == proto.NbdOption.ABORT:
                with suppress(ConnectionError):  # The client may close before it reads the ACK.
                    await self._reply(option, proto.OptionReply.ACK)
                return False
            if await self._answer(option, data):
                return True
        raise proto.NbdProtocolError(f"more than {_HANDSHAKE_OPTIONS_MAX} options")

    async def _answer_export_name(self, name: str, flags: proto.HandshakeFlag) -> None:
        if not self._serves_export(name):
            # EXPORT_NAME has no error reply.
            raise proto.NbdProtocolError(f"there is no export {name!r}")
        padding = (
            b"" if flags & proto.HandshakeFlag.NO_ZEROES else bytes(proto.EXPORT_PADDING_BYTES)
        )
        await self._stream.send(self._export.describe().pack(), padding)

    async def _answer(self, option: proto.OptionHeader, data: bytes) -> bool:
        if option.option == proto.NbdOption.LIST:
            await self._answer_list(option, data)
        elif option.option in (proto.NbdOption.INFO, proto.NbdOption.GO):
            return await self._answer_info(option, data) and option.option == proto.NbdOption.GO
        else:
            await self._reply(option, proto.OptionReply.ERR_UNSUP)
        return False

    async def _answer_list(self, option: proto.OptionHeader, data: bytes) -> None:
        if data:
            await self._reply(option, proto.OptionReply.ERR_INVALID, b"LIST takes no data")
            return
        await self._reply(
            option, proto.OptionReply.SERVER, proto.encode_server_name(self._export.name)
        )
        await self._reply(option, proto.OptionReply.ACK)

    async def _answer_info(self, option: proto.OptionHeader, data: bytes) -> bool:
        try:
            wanted = proto.decode_info_request(data)
        except proto.NbdProtocolError as error:
            await self._reply(option, proto.OptionReply.ERR_INVALID, str(error).encode())
            return False
        if not self._serves_export(wanted.name):
            text = f"no such export; this socket serves {self._export.name!r}"
            await self._reply(option, proto.OptionReply.ERR_UNKNOWN, text.encode())
            return False
        export = proto.encode_info(proto.Info.EXPORT, self._export.describe().pack())
        await self._reply(option, proto.OptionReply.INFO, export)
        if proto.Info.NAME in wanted.info_types:
            name = proto.encode_info(proto.Info.NAME, self._export.name.encode())
            await self._reply(option, proto.OptionReply.INFO, name)
        if proto.Info.BLOCK_SIZE in wanted.info_types:
            sizes = proto.NbdBlockSizes(
                self._export.align_bytes, max(_PREFERRED_BLOCK_BYTES, self._export.align_bytes)
            )
            await self._reply(option, proto.OptionReply.INFO, sizes.pack())
        await self._reply(option, proto.OptionReply.ACK)
        return True

    async def _reply(
        self, option: proto.OptionHeader, reply: proto.OptionReply, data: bytes = b""
    ) -> None:
        await self._stream.send(proto.encode_option_reply(option.option, reply, data))

    def _serves_export(self, name: str) -> bool:
        return name in ("", self._export.name)
