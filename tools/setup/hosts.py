"""Sessions with `mdclusterd --provision`, over ssh or on this host.

The remote command is a constant. User input travels only as JSON, so no shell ever parses it.
"""

import json
import socket
import subprocess
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from typing import Any, Final

from mdcluster.config.localhost import local_addresses
from mdcluster.control.json_records import from_json
from mdcluster.control.provision import (
    GREETING,
    CommandResult,
    ConfigFile,
    DiskInfo,
    HostSurvey,
    ProvisionOp,
    SetupError,
)
from mdcluster.control.status import ClusterStatus
from mdcluster.host.programs import run_program
from mdcluster.version import VERSION

SSH: Final = ("ssh", "-T", "-o", "ConnectTimeout=30", "-o", "ServerAliveInterval=20", "--")
PROVISION_COMMAND: Final = (
    # Resolve mdclusterd's path first, because sudo's search path may lack /usr/local/bin.
    "sh -c 'test $(id -u) = 0 && exec mdclusterd --provision; "
    'exec sudo -n "$(command -v mdclusterd || echo mdclusterd)" --provision\''
)
_SSH_ERROR_EXIT_CODE: Final = 255


class UnreachableError(SetupError):
    """ssh cannot log in to the host."""


class HostSession:
    """A session with the ssh destination `target`, or with this host if `target` is empty.
    `config_texts` caches the host's configuration files, and `write` keeps the cache current."""

    def __init__(self, target: str) -> None:
        self.target = target
        self.name = target or socket.gethostname()
        local = not target or target.lower() in local_addresses()
        command = ["sh", "-c", PROVISION_COMMAND] if local else [*SSH, target, PROVISION_COMMAND]
        try:
            self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        except OSError as error:
            raise SetupError(f"cannot run ssh ({error.strerror}); install OpenSSH") from None
        self.survey = HostSurvey(self.name)
        self.config_texts: dict[ConfigFile, str] = {}

    def open(self) -> None:
        self._read_greeting()
        self.survey = from_json(HostSurvey, self.call(ProvisionOp.SURVEY), self.name)
        self.config_texts = {file: self.call(ProvisionOp.READ, file=file) for file in ConfigFile}

    def _read_greeting(self) -> None:
        assert self._process.stdout is not None
        for line in self._process.stdout:  # A login script may print lines before `GREETING`.
            _, found, version = line.decode(errors="replace").strip().partition(GREETING)
            if found and version != VERSION:
                raise SetupError(f"{self.name} has mdcluster {version}; install {VERSION} there")
            if found:
                return
        if self._process.wait() == _SSH_ERROR_EXIT_CODE:
            raise UnreachableError(f"cannot log in to {self.name}; make 'ssh {self.target}' work")
        raise SetupError(
            f"{self.name} cannot run mdclusterd --provision; install mdcluster {VERSION} there, "
            "and log in as root or as a user whose sudo needs no password"
        )

    def close(self) -> None:
        """Close the input of `mdclusterd --provision`, which finishes its request and exits."""
        assert self._process.stdin is not None
        with suppress(OSError):
            self._process.stdin.close()
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(2)

    def call(self, op: ProvisionOp, **args: object) -> Any:
        assert self._process.stdin is not None and self._process.stdout is not None
        try:
            self._process.stdin.write(json.dumps({"op": op, "args": args}).encode() + b"\n")
            self._process.stdin.flush()
            reply = json.loads(self._process.stdout.readline())
        except OSError, ValueError:
            raise SetupError(f"{self.name}: connection lost; run the command again") from None
        if "error" in reply:
            raise SetupError(f"{self.name}: {reply['error']}")
        return reply["result"]

    def write(self, file: ConfigFile, text: str, *, private: bool = False) -> None:
        if text != self.config_texts[file]:
            self.call(
                ProvisionOp.WRITE,
                file=file,
                text=text,
                expected=self.config_texts[file],
                private=private,
            )
            self.config_texts[file] = text

    def disks(self, *patterns: str) -> list[DiskInfo]:
        return [
            from_json(DiskInfo, one, self.name)
            for one in self.call(ProvisionOp.DISKS, patterns=patterns)
        ]

    def status(self) -> ClusterStatus | None:
        raw = self.call(ProvisionOp.STATUS)
        return raw and from_json(ClusterStatus, raw, self.name, strict=False)

    def run_mdcadm(self, *words: str, codes: Sequence[int] = (0,)) -> str:
        done = CommandResult(**self.call(ProvisionOp.MDCADM, words=words))
        if done.code not in codes:
            raise SetupError(f"{self.name}: {done.err.strip().removeprefix('mdcadm: ')}")
        return done.out


class Sessions(ExitStack):
    """ssh sessions with hosts, opened one by one since ssh may ask for a password or host key."""

    def open(self, target: str) -> HostSession:
        host = HostSession(target)
        self.callback(host.close)
        host.open()
        return host


def resolve_ssh_target(target: str) -> list[str]:
    """Return the addresses that ssh would try for `target`, after applying ssh's configuration."""
    try:
        options = run_program(["ssh", "-G", "--", target], timeout_s=30).stdout
        names = [x.split()[1] for x in options.splitlines() if x.startswith("hostname ")]
        found = [entry for name in names for entry in socket.getaddrinfo(name, None)]
    except OSError, UnicodeError:
        return []
    return list(dict.fromkeys(str(entry[4][0]) for entry in found))


def run_on_all[T](hosts: Sequence[HostSession], work: Callable[[HostSession], T]) -> list[T]:
    """Run `work` on all hosts in parallel. Raise one SetupError that lists every failed host."""
    pool = ThreadPoolExecutor(max(len(hosts), 1))
    futures = [pool.submit(work, host) for host in hosts]
    pool.shutdown(wait=False)
    errors = [future.exception() for future in futures]
    if texts := [str(error) for error in errors if isinstance(error, SetupError)]:
        raise SetupError("\n".join(texts))
    return [future.result() for future in futures]
