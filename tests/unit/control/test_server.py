"""The control server and client over a Unix socket: replies, events, limits, retries, bad peers."""

import asyncio
import contextlib
import json
import os
import random
import socket
import stat
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from mdcluster.control import client as client_module
from mdcluster.control.arrays import ArrayDetail, SyncInfo, WaitResult
from mdcluster.control.client import Client, RefusedError, socket_path
from mdcluster.control.errors import (
    ConnectionLostError,
    DaemonSilentError,
    NoDaemonError,
    ProtocolError,
    SocketInUseError,
)
from mdcluster.control.json_records import from_json, to_json
from mdcluster.control.protocol import (
    CLIENTS_MAX,
    LINE_MAX_BYTES,
    NO_ID,
    OPEN_REQUESTS_MAX,
    EventLine,
    Reply,
    ReplyState,
    Request,
    decode_daemon_line,
    encode,
)
from mdcluster.control.server import ControlServer, ReplySink
from mdcluster.control.verbs import ArrayArgs, NoArgs, NodeArgs, StopArgs, Verb
from mdcluster.core.model.reasons import Code, Refusal
from tests.unit.control.fake import FakeDaemon, canned_handler
from tests.unit.control.samples import DETAIL, SYNC
from tests.unit.limits import LIMIT_S

WAIT_MAX_S = LIMIT_S


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "control.sock"


async def done(request: Request, sink: ReplySink) -> None:
    sink.done("fine", {"verb": request.verb})


@contextlib.asynccontextmanager
async def serving(
    path: Path,
    handler: Callable[[Request, ReplySink], Awaitable[None]] = done,
    keepalive_s: float = 5.0,
) -> AsyncIterator[ControlServer]:
    server = ControlServer(path, handler, keepalive_s=keepalive_s)
    await server.start()
    try:
        yield server
    finally:
        await server.close()


class RawClient:
    """A raw connection, for sending lines that the real client would never send."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    @classmethod
    async def connect(cls, path: Path) -> RawClient:
        return cls(*await asyncio.open_unix_connection(path, limit=2 * LINE_MAX_BYTES))

    def send(self, number: int, verb: str, **args: Any) -> None:
        self.writer.write(encode(Request(number, verb, args)))

    async def receive(self) -> Reply | EventLine | None:
        async with asyncio.timeout(WAIT_MAX_S):
            line = await self.reader.readline()
        return decode_daemon_line(line) if line else None

    def close(self) -> None:
        self.writer.close()


# --- client and server together ----------------------------------------------------------


def test_a_request_and_its_typed_answer(path: Path) -> None:
    with FakeDaemon(path, canned_handler({"detail": DETAIL})) as daemon, Client(path) as client:
        assert client.query(Verb.DETAIL, ArrayArgs("data"), ArrayDetail) == DETAIL
        assert client.query(Verb.DETAIL, ArrayArgs("data"), ArrayDetail) == DETAIL
    assert [request.id for request in daemon.requests] == [1, 2]


def test_waiting_replies_come_before_the_final_one(path: Path) -> None:
    async def wait(request: Request, sink: ReplySink) -> None:
        sink.waiting("recover", SYNC)
        sink.waiting("the last window")
        sink.done("", WaitResult(True))

    seen: list[Reply] = []
    with FakeDaemon(path, wait), Client(path) as client:
        waited = client.query(Verb.WAIT, ArrayArgs("data"), WaitResult, seen.append)
    assert waited == WaitResult(True)
    assert [reply.text for reply in seen] == ["recover", "the last window"]
    assert from_json(SyncInfo, seen[0].data, "wait") == SYNC


def test_a_refusal_is_an_error_with_the_reason(path: Path) -> None:
    with (
        FakeDaemon(path, canned_handler({"stop": ["array data is in use on node b"]})),
        Client(path) as client,
        pytest.raises(RefusedError, match="in use on node b"),
    ):
        client.call(Verb.STOP, StopArgs("p1", "data"))


def test_answers_that_do_not_fit_are_errors(path: Path) -> None:
    with (
        FakeDaemon(path, canned_handler({"detail": {"name": 3}})),
        Client(path) as client,
        pytest.raises(ProtocolError, match=r"answer to detail\.name"),
    ):
        client.query(Verb.DETAIL, ArrayArgs("data"), ArrayDetail)


def test_events_are_streamed_by_kind(path: Path) -> None:
    with FakeDaemon(path, done) as daemon, Client(path) as client:
        stream = client.events(("writer",))
        asked = threading.Event()

        def publish() -> None:
            while not asked.is_set():
                daemon.publish("beat", n=1)
                daemon.publish("writer", node="b", term=4)
                asked.wait(0.01)

        thread = threading.Thread(target=publish)
        thread.start()
        try:
            assert next(stream) == EventLine("writer", {"node": "b", "term": 4})
        finally:
            asked.set()
            thread.join()


def test_no_daemon_is_explained(path: Path) -> None:
    with pytest.raises(NoDaemonError, match=rf"{path}; start that daemon, .* MDCLUSTER_SOCKET"):
        Client(path).call(Verb.STATUS, NoArgs())
    path.write_text("")
    with pytest.raises(NoDaemonError, match="no daemon listens"):
        Client(path).call(Verb.STATUS, NoArgs())
    with pytest.raises(NoDaemonError, match="cannot connect"):
        Client("/tmp/" + "x" * 200).call(Verb.STATUS, NoArgs())


def test_a_valid_request_that_the_daemon_cannot_parse_asks_for_its_upgrade(path: Path) -> None:
    handler = canned_handler({"transfer": [Refusal(Code.BAD_REQUEST, "unknown verb")]})
    with FakeDaemon(path, handler), Client(path) as client:
        with pytest.raises(RefusedError, match="upgrade and restart") as refused:
            client.call(Verb.TRANSFER, NodeArgs("p", "b"))
        assert refused.value.code == Code.BAD_REQUEST
        with pytest.raises(RefusedError, match="expected a unique id"):
            client.call(Verb.TRANSFER, NodeArgs("", "b"))


def test_the_socket_is_chosen_by_option_then_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("MDCLUSTER_SOCKET", raising=False)
    assert socket_path() == "/run/mdcluster/control.sock"
    monkeypatch.setenv("MDCLUSTER_SOCKET", "/tmp/env.sock")
    assert socket_path() == "/tmp/env.sock"
    assert socket_path("/tmp/option.sock") == "/tmp/option.sock"


# --- the client against a faulty daemon --------------------------------------------------


@contextlib.contextmanager
def scripted_server(path: Path, *scripts: bytes | None) -> Iterator[list[bytes]]:
    """For each script, accept a connection, read a line, send the script's bytes and close.

    A script of None sends nothing and keeps the connection open. Yield the list of lines read.
    """
    lines: list[bytes] = []
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(str(path))
    listener.listen()
    over = threading.Event()

    def serve() -> None:
        for script in scripts:
            with listener.accept()[0] as peer:
                lines.append(peer.makefile("rb").readline())
                if script is None:
                    over.wait(WAIT_MAX_S)
                else:
                    with contextlib.suppress(BrokenPipeError):  # The client may disconnect early.
                        peer.sendall(script)

    thread = threading.Thread(target=serve, daemon=True)
    thread.start()
    try:
        yield lines
    finally:
        over.set()
        thread.join(WAIT_MAX_S)
        listener.close()


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Fake the client's clock. It advances when the client sleeps or a test changes `clock[0]`."""
    now_s = [0.0]

    def sleep(seconds: float) -> None:
        now_s[0] += seconds

    monkeypatch.setattr(
        client_module, "time", SimpleNamespace(monotonic=lambda: now_s[0], sleep=sleep)
    )
    return now_s


@pytest.mark.usefixtures("clock")
def test_a_lost_request_is_sent_again_under_the_same_proposal(path: Path) -> None:
    last = encode(Reply(3, ReplyState.DONE, "once"))
    with scripted_server(path, b"", b"", last) as lines, Client(path) as client:
        assert client.call(Verb.STOP, StopArgs("p1", "data")).text == "once"
    assert [json.loads(line)["args"]["proposal"] for line in lines] == ["p1"] * 3


def test_a_lost_fence_drill_is_not_sent_again(path: Path, clock: list[float]) -> None:
    with (
        scripted_server(path, b"") as lines,
        Client(path) as client,
        pytest.raises(ConnectionLostError, match="may have been made"),
    ):
        client.call(Verb.FENCE_DRILL, NodeArgs("p1", "b"))
    assert len(lines) == 1
    assert clock[0] == 0


def test_a_daemon_that_dies_for_good_leaves_the_outcome_unknown(
    path: Path, clock: list[float]
) -> None:
    """The client first retries for `RECONNECT_TIMEOUT_S`, in case the daemon is restarting."""

    def leave(reply: Reply) -> None:
        path.unlink()

    with (
        scripted_server(path, encode(Reply(NO_ID, ReplyState.WAITING))) as lines,
        Client(path) as client,
        pytest.raises(
            ConnectionLostError, match="the change may have been made; check mdcadm --history"
        ),
    ):
        client.call(Verb.STOP, StopArgs("p1", "data"), leave)
    assert len(lines) == 1
    assert clock[0] == pytest.approx(client_module.RECONNECT_TIMEOUT_S, abs=1)


def test_a_wait_of_days_outlasts_any_number_of_restarts(path: Path, clock: list[float]) -> None:
    """Each reply resets the client's deadline for reconnecting."""
    waiting = encode(Reply(NO_ID, ReplyState.WAITING))
    restarts = 2 * client_module.WAIT_VERB_TIMEOUT_FACTOR
    done = encode(Reply(NO_ID, ReplyState.DONE, "", {"waited": True}))

    def pass_time(reply: Reply) -> None:
        clock[0] += client_module.RECONNECT_TIMEOUT_S

    with scripted_server(path, *[waiting] * restarts, done), Client(path) as client:
        client.call(Verb.WAIT, ArrayArgs("data"), pass_time)
    assert clock[0] > client_module.RECONNECT_TIMEOUT_S * restarts


def test_a_silent_daemon_is_not_waited_for_for_ever(
    path: Path,
) -> None:
    with (
        scripted_server(path, None) as lines,
        Client(path, silence_timeout_s=0.05) as client,
        pytest.raises(DaemonSilentError, match=r"silent for 0\.05 s"),
    ):
        client.call(Verb.STATUS, NoArgs())
    assert len(lines) == 1


@pytest.mark.parametrize(
    ("sent", "said"),
    [
        (b"HTTP/1.1 200 OK\r\n\r\n", "not a line of JSON"),
        (b"x" * (LINE_MAX_BYTES + 70_000), "line of more than"),
        (b'{"id": 1, "state": "perhaps"}\n', "'state'"),
    ],
)
def test_another_protocol_on_the_socket_is_an_error(path: Path, sent: bytes, said: str) -> None:
    with (
        scripted_server(path, sent),
        Client(path) as client,
        pytest.raises(ProtocolError, match=said),
    ):
        client.call(Verb.STATUS, NoArgs())


# --- the server's limits and error handling ----------------------------------------------


async def test_bad_lines_get_a_clear_error_and_the_connection_stays(path: Path) -> None:
    async with serving(path):
        peer = await RawClient.connect(path)
        for bad, number in (
            (b"rubbish\n", NO_ID),
            (b'{"id": 4, "verb": "dance"}\n', 4),
            (b'{"id": 5, "verb": "detail"}\n', 5),
        ):
            peer.writer.write(bad)
            reply = await peer.receive()
            assert isinstance(reply, Reply)
            assert (reply.id, reply.state) == (number, ReplyState.REFUSED)
            assert reply.text.startswith("bad request: ")
        peer.send(6, "status")
        assert await peer.receive() == Reply(6, ReplyState.DONE, "fine", {"verb": "status"})
        peer.close()


async def test_garbage_from_many_clients_does_no_harm(path: Path) -> None:
    dice = random.Random(7)
    async with serving(path) as server:
        for _ in range(40):
            peer = await RawClient.connect(path)
            for _ in range(dice.randrange(5)):
                good = encode(Request(dice.randrange(1, 99), dice.choice(list(Verb)), {}))
                cut = bytearray(good[: dice.randrange(len(good) + 1)])
                if cut:
                    cut[dice.randrange(len(cut))] = dice.randrange(256)
                peer.writer.write(bytes(cut) + b"\n" * dice.randrange(2))
            with contextlib.suppress(ConnectionError):
                peer.writer.write_eof()
                while await peer.receive() is not None:
                    pass
            peer.close()
        async with asyncio.timeout(WAIT_MAX_S):
            while server.client_count:  # noqa: ASYNC110  There is no event to wait for.
                await asyncio.sleep(0)
        peer = await RawClient.connect(path)
        peer.send(1, "status")
        assert await peer.receive() == Reply(1, ReplyState.DONE, "fine", {"verb": "status"})
        peer.close()


async def test_a_line_without_end_is_refused(path: Path) -> None:
    async with serving(path):
        peer = await RawClient.connect(path)
        peer.writer.write(b"x" * (LINE_MAX_BYTES + 10))
        assert await peer.receive() == Reply(
            NO_ID,
            ReplyState.REFUSED,
            f"a line of more than {LINE_MAX_BYTES} bytes",
            code="bad_request",
        )
        with contextlib.suppress(ConnectionError):
            assert await peer.receive() is None
        peer.close()


async def test_clients_are_bounded_and_a_disconnect_frees_a_slot(path: Path) -> None:
    async with serving(path) as server:
        peers = [await RawClient.connect(path) for _ in range(CLIENTS_MAX)]
        for peer in peers:
            peer.send(1, "status")
            assert await peer.receive()
        one_more = await RawClient.connect(path)
        refusal = await one_more.receive()
        assert isinstance(refusal, Reply)
        assert "too many clients" in refusal.text
        assert await one_more.receive() is None
        one_more.close()
        peers.pop().close()
        async with asyncio.timeout(WAIT_MAX_S):
            while server.client_count == CLIENTS_MAX:  # noqa: ASYNC110  No event signals this.
                await asyncio.sleep(0)
        again = await RawClient.connect(path)
        again.send(1, "status")
        assert await again.receive() == Reply(1, ReplyState.DONE, "fine", {"verb": "status"})
        for peer in (*peers, again):
            peer.close()


async def test_requests_in_flight_are_bounded(path: Path) -> None:
    go = asyncio.Event()

    async def slow(request: Request, sink: ReplySink) -> None:
        await go.wait()
        sink.done()

    async with serving(path, slow):
        peer = await RawClient.connect(path)
        for number in range(1, OPEN_REQUESTS_MAX + 2):
            peer.send(number, "status")
        refusal = await peer.receive()
        assert isinstance(refusal, Reply)
        assert (refusal.id, refusal.state) == (OPEN_REQUESTS_MAX + 1, ReplyState.REFUSED)
        peer.send(1, "status")
        twice = await peer.receive()
        assert isinstance(twice, Reply)
        assert "id 1 is already in use" in twice.text
        go.set()
        got = [await peer.receive() for _ in range(OPEN_REQUESTS_MAX)]
        assert {reply.id for reply in got if isinstance(reply, Reply)} == set(
            range(1, OPEN_REQUESTS_MAX + 1)
        )
        peer.close()


async def test_a_client_that_does_not_read_is_dropped_and_delays_nobody(
    path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with serving(path) as server:
        lazy, keen = await RawClient.connect(path), await RawClient.connect(path)
        for peer in (lazy, keen):
            peer.send(1, "events")
            first = await peer.receive()
            assert isinstance(first, Reply)
            assert first.state is ReplyState.WAITING
        lazy.reader._transport.pause_reading()  # type: ignore[attr-defined]
        got = 0
        async with asyncio.timeout(WAIT_MAX_S):
            while server.client_count == 2:
                server.publish("log", text="x" * 100_000)
                assert isinstance(await keen.receive(), EventLine)
                got += 1
        assert got < 200
        server.publish("after")
        assert await keen.receive() == EventLine("after", {})
        lazy.writer.transport.abort()
        keen.close()
    assert not [record for record in caplog.records if record.name == "asyncio"], "a line for each"


async def test_a_client_that_never_reads_leaks_no_descriptor(path: Path) -> None:
    async with serving(path, keepalive_s=0.1) as server:
        before = len(os.listdir("/proc/self/fd"))
        with socket.socket(socket.AF_UNIX) as lazy:
            lazy.connect(os.fspath(path))
            await asyncio.to_thread(lazy.sendall, b'{"id":1,"verb":"none"}\n' * 1000)
            lazy.shutdown(socket.SHUT_WR)
            async with asyncio.timeout(WAIT_MAX_S):
                while (  # noqa: ASYNC110  No event signals that a descriptor was closed.
                    server.client_count or len(os.listdir("/proc/self/fd")) > before + 1
                ):
                    await asyncio.sleep(0.01)


async def test_the_keepalive_repeats_the_last_waiting_reason(path: Path) -> None:
    async def stuck(request: Request, sink: ReplySink) -> None:
        sink.waiting("node c")
        await asyncio.Event().wait()

    async with serving(path, stuck, keepalive_s=0.01):
        peer = await RawClient.connect(path)
        peer.send(1, "why")
        for _ in range(3):
            assert await peer.receive() == Reply(1, ReplyState.WAITING, "node c")
        peer.close()


async def test_a_handler_is_cancelled_when_its_client_goes(path: Path) -> None:
    started, cancelled = asyncio.Event(), asyncio.Event()

    async def stuck(request: Request, sink: ReplySink) -> None:
        started.set()
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.set()

    async with serving(path, stuck):
        peer = await RawClient.connect(path)
        peer.send(1, "status")
        async with asyncio.timeout(WAIT_MAX_S):
            await started.wait()
            peer.close()
            await cancelled.wait()


async def test_a_handler_that_fails_or_sends_no_reply_gives_a_refusal(path: Path) -> None:
    async def bad(request: Request, sink: ReplySink) -> None:
        if request.verb == "why":
            raise SocketInUseError("a reason")
        if request.verb == "status":
            raise ZeroDivisionError

    async with serving(path, bad):
        peer = await RawClient.connect(path)
        for number, (verb, said) in enumerate(
            (
                ("why", "a reason"),
                ("status", "internal error in the daemon"),
                ("mdstat", "no answer"),
            ),
            1,
        ):
            peer.send(number, verb)
            reply = await peer.receive()
            assert isinstance(reply, Reply)
            assert reply.state is ReplyState.REFUSED
            assert said in reply.text
        peer.close()


async def test_an_answer_too_long_for_a_line_becomes_a_refusal(path: Path) -> None:
    async def long(request: Request, sink: ReplySink) -> None:
        sink.done("", ["x" * 1000] * 1100)

    async with serving(path, long):
        peer = await RawClient.connect(path)
        peer.send(1, "arrays")
        reply = await peer.receive()
        assert isinstance(reply, Reply)
        assert reply.state is ReplyState.REFUSED
        assert "at most 1048576" in reply.text
        peer.close()


# --- creating and removing the socket file -----------------------------------------------


async def test_the_socket_is_owner_only_and_removed_on_close(path: Path) -> None:
    async with serving(path):
        mode = path.stat().st_mode
        assert stat.S_ISSOCK(mode)
        assert stat.S_IMODE(mode) == 0o600
    assert not path.exists()


async def test_a_dead_daemons_socket_is_replaced(path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(str(path))
    async with serving(path):
        peer = await RawClient.connect(path)
        peer.send(1, "status")
        assert await peer.receive()
        peer.close()


async def test_a_living_daemons_socket_and_a_file_are_left_alone(path: Path) -> None:
    async with serving(path):
        with pytest.raises(SocketInUseError, match="another daemon owns"):
            await ControlServer(path, done).start()
        assert path.exists()
    path.write_text("precious")
    with pytest.raises(SocketInUseError, match="not a socket"):
        await ControlServer(path, done).start()
    assert path.read_text() == "precious"


async def test_a_path_too_long_or_not_writable_is_explained(path: Path) -> None:
    with pytest.raises(SocketInUseError, match="at most 107 bytes"):
        await ControlServer("/tmp/" + "x" * 200, done).start()
    path.write_text("")
    with pytest.raises(SocketInUseError, match="cannot create"):
        await ControlServer(path / "below.sock", done).start()


async def test_close_ends_clients_without_waiting_for_their_requests(path: Path) -> None:
    async def stuck(request: Request, sink: ReplySink) -> None:
        await asyncio.Event().wait()

    server = ControlServer(path, stuck)
    await server.start()
    peer = await RawClient.connect(path)
    peer.send(1, "status")
    peer.send(2, "events")
    assert await peer.receive()
    await asyncio.wait_for(server.close(), WAIT_MAX_S)
    with contextlib.suppress(ConnectionError):
        assert await peer.receive() is None
    peer.close()
    assert not os.path.lexists(path)


def test_plain_leaves_json_values_alone() -> None:
    assert to_json({"a": [SYNC, None, 1.5]}) == {"a": [to_json(SYNC), None, 1.5]}
