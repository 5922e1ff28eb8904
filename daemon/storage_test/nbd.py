"""The scratch array on the embedded driver, through a minimal NBD client. Calls block."""

import errno
import os
import socket
from urllib.parse import unquote, urlsplit

from mdcluster.daemon.storage_test.marked import MarkMissingError
from mdcluster.md.embedded.nbd import protocol as nbd
from mdcluster.md.embedded.nbd import wire
from mdcluster.metadata.superblock import BLOCK


class MarkedExport:
    """A connection to an export whose first block was `mark`. Failed I/O raises OSError."""

    def __init__(self, uri: str, mark: bytes) -> None:
        parts = urlsplit(uri)
        name = unquote(parts.path[1:]).encode()
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.connect(unquote(parts.query.removeprefix("socket=")))
        self._receive(wire.GREETING.size)
        flags = nbd.HandshakeFlag.FIXED_NEWSTYLE | nbd.HandshakeFlag.NO_ZEROES
        option = wire.OPTION.pack(wire.OPTION_MAGIC, nbd.NbdOption.EXPORT_NAME, len(name))
        self._socket.sendall(wire.CLIENT_FLAGS.pack(flags) + option + name)
        self._receive(wire.EXPORT.size)
        if self.read(0) != mark:
            raise MarkMissingError(uri)

    def close(self) -> None:
        self._socket.close()

    def read(self, block: int) -> bytes:
        self._request(nbd.NbdCommand.READ, 0, block, b"")
        return self._receive(BLOCK)

    def write(self, block: int, data: bytes) -> None:
        self._request(nbd.NbdCommand.WRITE, nbd.CommandFlag.FUA, block, data)

    def _request(self, command: nbd.NbdCommand, flags: int, block: int, data: bytes) -> None:
        self._socket.sendall(nbd.NbdRequest(command, 0, block * BLOCK, BLOCK, flags).pack() + data)
        _, number, _ = wire.REPLY.unpack(self._receive(wire.REPLY.size))
        if number:
            raise OSError(number, os.strerror(number))

    def _receive(self, length_bytes: int) -> bytes:
        data = self._socket.recv(length_bytes, socket.MSG_WAITALL)
        if len(data) < length_bytes:
            raise OSError(errno.ECONNRESET, "the array has stopped")
        return data
