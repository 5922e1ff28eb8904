"""A real etcd on loopback."""

import os
import subprocess
import time
from contextlib import ExitStack, contextmanager

from tests.cluster.support.harness import TIMEOUT_S, free_ports


class Etcd:
    def __init__(self, base, *, tls=False, options=()):
        base.mkdir()
        self.base, self.data, self.process = base, base / "data", None
        client, peer = free_ports(2)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{client}"
        self._peer = f"http://127.0.0.1:{peer}"
        self._identity = [
            f"--initial-cluster=default={self._peer}",
            f"--initial-advertise-peer-urls={self._peer}",
        ]
        self._server, self._client = [*options], []
        if tls:
            self._make_certificate()

    def _make_certificate(self):
        """Make one certificate for CA, server and client. etcd's gateway refuses a Common Name."""
        self.cert, self.key = cert, key = str(self.base / "cert.pem"), str(self.base / "key.pem")
        words = (
            "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 "
            "-subj /O=test -addext subjectAltName=IP:127.0.0.1"
        )
        command = [*words.split(), "-out", cert, "-keyout", key]
        subprocess.run(command, check=True, capture_output=True)
        self._server = [f"--cert-file={cert}", f"--key-file={key}", f"--trusted-ca-file={cert}"]
        self._server += ["--client-cert-auth", "--bcrypt-cost=4"]
        self._client = [f"--cacert={cert}", f"--cert={cert}", f"--key={key}"]

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.kill()

    def start(self):
        self._spawn()
        self._wait_ready()

    def _spawn(self):
        options = [
            f"--data-dir={self.data}",
            f"--listen-client-urls={self.url}",
            f"--advertise-client-urls={self.url}",
            f"--listen-peer-urls={self._peer}",
            "--heartbeat-interval=20",
            "--election-timeout=100",
        ]
        with (self.base / "log").open("w") as out:
            command = ["etcd", *options, *self._identity, *self._server]
            self.process = subprocess.Popen(command, stdout=out, stderr=out, env=_environment())

    def _wait_ready(self):
        log, end_s = self.base / "log", time.monotonic() + TIMEOUT_S
        while "ready to serve client requests" not in log.read_text():
            if self.process.poll() is not None or time.monotonic() > end_s:
                self.kill()
                raise AssertionError(f"etcd did not start\n{log.read_text()}")
            time.sleep(0.02)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def ctl(self, *words):
        command = ["etcdctl", f"--endpoints={self.url}", "--dial-timeout=20s", *self._client]
        subprocess.run([*command, *words], check=True, capture_output=True, env=_environment())

    def save(self, *options):
        self.ctl(*options, "snapshot", "save", str(self.base / "backup"))

    def restore(self, *options):
        self.kill()
        self.data = self.base / "restored"
        backup = str(self.base / "backup")
        self.ctl(
            "snapshot", "restore", backup, f"--data-dir={self.data}", *self._identity, *options
        )
        self.start()


@contextmanager
def three_members(base):
    options = ["--bcrypt-cost=4", "--election-timeout=1500"]  # avoids elections on a busy machine
    members = [Etcd(base / f"etcd{n}", options=[f"--name=e{n}", *options]) for n in range(3)]
    peers = ",".join(f"e{n}={member._peer}" for n, member in enumerate(members))
    with ExitStack() as running:
        for member in members:
            member._identity[0] = f"--initial-cluster={peers}"
            member._spawn()
            running.callback(member.kill)
        for member in members:
            member._wait_ready()
        yield members


def _environment():
    """Return an environment without proxy settings and ETCD_* variables."""
    return {"PATH": os.environ["PATH"]}
