"""One node's files of a support bundle (`mdcadm --report`), without secrets."""

import json
import os
import re
import shutil
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from mdcluster.config.clusterips import load_cluster_file, render_line
from mdcluster.config.errors import ConfigError
from mdcluster.config.flat_settings import flatten_settings, secret_values, without_secrets
from mdcluster.config.settings import Settings, load_settings
from mdcluster.control.checkup import Diagnostics
from mdcluster.control.history import HistoryData
from mdcluster.control.json_records import ITEMS_MAX, STR_MAX, to_json
from mdcluster.daemon.checks.checkup import Configuration
from mdcluster.errors import MdclusterError
from mdcluster.host.programs import run_program
from mdcluster.runtime.history import stored_entries
from mdcluster.runtime.remote import RESULT_MAX_BYTES
from mdcluster.scheduling.workers import Workers
from mdcluster.version import VERSION

COMMAND_TIMEOUT_S = 10
_JOURNALCTL = ("journalctl", "--quiet", "--no-pager", "--output=short-iso", "--lines=2000")
_BOOT_OPTIONS = re.compile(r"(?i)(command line:|command line parameters).*")
"""A host that boots from iSCSI has its CHAP password among the kernel's options."""
_STDERR = Path("/proc/self/fd/2")
_COMMANDS = {
    "kernel.log": (*_JOURNALCTL, "--dmesg"),
    "disks.txt": ("lsblk", "--output=NAME,MAJ:MIN,SIZE,TYPE,STATE,WWN,MODEL,LOG-SEC"),
}


class SupportBundle:
    """Builds the files of `mdcadm --report`. `get_statuses` returns the node and array statuses."""

    def __init__(
        self,
        configuration: Callable[[], Configuration],
        get_statuses: Callable[[], tuple[Any, list[Any]]],
        history: Callable[[int], HistoryData],
    ) -> None:
        self._configuration = configuration
        self._get_statuses = get_statuses
        self._history = history
        self._workers = Workers()

    async def file(self, name: str) -> Diagnostics:
        config = self._configuration()
        if name in _COMMANDS:
            command = partial(_run, _COMMANDS[name])
            lines = await self._workers.run(name, 2000 * COMMAND_TIMEOUT_S, command)
        elif name == "daemon.log":
            lines = await self._workers.run(name, 2000 * COMMAND_TIMEOUT_S, _own_log)
        elif name == "host.txt":
            lines = await self._workers.run(name, 1000 * COMMAND_TIMEOUT_S, _host_summary)
        else:
            lines = self._live_state_lines(name, config)
        secrets = secret_values(config.running) | secret_values(config.loaded)
        return Diagnostics(_tail_within_limit([without_secrets(line, secrets) for line in lines]))

    def _live_state_lines(self, name: str, config: Configuration) -> list[str]:
        match name:
            case "settings.txt":
                return _settings_lines(config.running)
            case "clusterips":
                return [render_line(node) for node in config.cluster_file.nodes]
            case "cluster.json":
                return json.dumps(to_json(self._get_statuses()[0]), indent=1).splitlines()
            case "arrays.jsonl":
                return _json_lines(self._get_statuses()[1])
            case "history.jsonl":
                entries = [*self._history(0).entries]
                while entries and (more := self._history(entries[-1].number).entries):
                    entries += more
                return _json_lines(entries)
        raise MdclusterError(f"its daemon has no file {name[:60]!r}; upgrade it")


def files_without_daemon(settings_file: Path, clusterips: Path) -> Iterator[tuple[str, list[str]]]:
    """Yield the name and lines of each file that needs no running daemon. This call blocks."""
    files = {"host.txt": _host_summary()} | {name: _run(x) for name, x in _COMMANDS.items()}
    files["daemon.log"] = _journal()
    settings = Settings()
    try:
        settings = load_settings(settings_file)
        files["settings.txt"] = _settings_lines(settings)
    except ConfigError:  # The error text may quote a password, so it is left out.
        files["settings.txt"] = [f"{settings_file} is not valid; see mdclusterd --check"]
    try:
        files["clusterips"] = [render_line(node) for node in load_cluster_file(clusterips).nodes]
    except ConfigError as error:
        files["clusterips"] = str(error).splitlines()
    files["history.jsonl"] = _json_lines(stored_entries(settings.paths.state_dir))
    secrets = secret_values(settings)
    for name, lines in files.items():
        yield name, [without_secrets(line, secrets) for line in lines]


def _settings_lines(settings: Settings) -> list[str]:
    return [f"{key} = {value}" for key, value in flatten_settings(settings).items()]


def _json_lines(records: Iterable[Any]) -> list[str]:
    return [json.dumps(to_json(record)) for record in records]


def _tail_within_limit(lines: list[str]) -> tuple[str, ...]:
    kept: list[str] = []
    room_bytes = RESULT_MAX_BYTES - 100
    for line in reversed(lines):
        room_bytes -= len(json.dumps(line[:STR_MAX])) + 2
        if room_bytes < 0 or len(kept) == ITEMS_MAX - 1:
            kept.append(f"({len(lines) - len(kept)} earlier lines omitted)")
            break
        kept.append(line[:STR_MAX])
    return tuple(reversed(kept))


def _own_log() -> list[str]:
    """Return the end of this daemon's log: a file if it writes to one, or else the journal."""
    with suppress(OSError):
        if _STDERR.is_file():
            with _STDERR.open("rb") as file:
                start = file.seek(max(file.seek(0, os.SEEK_END) - RESULT_MAX_BYTES, 0))
                lines = file.read(RESULT_MAX_BYTES).decode(errors="replace").splitlines()
            return lines[1:] if start else lines  # A cut line could hold part of a password.
    return _journal()


def _journal() -> list[str]:
    return _run((*_JOURNALCTL, "--unit=mdclusterd")) if shutil.which(_JOURNALCTL[0]) else []


def _host_summary() -> list[str]:
    mdstat = Path("/proc/mdstat")
    arrays = mdstat.read_text(errors="replace").splitlines() if mdstat.exists() else []
    return [f"mdcluster {VERSION}", " ".join(os.uname()), *arrays]


def _run(command: tuple[str, ...]) -> list[str]:
    done = run_program(command, COMMAND_TIMEOUT_S)
    return [_BOOT_OPTIONS.sub(r"\1 (hidden)", x) for x in (done.stdout + done.stderr).splitlines()]
