"""mdcadm --serve with real daemons, qemu-nbd and clients, on loopback."""

import json
import os
import select
import signal
import socket
import struct
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from mdcluster.daemon.secret_files import open_to_others, tls_secrets
from mdcluster.host import linux_calls
from mdcluster.scheduling.clock import boottime_ms
from mdcluster.tools.mdcadm import main
from mdcluster.tools.serve.relay import Relay
from tests.cluster.support.harness import TIMEOUT_S, free_ports
from tests.cluster.support.traced import TracedCluster
from tests.unit.tools import schemas

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with TracedCluster(tmp_path_factory.mktemp("s")) as made:
        for daemon in made.daemons.values():
            daemon.start()
        made.writer()
        for name in ("r", "late", "shared"):
            made.create(name, [made.image(f"{name}{leg}", 13) for leg in range(2)])
            made.until_in_sync(name)
        for name in ("r", "late"):
            for verb in ("--exclusive", "--deactivate"):
                assert main([verb, name, f"--socket={made['a'].socket}"]) == 0
        yield made


def serve_arguments(daemon):
    return ["--serve", f"--socket={daemon.socket}", f"--config={daemon.config}", "--json"]


class Server:
    def __init__(self, daemon, *words):
        (self.port,) = free_ports(1)
        self.image = f"driver=nbd,host=127.0.0.1,port={self.port},export={words[0]}"
        line = [*serve_arguments(daemon), *words, f"--listen=127.0.0.1:{self.port}"]
        self.process = subprocess.Popen(
            [sys.executable, "-m", "mdcluster.tools.mdcadm", *line],
            stdout=subprocess.PIPE,
            bufsize=0,
        )

    def __enter__(self):
        return self

    def __exit__(self, *_):
        if self.process.returncode != -signal.SIGKILL:
            self.process.terminate()
            self.process.send_signal(signal.SIGCONT)
            try:
                assert self.process.wait(TIMEOUT_S) == 0
            finally:
                self.process.kill()
        self.process.stdout.close()

    @contextmanager
    def child(self):
        """Yield a pidfd of the server's qemu-nbd, which becomes readable when qemu-nbd exits."""
        pid = self.process.pid
        pidfd = linux_calls.pidfd_open(int(Path(f"/proc/{pid}/task/{pid}/children").read_text()))
        try:
            yield pidfd
        finally:
            with suppress(ProcessLookupError):
                linux_calls.pidfd_send_signal(pidfd, signal.SIGKILL)
            os.close(pidfd)

    def until(self, *states):
        for state in states:
            line = {}
            while line.get("state") != state:
                assert select.select([self.process.stdout], [], [], TIMEOUT_S)[0], (state, line)
                line = json.loads(self.process.stdout.readline())
                schemas.check("serve", line)

    @contextmanager
    def connection(self):
        """Yield a raw socket after the NBD handshake, so a test can leave a request unanswered."""
        with socket.create_connection(("127.0.0.1", self.port), TIMEOUT_S) as client:
            with client.makefile("rb") as replies:
                assert replies.read(18).startswith(b"NBDMAGIC")
                client.sendall(struct.pack(">I8sII", 3, b"IHAVEOPT", 1, 1) + b"r")
                assert len(replies.read(10)) == 10
            yield client


def send_write(client, byte):
    client.sendall(struct.pack(">IHHQQI", 0x25609513, 0, 1, 0, 0, 4096) + bytes([byte]) * 4096)


def succeeds(*words):
    return subprocess.run(words, timeout=TIMEOUT_S, check=False).returncode == 0


def qemu_io(server, command, retry_s=0):
    image = f"{server.image},open-timeout={retry_s}"
    return succeeds("qemu-io", "--image-opts", image, "-c", command)


def test_wrong_requests_and_the_dry_run_change_nothing(cluster, capsys, tmp_path, monkeypatch):
    listen = f"--listen=127.0.0.1:{free_ports(1)[0]}"
    before = cluster.detail("r").events
    start = [*serve_arguments(cluster["a"]), "--dry-run"]
    for words, code, text in (
        (["r"], 2, "no default address"),
        (["r", "--listen=:10809"], 2, "one address of this host"),
        (["r", "shared", listen], 2, "one array"),
        (["typo", listen], 1, "typo"),
        (["shared", listen], 1, "--exclusive shared"),
        (["r", f"--listen=127.0.0.1:{cluster['a'].port}"], 1, "already in use"),
        (["r", "--listen=192.0.2.1"], 2, "without --tls-creds"),
        (["r", listen, "--tls-creds="], 2, "tls-creds"),
        (["r", listen, f"--tls-creds={tmp_path}"], 1, "ca-cert.pem"),
    ):
        assert main([*start, *words]) == code
        assert text in capsys.readouterr().err
    assert main([*start, "r", listen]) == 0
    schemas.check("serve", json.loads(capsys.readouterr().out))
    assert cluster.detail("r").events == before
    monkeypatch.setenv("PATH", str(tmp_path))
    assert main([*start, "r", listen]) == 1
    assert "qemu-utils" in capsys.readouterr().err


def make_key(folder):
    (folder / "keys.psk").write_text(f"qemu:{os.urandom(32).hex()}\n")
    return "tls-creds-psk"


def make_certificates(folder):
    signed = (
        "-CA ca-cert.pem -CAkey ca-key.pem -addext basicConstraints=CA:FALSE "
        "-addext subjectAltName=IP:127.0.0.1"
    )
    for name, more in (("ca", ""), ("server", signed), ("client", signed)):
        line = (
            f"openssl req -x509 -newkey ed25519 -nodes -subj /CN={name} "
            f"-keyout {name}-key.pem -out {name}-cert.pem {more}"
        )
        subprocess.run(line.split(), cwd=folder, check=True, capture_output=True)
    return "tls-creds-x509"


@pytest.mark.parametrize("make", [make_key, make_certificates])
def test_tls_admits_only_clients_with_credentials(cluster, tmp_path, make):
    kind = make(tmp_path)
    other = tmp_path / "other"
    other.mkdir()
    make_key(other)
    (other / "ca-cert.pem").symlink_to(tmp_path / "ca-cert.pem")

    def works(folder):
        server.until("listening")
        return succeeds(
            *("qemu-io", "--object", f"{kind},id=tls,endpoint=client,dir={folder}", "--image-opts"),
            f"{server.image},tls-creds=tls",
            *("-c", "write -P 7 0 1M", "-c", "read -P 7 0 1M"),
        )

    with Server(cluster["b"], "r", f"--tls-creds={tmp_path}") as server:
        assert not works(other)
        assert works(tmp_path)
        assert not open_to_others(tls_secrets(tmp_path))
        server.until("listening")
        assert not qemu_io(server, "read 0 4k")
    assert cluster.detail("r").running == ()


def test_a_missing_member_delays_a_client_but_does_not_lock_it_out(cluster):
    (cluster.images / "late1").unlink()
    with Server(cluster["a"], "late") as server:
        server.until("listening")
        assert not qemu_io(server, "read 0 4k")
        assert qemu_io(server, "write 0 4k", TIMEOUT_S)


@pytest.mark.parametrize("fault", ["freeze", "kill"])
def test_a_write_left_on_a_failed_node_never_lands_on_newer_data(cluster, fault, capsys):
    writer = cluster.writer()
    victim = next(daemon for daemon in cluster.live_daemons if daemon is not writer)
    with Server(victim, "r") as first, Server(writer, "r") as second:
        first.until("listening")
        assert main([*serve_arguments(victim), "r", f"--listen=127.0.0.1:{first.port}"]) == 1
        assert "already served" in capsys.readouterr().err
        with first.connection() as client:
            second.until("standby")
            getattr(victim, fault)()
            send_write(client, 1)
            assert client.recv(16) == b"", "neither a success nor an error"
        first.until("standby")
        assert not qemu_io(first, "read 0 4k")
        if fault == "freeze":
            assert not qemu_io(second, "read 0 4k"), "the first node is not fenced"
            victim.thaw()
        else:
            victim.start()
        second.until("listening")
        assert qemu_io(second, "write -P 2 0 4k", TIMEOUT_S)
        first.until("listening")
        assert qemu_io(first, "read -P 2 0 4k", TIMEOUT_S)


def follower(cluster):
    writer = cluster.writer()
    return next(daemon for daemon in cluster.live_daemons if daemon is not writer)


def mdcadm_succeeds(daemon, verb):
    return main([verb, "r", f"--socket={daemon.socket}"]) == 0


def local_io(daemon, *commands):
    words = [word for command in commands for word in ("-c", command)]
    return succeeds(
        "qemu-io", "-f", "raw", *words, f"nbd+unix:///r?socket={daemon.nbd_socket('r')}"
    )


def test_a_surviving_qemu_nbd_cannot_reach_a_later_activation(cluster):
    victim = follower(cluster)
    with Server(victim, "r") as server:
        server.until("listening")
        with server.connection() as client, server.child() as child:
            victim.freeze()
            send_write(client, 1)
            assert not select.select([client], [], [], 0.3)[0]
            server.process.send_signal(signal.SIGSTOP)
            linux_calls.pidfd_send_signal(child, signal.SIGSTOP)
            victim.kill()
            victim.start()
            cluster.until(lambda: mdcadm_succeeds(victim, "--activate"), "the next activation")
            assert local_io(victim, "write -P 2 0 4k")
            # qemu-nbd reconnects now and in 1 s.
            linux_calls.pidfd_send_signal(child, signal.SIGCONT)
            assert local_io(victim, "sleep 1500", "read -P 2 0 4k")
            server.process.send_signal(signal.SIGCONT)
            assert client.recv(16) == b"", "neither a success nor an error"
        server.until("listening")
        assert qemu_io(server, "read -P 2 0 4k", TIMEOUT_S)


def test_qemu_nbd_dies_with_its_parent_and_the_next_server_cleans_up(cluster):
    node = follower(cluster)
    with Server(node, "r") as server:
        server.until("listening")
        with server.connection(), server.child() as child:
            # qemu-nbd must not exit due to EOF.
            linux_calls.pidfd_send_signal(child, signal.SIGSTOP)
            server.process.kill()
            server.process.wait()
            assert select.select([child], [], [], TIMEOUT_S)[0]
    with Server(node, "r") as server:
        server.until("listening")
        with server.connection() as client, server.child() as child:
            linux_calls.pidfd_send_signal(child, signal.SIGKILL)
            assert client.recv(16) == b""
        assert qemu_io(server, "write 0 4k", TIMEOUT_S)


def holds_writes(node):
    """A node that has just become the writer, as for a sync, writes for a while after its lease."""
    history = (node.state_dir / "history").read_text()
    return history.rfind('"io_held"') > history.rfind('"io_resumed"')


def test_a_clean_daemon_stop_gives_the_client_no_error(cluster):
    """Without an I/O lease, the write waits in the daemon, so it is in flight during the stop."""
    node = follower(cluster)
    others = [daemon for daemon in cluster.live_daemons if daemon is not node]
    assert mdcadm_succeeds(node, "--activate")
    image = f"driver=nbd,server.type=unix,server.path={node.nbd_socket('r')},"
    image += f"reconnect-delay={TIMEOUT_S}"
    with subprocess.Popen(
        ["qemu-io", "--image-opts", image], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0
    ) as client:
        try:
            assert client.stdout.read(9) == b"qemu-io> "
            for daemon in others:
                daemon.freeze()
            cluster.until(lambda: holds_writes(node), "the lease has expired")
            client.stdin.write(b"write -P 5 0 4k\n")
            assert not select.select([client.stdout], [], [], 0.3)[0]
            assert node.stop() == 0
        finally:
            for daemon in others:
                daemon.thaw()
        node.start()
        cluster.until(lambda: mdcadm_succeeds(node, "--activate"), "the next activation")
        assert b"wrote 4096/4096" in client.communicate(timeout=TIMEOUT_S)[0]
    cluster.until(lambda: mdcadm_succeeds(node, "--deactivate"), "the client has gone")


def test_a_client_under_load_survives_a_restart_of_the_daemon(cluster):
    node = follower(cluster)
    with Server(node, "r") as server:
        image = f"{server.image},open-timeout={TIMEOUT_S},reconnect-delay={TIMEOUT_S}"
        bench = "qemu-img bench -w -d 16 -s 64k -S 4k -c 1000000 --image-opts"
        server.until("listening")
        client = subprocess.Popen([*bench.split(), image])
        try:
            server.until("serving")
            assert not select.select([server.process.stdout], [], [], 0.3)[0]
            assert node.stop() == 0
            server.until("standby")
            node.start()
            server.until("serving")
            assert client.poll() is None
        finally:
            client.kill()
            client.wait()


def test_the_relay_passes_nothing_without_a_lease():
    (client, front), (back, server) = socket.socketpair(), socket.socketpair()
    with client, front, back, server:
        relay = Relay(front, back)
        client.sendall(b"request")
        server.sendall(b"reply")
        assert not select.select([client, server], [], [], 0.2)[0]
        relay.lease_until_ms = boottime_ms() + TIMEOUT_S * 1000
        assert (server.recv(99), client.recv(99)) == (b"request", b"reply")
        relay.lease_until_ms = boottime_ms()
        client.sendall(b"late")
        relay.close()
        assert server.recv(99) == b""
