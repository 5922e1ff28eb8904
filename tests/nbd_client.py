"""A small NBD client for Unix sockets, which plays the application in tests and benchmarks.

Any number of coroutines may share one `NbdClient`, which limits the requests in flight. The client
uses the fixed newstyle handshake and simple replies, so it works with other NBD servers too.

    client = await NbdClient.connect(Path("/run/mdcluster/r1.nbd"), "r1")
    await client.write(0, b"x" * 4096, fua=True)
    data = await client.read(0, 4096)
    await client.close()
"""

import asyncio
import os
import socket
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from mdcluster.md.embedded.nbd import protocol as proto
from mdcluster.md.embedded.nbd.protocol import (
    CommandFlag,
    ExportFlag,
    ExportInfo,
    HandshakeFlag,
    Info,
    InfoRequest,
    NbdCommand,
    NbdError,
    NbdOption,
    NbdProtocolError,
    NbdRequest,
    OptionReply,
)
from mdcluster.md.embedded.nbd.socket import StreamSocket
from tests.support import nbd_codec
from tests.timings import TIMEOUT_S

_INFO_REPLIES_MAX: Final = 64
_COOKIE_MASK: Final = (1 << 64) - 1


class NbdConnectError(NbdError):
    """The server cannot be reached, or has refused the export."""


class NbdDisconnectedError(NbdError):
    """The connection ended. Unanswered requests may or may not have been executed."""


class NbdRequestError(NbdError, OSError):
    """The server answered a request with the error in `errno`."""


@dataclass(slots=True)
class _PendingRequest:
    """An unanswered request: the buffer for its reply, and the future that its caller awaits."""

    buffer: memoryview
    done: asyncio.Future[None]


class NbdClient:
    """One connection to an export, created by `connect`. As a context manager, it closes itself."""

    def __init__(self, stream: StreamSocket, export: ExportInfo, requests_max: int) -> None:
        """Use `connect` instead. `stream` must have just completed the handshake."""
        self._stream = stream
        self._export = export
        self._slots = asyncio.Semaphore(requests_max)
        self._pending: dict[int, _PendingRequest] = {}
        self._cookie = 0
        self._disconnect_reason: str | None = None
        self._reader = asyncio.create_task(self._read_replies())

    @classmethod
    async def connect(
        cls, path: Path, export: str = "", *, requests_max: int = 64, timeout_s: float = TIMEOUT_S
    ) -> Self:
        """Connect and complete the handshake within `timeout_s`, or raise NbdConnectError."""
        sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        stream = StreamSocket(sock)
        try:
            async with asyncio.timeout(timeout_s):
                await asyncio.get_running_loop().sock_connect(sock, str(path))
                agreed = await _negotiate(stream, export)
            return cls(stream, agreed, requests_max)
        except (OSError, NbdProtocolError, asyncio.IncompleteReadError) as error:
            stream.close()
            why = str(error) or type(error).__name__
            raise NbdConnectError(f"no NBD session on {path}, export {export!r}: {why}") from error
        except NbdConnectError, asyncio.CancelledError:
            stream.close()
            raise

    @property
    def size_bytes(self) -> int:
        """The size of the export at the time of the handshake."""
        return self._export.size_bytes

    @property
    def flags(self) -> ExportFlag:
        return self._export.flags

    @property
    def read_only(self) -> bool:
        return bool(self._export.flags & ExportFlag.READ_ONLY)

    async def read(self, offset_bytes: int, length_bytes: int) -> memoryview:
        """Read a range. Like every request, this raises NbdRequestError or NbdDisconnectedError."""
        if length_bytes > proto.PAYLOAD_MAX_BYTES:
            raise ValueError(f"a read of {length_bytes} bytes; split it")
        data = memoryview(bytearray(length_bytes))
        await self._request(NbdCommand.READ, offset_bytes, length_bytes, buffer=data)
        return data.toreadonly()

    async def write(
        self, offset_bytes: int, data: bytes | bytearray | memoryview, *, fua: bool = False
    ) -> None:
        """Write `data`. With `fua`, the data is durable when the call returns."""
        if len(data) > proto.PAYLOAD_MAX_BYTES:
            raise ValueError(f"a write of {len(data)} bytes; split it")
        await self._request(NbdCommand.WRITE, offset_bytes, len(data), payload=data, fua=fua)

    async def flush(self) -> None:
        """Make all completed writes durable."""
        await self._request(NbdCommand.FLUSH, 0, 0)

    async def trim(self, offset_bytes: int, length_bytes: int, *, fua: bool = False) -> None:
        """Tell the server that the data in the range is no longer needed."""
        await self._request(NbdCommand.TRIM, offset_bytes, length_bytes, fua=fua)

    async def write_zeroes(
        self, offset_bytes: int, length_bytes: int, *, fua: bool = False
    ) -> None:
        """Zero the range without sending a payload."""
        await self._request(NbdCommand.WRITE_ZEROES, offset_bytes, length_bytes, fua=fua)

    async def close(self, timeout_s: float = 10.0) -> None:
        """Disconnect cleanly, letting the server answer the requests in flight. Ignore errors.

        Abort the connection after `timeout_s`, for example if a write is suspended.
        """
        with suppress(OSError, TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._stream.send(NbdRequest(NbdCommand.DISCONNECT, 0).pack())
                await asyncio.wait([self._reader])
        await self.abort()

    async def abort(self) -> None:
        """Break the connection at once, as a crashing client would."""
        self._stream.shutdown()
        await asyncio.wait([self._reader])
        self._stream.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _request(
        self,
        command: NbdCommand,
        offset_bytes: int,
        length_bytes: int,
        *,
        payload: bytes | bytearray | memoryview = b"",
        buffer: memoryview | None = None,
        fua: bool = False,
    ) -> None:
        await self._slots.acquire()
        if self._disconnect_reason is not None:
            self._slots.release()
            raise NbdDisconnectedError(self._disconnect_reason)
        self._cookie = cookie = (self._cookie + 1) & _COOKIE_MASK
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._pending[cookie] = _PendingRequest(memoryview(b"") if buffer is None else buffer, done)
        flags = CommandFlag.FUA if fua else CommandFlag(0)
        request = NbdRequest(command, cookie, offset_bytes, length_bytes, flags)
        try:
            await self._stream.send(request.pack(), payload)
        except OSError:
            self._stream.shutdown()  # `_read_replies` then sees EOF and fails all pending requests.
        except asyncio.CancelledError:
            if self._pending.pop(cookie, None) is not None:  # No reply will free an unsent request.
                self._slots.release()
            raise
        await done

    async def _read_replies(self) -> None:
        try:
            while True:
                await self._read_reply()
        except asyncio.IncompleteReadError:
            self._disconnect_reason = "the NBD server ended the connection"
        except (OSError, NbdProtocolError) as error:
            self._disconnect_reason = f"the NBD connection broke: {error}"
        self._stream.shutdown()
        for pending in self._pending.values():
            self._slots.release()
            if not pending.done.done():
                pending.done.set_exception(NbdDisconnectedError(self._disconnect_reason))
        self._pending.clear()

    async def _read_reply(self) -> None:
        reply = nbd_codec.decode_reply(await self._stream.receive(nbd_codec.REPLY_BYTES))
        pending = self._pending.get(reply.cookie)
        if pending is None:
            raise NbdProtocolError(f"a reply to a request never made (cookie {reply.cookie})")
        if reply.error == 0:
            await self._stream.receive_into(pending.buffer)
        del self._pending[reply.cookie]
        self._slots.release()
        if pending.done.done():  # The caller was cancelled.
            return
        if reply.error:
            pending.done.set_exception(NbdRequestError(reply.error, os.strerror(reply.error)))
        else:
            pending.done.set_result(None)


async def _negotiate(stream: StreamSocket, name: str) -> ExportInfo:
    """Run the handshake with NBD_OPT_GO, and return the export's size and flags."""
    offered = nbd_codec.decode_greeting(await stream.receive(nbd_codec.GREETING_BYTES))
    wanted = HandshakeFlag.FIXED_NEWSTYLE | HandshakeFlag.NO_ZEROES
    await stream.send(nbd_codec.encode_client_flags(offered & wanted))
    await stream.send(nbd_codec.encode_option(NbdOption.GO, InfoRequest(name).pack()))
    export: ExportInfo | None = None
    for _ in range(_INFO_REPLIES_MAX):
        header = nbd_codec.decode_option_reply(
            await stream.receive(nbd_codec.OPTION_REPLY_HEADER_BYTES)
        )
        data = await stream.receive(header.length_bytes)
        if header.option != NbdOption.GO:
            raise NbdProtocolError(f"a reply to option {header.option}, which was not sent")
        if header.reply == OptionReply.ACK and export is not None:
            return export
        if header.reply != OptionReply.INFO:
            text = data.decode(errors="replace")
            raise NbdConnectError(f"export {name!r} refused ({header.reply:#x}): {text}")
        if data[:2] == proto.encode_info(Info.EXPORT, b""):
            export = nbd_codec.decode_export(data[2:])
    raise NbdProtocolError("the server never ended its information")
