"""The operations that `mdcadm --setup` can request from a host. All of them are idempotent."""

import errno
import ipaddress
import os
import socket
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from mdcluster.config.clusterips import find_own_line, load_cluster_file
from mdcluster.config.errors import ConfigError
from mdcluster.config.identity import IDENTITY_FILE
from mdcluster.config.keystore import keygen, newest_public_key
from mdcluster.config.localhost import local_addresses, local_hosts
from mdcluster.config.settings import FILE_BYTES_MAX, Settings, load_settings, parse_settings
from mdcluster.control.arrays import ArrayDetail, ArrayList
from mdcluster.control.client import Client
from mdcluster.control.errors import ControlError
from mdcluster.control.provision import CommandResult, ConfigFile, DiskInfo, HostSurvey, SetupError
from mdcluster.control.remedies import Offers
from mdcluster.control.status import ClusterStatus
from mdcluster.control.verbs import ArrayArgs, NoArgs, Verb
from mdcluster.core.model.cures import mdcadm
from mdcluster.core.model.reasons import Code
from mdcluster.daemon import host_changes, secret_files
from mdcluster.daemon.provision import disks, remedies
from mdcluster.fence.hazards import is_virtual_machine
from mdcluster.host.files import decode_text, read_bounded
from mdcluster.md.kernel.selftest.checks import passed, record_verdict, self_test
from mdcluster.md.kernel.selftest.record import read_record
from mdcluster.members.discovery.device_scan import candidate_paths
from mdcluster.witness.client import WitnessError
from mdcluster.witness.initialize import initialize

CONNECT_TIMEOUT_S = 10


class LocalHost:
    """Runs set-up operations on this host. `name` is the value of `mdclusterd --name`, if any."""

    def __init__(self, settings_file: Path, clusterips: Path, name: str | None) -> None:
        self._files = {ConfigFile.SETTINGS: settings_file, ConfigFile.CLUSTERIPS: clusterips}
        self._name = name
        self._listener: socket.socket | None = None

    @property
    def settings(self) -> Settings:
        return load_settings(self._files[ConfigFile.SETTINGS])

    def survey(self) -> HostSurvey:
        state_dir = self.settings.paths.state_dir
        return HostSurvey(
            hostname=self._name or socket.gethostname().partition(".")[0],
            addresses=tuple(sorted(filter(_is_routable, local_addresses()))),
            node=self._own_name(),
            key=newest_public_key(state_dir),
            has_state=(state_dir / IDENTITY_FILE).exists(),
            running=self.status() is not None,
            virtual=is_virtual_machine(),
            watchdog_users=tuple(host_changes.watchdog_users()),
        )

    def _own_name(self) -> str:
        with suppress(ConfigError):
            file = load_cluster_file(self._files[ConfigFile.CLUSTERIPS])
            hosts = [address.host for node in file.nodes for address in node.addresses]
            return find_own_line(file, self._name, () if self._name else local_hosts(hosts)).name
        return ""

    def read(self, file: ConfigFile) -> str:
        path = self._files[file]
        try:
            return decode_text(read_bounded(path, FILE_BYTES_MAX))
        except FileNotFoundError:
            return ""
        except UnicodeDecodeError:
            raise SetupError(f"{path} is not UTF-8 text; convert or delete it") from None

    def write(self, file: ConfigFile, text: str, expected: str, private: bool) -> None:
        if self.read(file) != expected:
            raise SetupError(f"{self._files[file]} has just changed; run the command again")
        host_changes.replace_with_backup(self._files[file], text, private=private)
        secret_files.close_to_others(self._secrets(self.settings))

    def open_secrets(self, settings: str) -> list[str]:
        """Return the secret files that other users have access to, given the planned settings."""
        return [*map(str, secret_files.open_to_others(self._secrets(parse_settings(settings))))]

    def close_secrets(self, settings: str) -> None:
        secret_files.close_or_refuse([*self._secrets(parse_settings(settings))], lambda _: None)

    def _secrets(self, settings: Settings) -> Iterator[Path]:
        return secret_files.node_secrets(settings, self._files[ConfigFile.SETTINGS])

    def disks(self, patterns: list[str]) -> list[DiskInfo]:
        return [disks.describe(path) for path in candidate_paths(patterns)]

    def is_executable(self, path: str) -> bool:
        return os.path.isfile(path) and os.access(path, os.X_OK)

    def listen(self, host: str, port: int) -> None:
        """Listen on the daemon's port, so that the other hosts can test the network."""
        try:
            family = socket.getaddrinfo(host, port)[0][0]
            self._listener = socket.create_server((host, port), family=family, backlog=64)
        except OSError as error:
            if error.errno == errno.EADDRINUSE and self._daemon_may_own_port():
                return
            raise SetupError(
                f"cannot listen on {host} port {port} ({error.strerror}); give the host another "
                "address=HOST[:PORT]"
            ) from None

    def _daemon_may_own_port(self) -> bool:
        """Return whether a daemon's lock file exists. A starting daemon has no socket to ask."""
        return (self.settings.paths.state_dir / "lock").exists()

    def connect(self, host: str, port: int) -> None:
        try:
            socket.create_connection((host, port), CONNECT_TIMEOUT_S).close()
        except OSError as error:
            raise SetupError(
                f"cannot connect to {host} port {port} ({error.strerror or error}); open that TCP "
                "port in the firewalls, or give the host another address="
            ) from None

    def self_test(self) -> None:
        """Run the kernel self-test, unless this kernel has already passed it."""
        state_dir = self.settings.paths.state_dir
        if (record := read_record(state_dir)) and record.fault is None:
            return
        outcomes = list(self_test())
        record_verdict(state_dir, outcomes)
        if not passed(outcomes):
            failed = "\n".join(str(one) for one in outcomes if not one.passed)
            raise SetupError(f"this kernel has not passed the self-test: {failed}")

    def keygen(self) -> str:
        return keygen(self.settings.paths.state_dir).public

    def prepare_watchdog(self, device: str) -> None:
        host_changes.prepare_watchdog(Path(device))

    def offers(self, settings: str, wwids: list[str]) -> Offers:
        return remedies.offers(parse_settings(settings), wwids)

    def accept(self, wwids: list[str], files: list[str]) -> None:
        remedies.accept(self.settings, wwids, files)

    def init_witness(self, path: str) -> None:
        try:
            initialize(path)
        except WitnessError as error:
            if error.refusal.code != Code.NEEDS_FORCE:
                raise
            cure = mdcadm("--init-quorum-disk", "--force", str(path), risky=True)
            raise SetupError(f"{error.refusal.cause}; to overwrite it, run {cure}") from None

    def check(self) -> None:
        options = [f"--clusterips={self._files[ConfigFile.CLUSTERIPS]}"]
        options += [f"--config={self._files[ConfigFile.SETTINGS]}"]
        options += [f"--name={self._name}"] if self._name else []
        done = host_changes.run([*_module_command("daemon.main"), "--check", *options])
        if done.code:
            raise SetupError(done.err)

    def start(self) -> None:
        if self._listener is not None:
            self._listener.close()
        host_changes.start_units()

    def stop(self) -> None:
        host_changes.stop_units()

    def status(self) -> ClusterStatus | None:
        with suppress(ControlError), Client(self._socket, reconnect_timeout_s=0) as client:
            return client.query(Verb.STATUS, NoArgs(), ClusterStatus)
        return None

    def arrays_of(self, node: str) -> list[str]:
        """Return the names of the arrays that `node` may still write to."""
        with Client(self._socket) as client:
            names = [one.name for one in client.query(Verb.ARRAYS, NoArgs(), ArrayList).arrays]
            details = [client.query(Verb.DETAIL, ArrayArgs(name), ArrayDetail) for name in names]
        return [one.name for one in details if node in one.running]

    def mdcadm(self, words: list[str]) -> CommandResult:
        return host_changes.run(
            [*_module_command("tools.mdcadm"), f"--socket={self._socket}", *words]
        )

    @property
    def _socket(self) -> Path:
        return self.settings.paths.run_dir / "control.sock"


def _module_command(name: str) -> list[str]:
    """Return the command that runs a module. `-P` prevents imports from the working directory."""
    return [sys.executable, "-P", "-m", f"mdcluster.{name}"]


def _is_routable(word: str) -> bool:
    try:
        address = ipaddress.ip_address(word)
    except ValueError:
        return False
    return not (address.is_loopback or address.is_link_local)
