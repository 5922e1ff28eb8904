"""Command lines for qemu-nbd, and a qemu-nbd process on a private Unix socket."""

import ctypes
import os
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from urllib.parse import parse_qs, urlsplit

from mdcluster.errors import MdclusterError

PROGRAM = "qemu-nbd"
START_TIMEOUT_S = 60.0
EXIT_TIMEOUT_S = 1.0
RECONNECT_DELAY_S = 86_400
"""How long qemu-nbd holds requests after it loses an embedded array. One day means until qemu-nbd
is killed. Failing the requests instead would give the client I/O errors, which it never retries."""
PR_SET_PDEATHSIG = 1


class StartError(MdclusterError):
    """qemu-nbd could not be run, or did not accept a connection."""


def tls_options(directory: str) -> list[str]:
    """Return qemu-nbd's TLS options: pre-shared keys if keys.psk exists, else certificates."""
    psk = os.path.exists(os.path.join(directory, "keys.psk"))
    kind = "tls-creds-psk" if psk else "tls-creds-x509,verify-peer=on"
    return [f"--object={kind},id=tls,endpoint=server,dir={_escaped(directory)}", "--tls-creds=tls"]


def image_options(name: str, device: str, *, readonly: bool) -> list[str]:
    """Return options that export a block device or an NBD URI without probing its image format."""
    if device.startswith("nbd+unix:"):
        path = _escaped(parse_qs(urlsplit(device).query)["socket"][0])
        image = (
            f"driver=nbd,server.type=unix,server.path={path},reconnect-delay={RECONNECT_DELAY_S}"
        )
    else:
        image = f"driver=host_device,filename={_escaped(device)}"
    access = ["--read-only"] if readonly else []
    return [f"--export-name={name}", "--cache=directsync", *access, "--image-opts", image]


def check_can_start(tls: list[str]) -> None:
    """Raise StartError unless qemu-nbd is installed and accepts the credentials."""
    with start_server([*tls, "--image-opts", "driver=null-co"], capture=True) as connection:
        connection.settimeout(START_TIMEOUT_S)
        connection.recv(1)


@contextmanager
def start_server(
    options: list[str], *, capture: bool = False, fds: tuple[int, ...] = ()
) -> Iterator[socket.socket]:
    """Yield a connection to a new qemu-nbd, which inherits `fds` and dies with this thread.
    With `capture`, qemu-nbd's messages go into the StartError instead of stderr."""
    with (
        tempfile.TemporaryDirectory(prefix="mdcadm-") as folder,
        socket.socket(socket.AF_UNIX) as connection,
    ):
        path = os.path.join(folder, "nbd")
        try:
            process = subprocess.Popen(
                [PROGRAM, f"--socket={path}", *options],
                stdin=subprocess.DEVNULL,
                stderr=subprocess.PIPE if capture else None,
                errors="replace",
                start_new_session=True,  # This shields qemu-nbd from Ctrl-C, which would fail I/O.
                pass_fds=fds,
                preexec_fn=_kill_with_parent(),  # noqa: PLW1509 - no relay thread is running
            )
        except OSError as error:
            raise StartError(
                f"cannot run {PROGRAM}: {error.strerror}; install it (Debian: qemu-utils)"
            ) from None
        try:
            deadline_s = time.monotonic() + START_TIMEOUT_S
            while connection.connect_ex(path):
                if process.poll() is not None:
                    message = process.communicate()[1] or f"exit code {process.returncode}"
                    raise StartError(f"{PROGRAM} did not start: {message}")
                if time.monotonic() > deadline_s:
                    raise StartError(f"{PROGRAM} did not start within {START_TIMEOUT_S:g} s")
                time.sleep(0.02)
            yield connection
        finally:
            # Killing is safe because qemu-nbd caches nothing. If md has suspended one of its
            # writes, the process lingers with the array open, which keeps the array on this node.
            process.kill()
            with suppress(subprocess.TimeoutExpired):
                process.communicate(timeout=EXIT_TIMEOUT_S)


def _kill_with_parent() -> Callable[[], None]:
    """Return a `preexec_fn` that kills qemu-nbd with its parent, lest it keep the array open."""
    parent, prctl = os.getpid(), ctypes.CDLL(None).prctl

    def arm() -> None:
        prctl(PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))
        if os.getppid() != parent:
            os._exit(1)

    return arm


def _escaped(value: str) -> str:
    return value.replace(",", ",,")
