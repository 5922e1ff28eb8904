"""A synchronous client of the control socket. It imports little, so that `mdcadm` starts fast.

>>> with Client(socket_path()) as client:
...     status = client.query(Verb.STATUS, NoArgs(), ClusterStatus)
"""

import _socket as socket  # Importing `socket` would add 10 % to the start-up time.
import errno
import os
import time
from collections.abc import Callable, Iterator
from typing import Final

from mdcluster.control import errors, protocol
from mdcluster.control.json_records import from_json
from mdcluster.control.verbs import Args, ChangeArgs, EventsArgs, Verb, build_request, parse_args
from mdcluster.core.model.reasons import Code, Refusal, ReplyState

CONNECT_TIMEOUT_S = 2.0
RETRY_S = 0.25
RECONNECT_TIMEOUT_S = 60.0
"""How long to try to reconnect. A daemon can take 10 s to stop, and longer to start under load."""
WAIT_VERB_TIMEOUT_FACTOR = 10
"""`mdcadm --wait` tries to reconnect this many times longer, since it may have run for days."""

ProgressCallback = Callable[[protocol.Reply], None]


def socket_path(option: str | None = None) -> str:
    """Return the socket path from `option`, else from the environment, else the default."""
    return option or os.environ.get(protocol.SOCKET_ENV) or protocol.SOCKET_PATH


_LOCAL_REFUSAL_CODES: Final = (Code.NO_WRITER, Code.UNAVAILABLE)
"""Refusals made without asking the writer, which may have accepted an earlier attempt."""
OUTCOME_UNKNOWN_ADVICE: Final = (
    "the request was sent before the connection was lost, so the change may have been made; "
    "check mdcadm --history before you retry"
)


class RefusedError(errors.ControlError):
    def __init__(self, verb: Verb, refusal: Refusal) -> None:
        self.verb = verb
        cause = refusal.cause or f"{verb}: refused without a reason"
        super().__init__(refusal._replace(cause=cause))
        self.code = str(refusal.code)


def _shows_older_daemon(reply: protocol.Reply, verb: Verb, args: Args) -> bool:
    """Return whether the daemon could not parse a request that is valid in this version."""
    if reply.code != Code.BAD_REQUEST:
        return False
    try:
        parse_args(build_request(reply.id, verb, args))
    except errors.ProtocolError:
        return False
    return True


class Client:
    """A connection to the daemon, opened by the first request. It is not thread-safe.

    `silence_timeout_s` limits how long the daemon may stay silent while a reply is due. After a
    lost connection, a request is retried until `reconnect_timeout_s` after the last data received.
    """

    def __init__(
        self,
        path: str | os.PathLike[str],
        *,
        silence_timeout_s: float = protocol.SILENCE_MAX_S,
        reconnect_timeout_s: float = RECONNECT_TIMEOUT_S,
    ) -> None:
        self.path = os.fspath(path)
        self._silence_timeout_s = silence_timeout_s
        self._reconnect_timeout_s = reconnect_timeout_s
        self._last_received_s = 0.0
        self._socket: socket.socket | None = None
        self._buffer = bytearray()
        self._last_id = protocol.NO_ID

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
        self._socket = None
        self._buffer.clear()

    def query[T](
        self, verb: Verb, args: Args, data: type[T], progress: ProgressCallback | None = None
    ) -> T:
        """Send a request, and return the data of its final reply as an instance of `data`."""
        reply = self.call(verb, args, progress)
        return from_json(data, reply.data, f"answer to {verb}", strict=False)

    def call(
        self,
        verb: Verb,
        args: Args,
        progress: ProgressCallback | None = None,
        *,
        dry_run: bool = False,
    ) -> protocol.Reply:
        """Send a request and return its final `done` reply, or raise RefusedError.

        `progress` is called with every `waiting` reply. With `dry_run`, nothing is changed and the
        reply holds a `DryRunData`. A change that is retried after a lost connection keeps its
        proposal ID, so it never runs twice. Other failures raise `ControlError`.
        """
        lost: errors.ConnectionLostError | None = None
        is_change = isinstance(args, ChangeArgs) and not dry_run
        timeout_s = self._reconnect_timeout_s * (
            WAIT_VERB_TIMEOUT_FACTOR if verb is Verb.WAIT else 1
        )
        self._last_received_s = time.monotonic()
        while True:
            try:
                return self._send_and_await_reply(verb, args, progress, dry_run)
            except RefusedError as error:
                if lost is None or not is_change or error.code not in _LOCAL_REFUSAL_CODES:
                    raise
                reason = Refusal(Code.OUTCOME_UNKNOWN, error.refusal.cause, OUTCOME_UNKNOWN_ADVICE)
                raise RefusedError(verb, reason) from None
            except errors.NoDaemonError:
                self.close()
                if lost is None:  # The request was never sent, so there is nothing to retry.
                    raise
            except errors.ConnectionLostError as error:
                self.close()
                lost = error
                if isinstance(error, errors.DaemonSilentError) or verb is Verb.FENCE_DRILL:
                    break  # A repeated drill would fence the node again.
            if time.monotonic() - self._last_received_s >= timeout_s:
                break
            time.sleep(RETRY_S)
        assert lost is not None
        if is_change:
            raise errors.ConnectionLostError(
                f"{lost}; the change may have been made; check mdcadm --history before you retry"
            )
        raise lost

    def events(self, kinds: tuple[str, ...] = ()) -> Iterator[protocol.EventLine]:
        """Yield events as they arrive. Raise `ConnectionLostError` when the daemon hangs up."""
        number = self._send(Verb.EVENTS, EventsArgs(kinds))
        while True:
            answer = self._receive()
            if isinstance(answer, protocol.EventLine):
                yield answer
            elif answer.id in (number, protocol.NO_ID) and answer.final:
                self._raise_if_refused(Verb.EVENTS, answer)
                return

    def subscribe(self, kinds: tuple[str, ...] = ()) -> None:
        """Subscribe to events, which `read_messages` returns. Prefer a dedicated connection."""
        self._send(Verb.EVENTS, EventsArgs(kinds))

    def fileno(self) -> int:
        """Return a descriptor for `select`, readable when `read_messages` would not block."""
        return self._ensure_connected().fileno()

    def read_messages(self) -> list[protocol.Reply | protocol.EventLine]:
        """Read the socket once and return all complete messages, or raise `ConnectionLostError`."""
        self._buffer += self._read()
        *lines, rest = self._buffer.split(b"\n")
        self._buffer = bytearray(rest)
        return [protocol.decode_daemon_line(bytes(line)) for line in lines]

    def _send_and_await_reply(
        self, verb: Verb, args: Args, progress: ProgressCallback | None, dry_run: bool
    ) -> protocol.Reply:
        number = self._send(verb, args, dry_run)
        while True:
            answer = self._receive()
            if isinstance(answer, protocol.EventLine) or answer.id not in (number, protocol.NO_ID):
                continue
            if answer.id == number and _shows_older_daemon(answer, verb, args):
                cause = "the running daemon is too old for this command"
                raise RefusedError(verb, Refusal(Code.BAD_REQUEST, cause, "upgrade and restart it"))
            if answer.final:
                return self._raise_if_refused(verb, answer)
            if progress is not None:
                progress(answer)

    def _raise_if_refused(self, verb: Verb, reply: protocol.Reply) -> protocol.Reply:
        if reply.state is ReplyState.REFUSED:
            raise RefusedError(verb, reply.refusal)
        return reply

    def _send(self, verb: Verb, args: Args, dry_run: bool = False) -> int:
        self._last_id += 1
        line = protocol.encode(build_request(self._last_id, verb, args, dry_run=dry_run))
        try:
            self._ensure_connected().sendall(line)
        except OSError as error:
            if error.errno not in (errno.EPIPE, errno.ECONNRESET):
                raise errors.ConnectionLostError(
                    f"cannot send to the daemon on {self.path}: {error}"
                ) from None
            # The daemon has hung up. If it sent a refusal first, the next read returns that reply.
        return self._last_id

    def _receive(self) -> protocol.Reply | protocol.EventLine:
        while (end := self._buffer.find(b"\n")) < 0:
            self._buffer += self._read()
        line = bytes(self._buffer[:end])
        del self._buffer[: end + 1]
        return protocol.decode_daemon_line(line)

    def _read(self) -> bytes:
        if len(self._buffer) > protocol.LINE_MAX_BYTES:
            raise errors.ProtocolError(
                f"the daemon sent a line of more than {protocol.LINE_MAX_BYTES} bytes"
            )
        try:
            data = self._ensure_connected().recv(65536)
        except TimeoutError:
            raise errors.DaemonSilentError(
                f"the daemon on {self.path} has been silent for {self._silence_timeout_s:g} s: "
                "it is frozen or overloaded"
            ) from None
        except OSError as error:
            raise errors.ConnectionLostError(
                f"lost the connection to the daemon on {self.path}: {error.strerror}"
            ) from None
        if not data:
            raise errors.ConnectionLostError(
                f"the daemon on {self.path} closed the connection without an answer"
            )
        self._last_received_s = time.monotonic()
        return data

    def _ensure_connected(self) -> socket.socket:
        if self._socket is None:
            self._socket = self._connect()
        return self._socket

    def _connect(self) -> socket.socket:
        sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        sock.settimeout(CONNECT_TIMEOUT_S)
        try:
            sock.connect(self.path)
        except OSError as error:
            sock.close()
            raise errors.NoDaemonError(self._describe_connect_error(error)) from None
        sock.settimeout(self._silence_timeout_s)
        return sock

    def _describe_connect_error(self, error: OSError) -> str:
        if isinstance(error, FileNotFoundError | ConnectionRefusedError):
            is_default = self.path == protocol.SOCKET_PATH
            start = "start it (systemctl start mdclusterd)" if is_default else "start that daemon"
            return (
                f"no daemon listens on {self.path}; {start}, "
                f"or name another socket with --socket or {protocol.SOCKET_ENV}"
            )
        if isinstance(error, PermissionError):
            return f"no permission to connect to {self.path}; run this as root"
        if isinstance(error, TimeoutError | BlockingIOError):
            return (
                f"the daemon on {self.path} is not accepting connections: it is frozen or "
                "overloaded"
            )
        return f"cannot connect to {self.path}: {error.strerror or error}"
