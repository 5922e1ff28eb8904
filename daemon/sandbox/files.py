"""The directory of a trial cluster: configuration and sparse disks, created once and then kept."""

import fcntl
import json
import os
import random
import shlex
import socket
import sysconfig
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice
from pathlib import Path
from typing import Final

from mdcluster.config.clusterips import load_cluster_file
from mdcluster.config.errors import ConfigError, StateInUseError
from mdcluster.config.keystore import keygen
from mdcluster.config.settings import load_settings
from mdcluster.mesh.errors import MeshError

NODES: Final = ("alpha", "beta", "gamma")
DISKS: Final = ("a", "b", "c", "d")
SITES: Final = {"alpha": ("east", ("a", "c")), "beta": ("west", ("b", "d"))}
"""Maps a node to its site and that site's disks. The node gamma votes from a third site."""
DISK_BYTES: Final = 256 << 20
MARKER_FILE: Final = ".mdcluster-sandbox"
# A socket path has at most 107 bytes. This limit leaves 16 for NAME in ROOT/alpha/nbd/NAME.sock.
ROOT_PATH_MAX_BYTES: Final = 75
# These ports are below the ephemeral range, so no outgoing connection takes one between two runs.
PORTS: Final = range(12_000, 17_000)
_SERVICE_PROGRAM: Final = """\
#!/bin/sh
# The start and stop program of this sandbox's failovers. See mdcluster.toml(5).
echo "$MDCLUSTER_NODE ${MDCLUSTER_ACTION}s $MDCLUSTER_ARRAY" >>"${0%/*}/services.log"
"""


@contextmanager
def open_sandbox(directory: str, *, sites: bool = False) -> Iterator[Path]:
    root = Path(os.path.realpath(os.path.expanduser(directory)))
    _check_path(root)
    root.mkdir(mode=0o700, parents=True, exist_ok=True)
    if not (root / MARKER_FILE).exists() and any(root.iterdir()):
        raise ConfigError(f"{root} is not empty and is not a sandbox; choose a new directory")
    with (root / MARKER_FILE).open("a") as marker:
        try:
            fcntl.flock(marker, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            text = f"the sandbox in {root} is already running; stop it or choose another directory"
            raise StateInUseError(text, 0) from None
        if not (root / "clusterips").exists():
            _create(root, sites=sites)
        if sites and not has_sites(root):
            raise ConfigError(f"the sandbox in {root} has no sites; choose a new directory")
        _check_config(root)
        (root / "env").write_text(
            f"export MDCLUSTER_SOCKET={shlex.quote(str(root / NODES[0] / 'control.sock'))}\n"
            f'export PATH={shlex.quote(sysconfig.get_path("scripts"))}:"$PATH"\n'
        )
        yield root


def has_sites(root: Path) -> bool:
    return any(node.site for node in load_cluster_file(root / "clusterips").nodes)


def _check_path(root: Path) -> None:
    # The path goes into `[driver] members`, where wildcards would be expanded.
    if not str(root).isprintable() or set(str(root)) & set("*?["):
        raise ConfigError(
            f"{str(root)!r} contains a wildcard or unprintable character; choose another directory"
        )
    if len(bytes(root)) > ROOT_PATH_MAX_BYTES:
        raise ConfigError(
            f"{root} is too long for Unix sockets; choose a path of at most "
            f"{ROOT_PATH_MAX_BYTES} bytes"
        )


def _create(root: Path, *, sites: bool) -> None:
    """Create the files. clusterips comes last, so the next run completes an interrupted attempt."""
    (root / "disks").mkdir(exist_ok=True)
    for name in DISKS:
        with (root / "disks" / name).open("ab") as disk:
            if disk.tell() == 0:
                disk.truncate(DISK_BYTES)
    (root / "service").write_text(_SERVICE_PROGRAM)
    (root / "service").chmod(0o755)
    for name in NODES:
        (root / name).mkdir(mode=0o700, exist_ok=True)
        (root / name / "mdcluster.toml").write_text(_settings(root, name, sites), encoding="utf-8")
    ports = list(islice(filter(_is_port_free, random.sample(PORTS, 100)), len(NODES)))
    if len(ports) < len(NODES):
        raise MeshError("cannot listen on 127.0.0.1; check that the loopback interface is up")
    options = {name: f" site={SITES.get(name, ['third'])[0]}" if sites else "" for name in NODES}
    lines = (
        f"127.0.0.1:{port} {name}{options[name]} key={keygen(root / name / 'state').public}\n"
        for port, name in zip(ports, NODES, strict=True)
    )
    (root / "clusterips").write_text("".join(lines))


def _settings(root: Path, node: str, sites: bool) -> str:
    def quoted(*parts: str) -> str:
        return json.dumps(str(root.joinpath(*parts)), ensure_ascii=False)

    listed = "".join(
        f"{site} = [{', '.join(quoted('disks', disk) for disk in disks)}]\n"
        for site, disks in SITES.values()
    )
    section = f"\n[sites]\n{listed}" if sites else ""
    return f"""\
[cluster]
name = "sandbox"

[paths]
state_dir = {quoted(node, "state")}
run_dir = {quoted(node)}
lock_dir = {quoted("locks")}

[failover]
start_program = {quoted("service")}
stop_program = {quoted("service")}

[driver]
kind = "embedded"
members = [{quoted("disks")}]
{section}"""


def _check_config(root: Path) -> None:
    for name in NODES:
        config = root / name / "mdcluster.toml"
        run_dir = load_settings(config, required=True).paths.run_dir
        if run_dir != root / name:  # A copied sandbox would use the original's state and disks.
            raise ConfigError(
                f"{config} belongs to a sandbox in {run_dir.parent}; "
                "move the sandbox back or create a new one"
            )
    for node in load_cluster_file(root / "clusterips").nodes:
        port = node.addresses[0].port
        if node.name in NODES and not _is_port_free(port):
            raise MeshError(
                f"port {port} of node {node.name} is in use; "
                f"free it or change it in {root / 'clusterips'}"
            )


def _is_port_free(port: int) -> bool:
    try:
        socket.create_server(("127.0.0.1", port)).close()
    except OSError:
        return False
    return True
