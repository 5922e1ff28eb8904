"""The host's connection to the agent in a guest. Any thread may send requests."""

import itertools
import socket
import threading
from concurrent.futures import Future
from concurrent.futures import TimeoutError as FutureTimeoutError
from contextlib import suppress

from tests.vm.lab.accelerator import uses_uml
from tests.vm.lab.errors import GuestDeadError, LabError, LabTimeoutError
from tests.vm.standalone.frames import FrameError, Message, Reader, pack, to_base64

UML_PART_BYTES = 1024
"""A serial line of User-Mode Linux stops for good once its buffer of 4 KiB has been full."""
UML_UNREAD_MAX_BYTES = 3 * 1024


class Channel:
    """The connection for one boot of a guest. It is never reopened."""

    def __init__(self, guest: str, connection: socket.socket) -> None:
        self._guest = guest
        self._connection = connection
        self._ids = itertools.count(1)
        self._lock = threading.Lock()
        self._sending = threading.Lock()
        self._sending_parts = threading.Lock()
        self._pacing = threading.Lock()
        self._unread_bytes = 0  # an upper bound of the data that waits in a serial line
        self._waiting: dict[int, Future[Message]] = {}
        self._close_reason = ""
        self._hello = threading.Event()
        self._thread = threading.Thread(target=self._read, name=f"{guest}-agent", daemon=True)
        self._thread.start()

    def wait_hello(self, timeout_s: float) -> bool:
        """Wait until the agent is ready or the channel closes. Return False after the timeout."""
        return self._hello.wait(timeout_s)

    @property
    def close_reason(self) -> str:
        """The reason why the channel was closed, or "" while it is open."""
        return self._close_reason

    def call(self, message: Message, timeout_s: float) -> Message:
        """Send a request to the agent and return its answer."""
        number = next(self._ids)
        answer: Future[Message] = Future()
        with self._lock:
            if self._close_reason:
                raise GuestDeadError(f"{self._guest}: {self._close_reason}")
            self._waiting[number] = answer
        try:
            frame = pack({**message, "id": number})
            if len(frame) > 2 * UML_PART_BYTES and uses_uml():
                self._send_in_parts(frame, timeout_s)
            elif uses_uml() and "paces" not in message:
                self._send_paced(frame, timeout_s)
            else:
                self._send(frame, timeout_s)
            found = answer.result(timeout_s)
        except FutureTimeoutError:
            raise LabTimeoutError(
                f"{self._guest}: no answer to {message['do']} in {timeout_s:.0f} s"
            ) from None
        finally:
            with self._lock:
                self._waiting.pop(number, None)
        if "error" in found:
            raise LabError(f"{self._guest}: {message['do']}: {found['error']}")
        return found

    def _send_paced(self, frame: bytes, timeout_s: float) -> None:
        """An answer proves that the agent has read all earlier requests."""
        self._hello.wait(timeout_s)  # Until the agent has set up the line, it would echo.
        with self._pacing:
            if self._unread_bytes + len(frame) > UML_UNREAD_MAX_BYTES:
                self.call({"do": "clock", "paces": True}, timeout_s)
                self._unread_bytes = 0
            self._unread_bytes += len(frame)
            self._send(frame, timeout_s)

    def _send_in_parts(self, frame: bytes, timeout_s: float) -> None:
        with self._sending_parts:
            for at in range(0, len(frame), UML_PART_BYTES):
                part = to_base64(frame[at : at + UML_PART_BYTES])
                self.call({"do": "part", "data": part}, timeout_s)

    def _send(self, data: bytes, timeout_s: float) -> None:
        """Send a whole frame. A timeout closes the channel, as the frame may be incomplete."""
        try:
            with self._sending:
                self._connection.settimeout(timeout_s)
                self._connection.sendall(data)
        except TimeoutError:
            self.close("it took no more requests")
            raise LabTimeoutError(f"{self._guest}: takes no more requests") from None
        except OSError as error:
            raise GuestDeadError(f"{self._guest}: {error}") from error

    def close(self, why: str) -> None:
        """Fail all pending and future requests with `GuestDeadError` and this reason."""
        with self._lock:
            self._close_reason = self._close_reason or why
            waiting, self._waiting = self._waiting, {}
        with suppress(OSError):
            self._connection.shutdown(socket.SHUT_RDWR)
        self._hello.set()
        for answer in waiting.values():
            answer.set_exception(GuestDeadError(f"{self._guest}: {why}"))

    def _read(self) -> None:
        reader = Reader()
        why = "the guest has ended"
        try:
            while data := self._recv():
                for message in reader.feed(data):
                    self._dispatch(message)
        except (OSError, FrameError) as error:
            why = f"lost its agent: {error}"
        self.close(why)
        self._connection.close()

    def _recv(self) -> bytes:
        while True:
            with suppress(TimeoutError):
                return self._connection.recv(1 << 16)

    def _dispatch(self, message: Message) -> None:
        if "hello" in message:
            if self._hello.is_set():
                raise FrameError("the agent was started again")
            self._hello.set()
            return
        with self._lock:
            answer = self._waiting.pop(message.get("id", 0), None)
        if answer is not None:
            answer.set_result(message)
