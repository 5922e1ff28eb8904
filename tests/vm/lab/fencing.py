"""The host's side of the fence device, which cuts a guest's power at another guest's request.

Each guest reaches the device through its own virtio-serial port, as a real power switch has its
own network. The device answers only once the action is complete: after "off", the guest's QEMU has
been reaped. Tests can make the device misbehave (`FenceMode`).
"""

import enum
import socket
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field

from tests.vm.lab.errors import LabError
from tests.vm.lab.guest import Guest
from tests.vm.standalone.frames import FrameError, Message, Reader, pack

ACTIONS = ("off", "on", "reboot", "status")


class FenceMode(enum.Enum):
    """How the fence device behaves."""

    WORKS = enum.auto()
    FAILS = enum.auto()
    """The device reports an error and does nothing."""
    SILENT = enum.auto()
    """The device does nothing and does not answer."""
    LIES = enum.auto()
    """The device reports success but does nothing."""


@dataclass(frozen=True, slots=True)
class FenceRequest:
    """A request to the fence device. `by` is the guest that sent it."""

    by: str
    action: str
    target: str
    at_s: float = field(default_factory=time.monotonic, compare=False)


class FenceDevice:
    """The power switch for all guests of a lab."""

    def __init__(self, guests: Mapping[str, Guest]) -> None:
        self._guests = guests
        self.mode = FenceMode.WORKS
        self.requests: list[FenceRequest] = []
        """All requests received so far, oldest first."""
        self._action_lock = threading.Lock()

    def reset(self) -> None:
        """Make the device work again and clear its record of requests."""
        self.mode = FenceMode.WORKS
        self.requests.clear()

    def serve(self, guest: str, connection: socket.socket) -> None:
        """Start a thread that answers this guest's requests until the connection closes."""
        work: Callable[[], None] = lambda: self._serve(guest, connection)  # noqa: E731
        threading.Thread(target=work, name=f"{guest}-fence", daemon=True).start()

    def _serve(self, guest: str, connection: socket.socket) -> None:
        reader = Reader()
        with connection, suppress(OSError, FrameError):
            while data := connection.recv(1 << 16):
                for message in reader.feed(data):
                    answer = self.answer(guest, message)
                    if answer is not None:
                        connection.sendall(pack({"id": message.get("id"), **answer}))

    def answer(self, by: str, message: Message) -> Message | None:
        """Carry out a request and return the reply, or None if the device stays silent."""
        asked = FenceRequest(by, str(message.get("action")), str(message.get("target")))
        self.requests.append(asked)
        if asked.action not in ACTIONS or asked.target not in self._guests:
            return {"ok": False, "why": f"no action {asked.action} for {asked.target}"}
        if self.mode is FenceMode.SILENT:
            return None
        if self.mode is FenceMode.FAILS:
            return {"ok": False, "why": "the fence device is out of order"}
        if self.mode is FenceMode.LIES and asked.action != "status":
            return {"ok": True, "on": asked.action != "off"}
        with self._action_lock:
            return self._do(asked.action, self._guests[asked.target])

    def _do(self, action: str, target: Guest) -> Message:
        try:
            if action in ("off", "reboot"):
                target.power_cut()
            if action in ("on", "reboot") and not target.alive:
                target.start()
        except LabError as error:
            return {"ok": False, "why": str(error)}
        return {"ok": True, "on": target.alive}
