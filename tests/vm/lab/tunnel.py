"""Forwarding of a Unix socket on the host to a Unix socket in a guest, through the guest's agent.

>>> Client(guest.tunnel("/run/mdcluster/control.sock"))
"""

import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from tests.vm.lab.errors import LabError
from tests.vm.standalone.frames import Message, from_base64, to_base64

RECEIVE_S = 5.0
"""How long one receive request waits for data in the guest before it is repeated."""
PIECE_BYTES = 1 << 16
AgentCall = Callable[[Message, float], Message]


class Tunnel:
    """A listening socket on the host. A forwarded connection ends when either side closes it."""

    def __init__(self, path: Path, target: str, call_agent: AgentCall) -> None:
        """Listen at `path`. Each client gets a new connection to `target` in the guest."""
        self.path = path
        self._target = target
        self._call_agent = call_agent
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(str(path))
        self._listener.listen()
        threading.Thread(target=self._accept, name=f"tunnel {path.name}", daemon=True).start()

    def close(self) -> None:
        with suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self.path.unlink(missing_ok=True)

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                near = self._listener.accept()[0]
                threading.Thread(target=self._serve, args=(near,), daemon=True).start()

    def _serve(self, near: socket.socket) -> None:
        """Forward data to the guest in this thread, and start a thread for the other direction."""
        with near, suppress(OSError, LabError):
            stream = self._call_agent({"do": "connect", "path": self._target}, 0.0)["stream"]
            threading.Thread(
                target=self._forward_from_guest, args=(near, stream), daemon=True
            ).start()
            try:
                while data := near.recv(PIECE_BYTES):
                    self._call_agent({"do": "send", "stream": stream, "data": to_base64(data)}, 0.0)
            finally:
                self._call_agent({"do": "hang_up", "stream": stream}, 0.0)

    def _forward_from_guest(self, near: socket.socket, stream: int) -> None:
        receive: Message = {"do": "receive", "stream": stream, "timeout_s": RECEIVE_S}
        with suppress(OSError, LabError):
            while True:
                answer = self._call_agent(receive, RECEIVE_S)
                if answer["data"] is None:
                    continue
                data = from_base64(answer["data"])
                if not data:
                    break
                near.sendall(data)
        with suppress(OSError):
            near.shutdown(socket.SHUT_RDWR)
