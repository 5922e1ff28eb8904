"""Parsing of the host arguments and options of `--setup` and `--add-node`."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from mdcluster.config.clusterips import NODES_MAX, did_you_mean
from mdcluster.config.settings import FILE_BYTES_MAX
from mdcluster.config.short_timings import STORAGE_TIMINGS
from mdcluster.daemon.secret_files import exposures
from mdcluster.fence.checks import SECRET_OPTION_PATTERN
from mdcluster.host.files import read_bounded
from mdcluster.tools.cli.values import UsageError

AGENTS_DIR: Final = "/usr/sbin"
_SSH_TARGET_PATTERN: Final = re.compile(r"(\w[\w.@\\-]*@)?[\w:][\w.:%-]*", re.ASCII)
_OPTIONS_WITH_VALUE: Final = ("name", "address", "site", "priority")
_FLAGS: Final = ("preferred", "spectator")
_BOOLEANS: Final = {"true": True, "false": False}

TomlTable = dict[str, Any]


@dataclass
class HostSpec:
    """A host argument of the form `[USER@]HOST[,OPTION...]`."""

    target: str  # the ssh destination, `[USER@]HOST`
    name: str = ""
    addresses: list[str] = field(default_factory=list)
    line_options: list[str] = field(default_factory=list)  # for /etc/clusterips
    fence: TomlTable = field(default_factory=dict)  # the host's fence agent options


def parse_hosts(words: Sequence[str]) -> list[HostSpec]:
    if len(words) > NODES_MAX:
        raise UsageError(f"{len(words)} hosts are given; a cluster has at most {NODES_MAX}")
    specs = [_parse_host(word) for word in words]
    hosts = [spec.target.rpartition("@")[2].lower() for spec in specs]
    if twice := next((host for host in hosts if hosts.count(host) > 1), None):
        raise UsageError(f"host {twice} is given twice")
    return specs


def _parse_host(word: str) -> HostSpec:
    target, *options = word.split(",")
    if not _SSH_TARGET_PATTERN.fullmatch(target):
        raise UsageError(f"{target!r} is not a host; write [USER@]HOST[,OPTION...]")
    spec = HostSpec(target)
    for option in options:
        key, _, value = option.partition("=")
        if key.startswith("fence.") and value:
            spec.fence[key.removeprefix("fence.")] = _fence_option(key, value)
        elif option not in _FLAGS and not (
            key in _OPTIONS_WITH_VALUE and re.fullmatch(r"[^\s#]+", value)
        ):
            known = (*(f"{name}=" for name in _OPTIONS_WITH_VALUE), *_FLAGS, "fence.KEY=")
            raise UsageError(
                f"{target}: bad option {key!r}; a host takes "
                f"{', '.join(known)}, and hosts are separated by spaces{did_you_mean(key, known)}"
            )
        elif key == "name":
            spec.name = value
        elif key == "address":
            spec.addresses.append(value)
        else:
            spec.line_options.append(option)
    return spec


def requested_settings(given: Mapping[str, str]) -> TomlTable:
    """Convert the options to a table for mdcluster.toml. The settings parser validates it later."""
    table: TomlTable = {}
    if "name" in given:
        table["cluster"] = {"name": given["name"]}
    if (witness := given.get("witness")) is not None:
        table["quorum"] = {"etcd": witness.split(",")} if "://" in witness else {"disk": witness}
        if "disk" in table["quorum"] and not witness.startswith("/"):
            raise UsageError("--witness takes the absolute path of a disk, or etcd's URLs")
    if "short-timings" in given:
        table["timing"] = dict(STORAGE_TIMINGS)
    if "sites" in given:
        for site, pattern in _parse_key_values("--sites", given["sites"].split(","), "SITE=GLOB"):
            table.setdefault("sites", {}).setdefault(site, []).append(pattern)
    if "fence-agent" in given:
        command, *words = given["fence-agent"].split(",")
        agent: TomlTable = {"command": command if "/" in command else f"{AGENTS_DIR}/{command}"}
        if pairs := _parse_key_values("--fence-agent", words, "AGENT,KEY=VALUE"):
            agent["options"] = {key: _fence_option(key, value) for key, value in pairs}
        table["fence"] = {"agent": agent}
    return table


def _fence_option(key: str, value: str) -> str | bool:
    """Return an option's value. A secret is read from the file that `@FILE` names."""
    if not SECRET_OPTION_PATTERN.search(key):
        return _BOOLEANS.get(value, value)
    if not value.startswith("@"):
        raise UsageError(
            f"other users can read a command's arguments, so change this {key}; put the new one "
            f"into a file with the mode 600, and write {key}=@FILE"
        )
    file = Path(value[1:])
    try:
        secret = read_bounded(file, FILE_BYTES_MAX).decode().rstrip("\r\n")
    except (OSError, ValueError) as error:  # Its text could quote a password that begins with @.
        why = error.strerror if isinstance(error, OSError) else "it is not UTF-8 text"
        raise UsageError(f"cannot read the file after {key}=@: {why}") from None
    if exposure := next(exposures([file]), None):
        raise UsageError(exposure)
    if not secret:
        raise UsageError(f"{file} is empty; put the {key} into it")
    return secret


def _parse_key_values(option: str, words: Sequence[str], form: str) -> list[tuple[str, str]]:
    parts = [word.partition("=") for word in words]
    if not all(key and value for key, _, value in parts):
        raise UsageError(f"write {option}={form},...; a value cannot contain a comma")
    return [(key, value) for key, _, value in parts]
