"""`mdcadm --report FILE`: a tar archive with the state and logs of all nodes."""

import io
import os
import re
import tarfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path

from mdcluster.control.checkup import Diagnostics
from mdcluster.control.client import Client, RefusedError
from mdcluster.control.errors import ControlError
from mdcluster.control.verbs import DiagnosticsArgs, Verb
from mdcluster.errors import MdclusterError
from mdcluster.tools import queries
from mdcluster.tools.cli.command import Command
from mdcluster.tools.cli.values import UsageError
from mdcluster.tools.commands import doctor
from mdcluster.tools.output import Output
lazy from mdcluster.config.clusterips import CLUSTER_FILE
lazy from mdcluster.config.settings import SETTINGS_FILE
lazy from mdcluster.daemon.checks.bundle import files_without_daemon

FILES_PER_NODE = (
    *("host.txt", "clusterips", "settings.txt", "cluster.json", "arrays.jsonl", "history.jsonl"),
    *("daemon.log", "kernel.log", "disks.txt"),
)
_PARALLEL_NODES = 8


def run(command: Command, client: Client, output: Output) -> int:
    """Write the archive. Return 1 if a node's files could not be collected."""
    if len(command.steps) != 1:
        raise UsageError("--report takes one file")
    path, missing = command.devices[0], dict[str, str]()
    if os.path.lexists(path):
        raise MdclusterError(f"{path} exists; choose another name")
    files = dict(_collect_files(client, output, missing))
    _write_archive(path, files)
    for name, text in files.items():
        if name.endswith("/daemon.log") and not text:
            output.info(f"{name} is empty, as journald has no log of mdclusterd; send yours too")
    for node, why in missing.items():
        output.error(f"the report lacks {node}: {why}")
    output.info(f"wrote {path}; it has host names and addresses, but no keys or passwords")
    if command.has("json"):
        output.print_json({"file": path, "missing": [*missing]})
    return int(bool(missing))


def _collect_files(
    client: Client, output: Output, missing: dict[str, str]
) -> Iterator[tuple[str, str]]:
    try:
        nodes = queries.status(client).nodes
    except ControlError as error:
        if isinstance(error, RefusedError):
            raise
        host = os.uname().nodename
        missing[host] = (
            f"{error}; it has only this host's files, so run --report on another node too"
        )
        yield from _local_files(_folder_name(host))
        return
    names = [node.name for node in nodes]
    with ThreadPoolExecutor(_PARALLEL_NODES) as pool:
        results = pool.map(partial(_files_of, client.path), names)
        for name in names:
            output.info(f"collecting from {name}")
            files, refusal = next(results)
            yield from files.items()
            if refusal:
                missing[name] = str(refusal)
    yield "doctor.txt", doctor.diagnosis_text(doctor.diagnose(client))


def _files_of(socket: str, node: str) -> tuple[dict[str, str], RefusedError | None]:
    """Return the node's files by their paths in the archive, and why the others are missing."""
    files: dict[str, str] = {}
    with Client(socket) as client:
        for name in FILES_PER_NODE:
            try:
                found = client.query(Verb.DIAGNOSTICS, DiagnosticsArgs(node, name), Diagnostics)
            except RefusedError as error:
                return files, error
            files[f"{_folder_name(node)}/{name}"] = "".join(f"{line}\n" for line in found.lines)
    return files, None


def _folder_name(node: str) -> str:
    return re.sub(r"^\.|[^\w.-]", "_", node)


def _local_files(folder: str) -> Iterator[tuple[str, str]]:
    for name, lines in files_without_daemon(Path(SETTINGS_FILE), Path(CLUSTER_FILE)):
        yield f"{folder}/{name}", "".join(f"{line}\n" for line in lines)


def _write_archive(path: str, files: dict[str, str]) -> None:
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w:gz") as tar:
        for name, text in files.items():
            data, entry = text.encode(errors="replace"), tarfile.TarInfo(f"mdcluster-report/{name}")
            entry.size, entry.mtime = len(data), int(time.time())
            tar.addfile(entry, io.BytesIO(data))
    fd = None
    try:
        fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with open(fd, "wb") as file:
            file.write(archive.getvalue())
    except OSError as error:
        if fd is not None:
            with suppress(OSError):
                os.unlink(path)
        raise MdclusterError(
            f"cannot write {path}: {error.strerror}; choose another place"
        ) from None
