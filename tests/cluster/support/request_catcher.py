"""Helpers that capture a request of mdcadm and send it to a daemon again."""

import signal
import socket
import subprocess
from pathlib import Path

from mdcluster.control.protocol import decode_daemon_line
from tests.cluster.support.harness import TIMEOUT_S, Daemon


class RequestCatcher:
    """A fake control socket that captures one request from mdcadm, and then kills the client."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._server = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self._server.bind(str(path))
        self._server.listen(1)
        self._server.settimeout(TIMEOUT_S)

    def catch(self, client: subprocess.Popen[bytes]) -> bytes:
        """Return the client's request, after killing the client without a reply."""
        with self._server, self._server.accept()[0] as connection:
            connection.settimeout(TIMEOUT_S)
            line = b""
            while not line.endswith(b"\n"):
                line += connection.recv(65536)
            client.kill()
            assert client.wait(TIMEOUT_S) == -signal.SIGKILL
        return line


def send_again(daemon: Daemon, line: bytes) -> tuple[str, str]:
    """Resend a request with its original proposal ID. Return the final reply's state and text."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as sock:
        sock.settimeout(TIMEOUT_S)
        sock.connect(str(daemon.socket))
        sock.sendall(line)
        for answer in map(decode_daemon_line, sock.makefile("rb")):
            state = getattr(answer, "state", "waiting")
            if state != "waiting":
                return str(state), str(getattr(answer, "text", ""))
    raise AssertionError("no final answer")
