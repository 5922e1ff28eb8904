"""The `--serve` command: start-up checks, the dry run and status reports."""

import fcntl
import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from mdcluster.config.address import Address, AddressError, parse_address
from mdcluster.config.network import export_without_tls
from mdcluster.config.settings import SETTINGS_FILE, load_settings
from mdcluster.control.arrays import ArrayDetail
from mdcluster.control.client import Client
from mdcluster.control.protocol import KEEPALIVE_S
from mdcluster.daemon.secret_files import close_or_refuse, tls_secrets
from mdcluster.errors import MdclusterError
from mdcluster.host.sdnotify import SystemdNotifier
from mdcluster.tools import queries
from mdcluster.tools.cli.command import Command
from mdcluster.tools.cli.values import UsageError
from mdcluster.tools.output import Output, one_line
from mdcluster.tools.serve import qemu
from mdcluster.tools.serve.export import Export, check_servable
from mdcluster.tools.serve.relay import listen

NBD_PORT = 10809


class StatusReporter:
    def __init__(self, array: str, uri: str, output: Output, *, as_json: bool) -> None:
        self._array, self._uri = array, uri
        self._output, self._as_json = output, as_json
        self._notifier = SystemdNotifier()
        self._last_line = ""

    def __call__(self, state: str, text: str) -> None:
        line = one_line(f"{self._uri}: {state}: {text}")
        if line == self._last_line:
            return
        self._last_line = line
        self._notifier.notify(f"STATUS={line}")
        if self._as_json:
            self._output.print_json_line(
                {"array": self._array, "uri": self._uri, "state": state, "text": text}
            )
        else:
            self._output.info(line)


def run(command: Command, path: str, output: Output) -> int:
    if len(command.named_devices) != 1:
        raise UsageError("--serve takes one array; run it once for each, with different ports")
    address = _parse_listen_address(command.options.get("listen", ""))
    tls = _tls_options(command)
    config = command.options.get("config", SETTINGS_FILE)
    settings = load_settings(config, required=command.has("config"))
    if not tls and not settings.network.is_private(address.host):
        raise UsageError(export_without_tls(address.host))
    if tls and not command.has("dry-run"):
        close_or_refuse(tls_secrets(Path(command.options["tls-creds"])), output.info)
    with Client(path, silence_timeout_s=KEEPALIVE_S + 2, reconnect_timeout_s=0) as daemon:
        array = queries.detail(daemon, command.named_devices[0])
        check_servable(array, queries.status(daemon))
        uri = f"{'nbds' if tls else 'nbd'}://{Address(address.host)}:{address.port}/{array.name}"
        report = StatusReporter(array.name, uri, output, as_json=command.has("json"))
        try:
            with _lock(Path(path).parent, array):
                listen(address).close()
                qemu.check_can_start(tls)
                if command.has("dry-run"):
                    report("dry_run", "would serve the array here; nothing was changed")
                    return 0
                for number in (signal.SIGTERM, signal.SIGHUP):
                    if signal.getsignal(number) is not signal.SIG_IGN:
                        signal.signal(number, signal.default_int_handler)
                with suppress(KeyboardInterrupt):
                    Export(
                        array.uuid,
                        daemon,
                        address,
                        tls_options=tls,
                        degraded_wait_ms=settings.policy.degraded_wait_ms,
                        report_status=report,
                    ).run()
        except OSError as error:
            hint = "run this as root, with an address of this host and a free port"
            raise MdclusterError(f"cannot serve {uri}: {error}; {hint}") from None
    return 0


def _parse_listen_address(text: str) -> Address:
    hint = "give one address of this host, as in --listen=192.0.2.1:10809"
    if not text:
        raise UsageError(f"--serve has no default address; {hint}")
    try:
        address = parse_address(text)
    except AddressError as error:
        raise UsageError(f"--listen: {error}; {hint}") from None
    return address if ":" in text.rpartition("]")[2] else Address(address.host, NBD_PORT)


def _tls_options(command: Command) -> list[str]:
    if not command.has("tls-creds"):
        return []
    directory = command.options["tls-creds"]
    if not os.path.isdir(directory):
        raise UsageError(
            f"--tls-creds: {directory!r} is not a directory; give the one that has keys.psk, or "
            "ca-cert.pem, server-cert.pem and server-key.pem"
        )
    return qemu.tls_options(directory)


@contextmanager
def _lock(run_dir: Path, array: ArrayDetail) -> Iterator[None]:
    """Allow one `--serve` per array on this node. A second would deactivate the first's array."""
    fd = os.open(run_dir / f"serve-{array.uuid}.lock", os.O_RDONLY | os.O_CREAT, 0o600)
    try:
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise MdclusterError(
                f"{array.name} is already served on this node; stop that server first"
            ) from None
        yield
    finally:
        os.close(fd)
