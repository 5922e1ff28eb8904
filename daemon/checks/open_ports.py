"""Ports that admit anyone: links without keys, NBD exports without TLS, and an open etcd."""

import argparse
import os
import re
import shlex
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit

from mdcluster.config.address import AddressError, parse_address
from mdcluster.config.clusterips import ClusterFile
from mdcluster.config.network import export_without_tls
from mdcluster.config.settings import Settings
from mdcluster.control.checkup import Finding, Topic, errors
from mdcluster.daemon import secret_files
from mdcluster.daemon.checks import host


def keyless_links(settings: Settings, file: ClusterFile) -> list[Finding]:
    hosts = dict.fromkeys(address.host for node in file.nodes for address in node.addresses)
    if file.uses_keys or all(map(settings.network.is_private, hosts)):
        return []
    return errors(
        Topic.KEYS,
        "clusterips has no keys, so whoever reaches this port is root on every voter; run "
        "mdclusterd --keygen on each node, append each output to its node's line in every "
        "clusterips, and run mdcadm --reload on each running node (SECURITY.md also describes "
        "[network] private, for a network that only the nodes can reach)",
    )


def open_witness(settings: Settings) -> list[Finding]:
    """A new writer takes commits from the witness, so whoever can write there rules the cluster."""
    quorum = settings.quorum
    has_login = bool(quorum.etcd_user or quorum.etcd_cert_file)
    exposed = [
        url.geturl()
        for url in map(urlsplit, quorum.etcd)
        if not (url.scheme == "https" and has_login)
        and not settings.network.is_private(url.hostname or "")
    ]
    if not exposed:
        return []
    return errors(
        Topic.WITNESS,
        f"etcd at {', '.join(exposed)} is used without TLS or without a login, so others can "
        "forge the witness's votes and commits; use https:// with etcd_user or etcd_cert_file in "
        "[quorum], and run mdcadm --reload (SECURITY.md also describes [network] private)",
    )


def open_exports(settings: Settings) -> Iterator[Finding]:
    """Find the configured or running exports that `mdcadm --serve` would refuse to start."""
    parser = argparse.ArgumentParser(add_help=False, exit_on_error=False)
    parser.add_argument("--listen", default="")
    parser.add_argument("--tls-creds", type=Path)
    for origin, words in (*_configured_exports(), *_running_exports()):
        with suppress(argparse.ArgumentError, AddressError):  # Such an export never starts.
            given = parser.parse_known_args(words)[0]
            address = parse_address(given.listen).host
            if given.tls_creds:
                texts = [*secret_files.exposures(secret_files.tls_secrets(given.tls_creds))]
            else:
                texts = (
                    [] if settings.network.is_private(address) else [export_without_tls(address)]
                )
            yield from errors(Topic.KEYS, *(f"{origin}: {text}" for text in texts))


def _configured_exports() -> Iterator[tuple[str, list[str]]]:
    """Yield the arguments that `mdcluster-serve@.service` takes from each of its files."""
    for file in sorted(host.ROOT.glob("etc/mdcluster/serve/*.conf")):
        with suppress(OSError, ValueError):
            text = file.read_text().replace("\\\n", "")
            values = dict(re.findall(r"(?m)^\s*(LISTEN|OPTIONS)\s*=(.*)$", text))
            listen, options = (
                " ".join(shlex.split(values.get(x, ""))) for x in ("LISTEN", "OPTIONS")
            )
            yield str(file), [f"--listen={listen}", *options.split()]


def _running_exports() -> Iterator[tuple[str, list[str]]]:
    for process in host.ROOT.glob("proc/[0-9]*"):
        with suppress(OSError):  # The process has just ended.
            words = (process / "cmdline").read_text(errors="replace").split("\0")
            is_export = "--serve" in words and any(word.endswith("mdcadm") for word in words)
            if is_export and process.stat().st_uid == os.geteuid():
                yield f"mdcadm --serve, process {process.name}", words
