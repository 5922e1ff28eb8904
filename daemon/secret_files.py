"""The files that hold a node's passwords and secret keys, and their protection from other users."""

import re
import stat
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from glob import escape
from pathlib import Path
from typing import Final

from mdcluster.config.errors import ConfigError
from mdcluster.config.identity import KEYS_DIR
from mdcluster.config.settings import Settings
from mdcluster.core.model.cures import Cure
from mdcluster.fence.checks import SECRET_OPTION_PATTERN

_NODE_KEY_SUFFIX: Final = ".secret"
_FILE_OPTION: Final = re.compile(r"(passw(or)?d[_-]script|identity[_-]file)$")
_DISTRIBUTION: Final = re.compile(r"/(usr/(?!local/)|s?bin/)")


def node_secrets(settings: Settings, settings_file: Path | None) -> Iterator[Path]:
    if settings_file is not None:
        path = settings_file.resolve()
        yield from filter(_names_password, (path, *path.parent.glob(f"{escape(path.name)}.*.bak")))
    quorum = settings.quorum
    yield from map(Path, filter(None, (quorum.etcd_password_file, quorum.etcd_key_file)))
    yield from agent_secrets(settings)
    with suppress(OSError):
        yield from sorted((settings.paths.state_dir / KEYS_DIR).glob(f"*{_NODE_KEY_SUFFIX}"))


def agent_secrets(settings: Settings) -> list[Path]:
    """Return the fence agent's password scripts and ssh keys. A command line with arguments, or a
    program of the distribution, gets its password from somewhere else."""
    agent = settings.fence.agent
    tables = (agent.options, *agent.nodes.values()) if agent else ()
    values = {table[name] for table in tables for name in table if _FILE_OPTION.search(name)}
    files = (Path(value).resolve() for value in sorted(values) if re.fullmatch(r"/\S+", value))
    return [path for path in files if not _DISTRIBUTION.match(str(path))]


def tls_secrets(directory: Path) -> list[Path]:
    """Return the secret files that qemu-nbd looks for in a directory of TLS credentials."""
    return [directory / "keys.psk", directory / "server-key.pem"]


def private_mode(mode: int) -> int:
    """Keep the group's access only if the administrator has already shut out all others."""
    return mode & 0o700 if mode & stat.S_IRWXO else mode


def open_to_others(secrets: Iterable[Path]) -> list[Path]:
    return [path for path in secrets if _safer_mode(path) is not None]


def close_to_others(secrets: Iterable[Path]) -> list[Path]:
    """Correct the files' modes where this process may. Return the files that it has changed."""
    closed = []
    for path in secrets:
        if (mode := _safer_mode(path)) is not None:
            with suppress(OSError):  # `exposures` reports what stays open.
                path.chmod(mode)
                closed.append(path)
    return closed


def closed_text(path: Path) -> str:
    return f"closed {path} to other users; they could read it, so replace the secret in it"


def close_or_refuse(secrets: Collection[Path], tell: Callable[[str], object]) -> None:
    """Close the files and `tell` of each change. Raise ConfigError if a secret stays readable."""
    for path in close_to_others(secrets):
        tell(closed_text(path))
    if remaining := "\n".join(exposures(secrets)):
        raise ConfigError(remaining)


def exposures(secrets: Iterable[Path]) -> Iterator[str]:
    """Describe each secret that other users can read. A closed directory protects its files."""
    for path in open_to_others(secrets):
        if path.resolve().parent.stat().st_mode & stat.S_IXOTH:
            cure = Cure((("chmod", f"{path.stat().st_mode & 0o700:o}", str(path)),))
            yield f"other users can read the secret in {path}; run {cure}, and replace the secret"


def _names_password(file: Path) -> bool:
    """A backup need not be valid TOML, and a password in a comment is a password too."""
    try:
        keys = re.findall(r"([\w-]+)['\"]?\s*=", file.read_text(errors="replace"))
    except OSError:
        return False
    return any(map(SECRET_OPTION_PATTERN.search, keys))


def _safer_mode(path: Path) -> int | None:
    """Return the mode that the file needs, or None if it needs no change."""
    try:
        found = path.stat().st_mode
    except OSError:  # The code that reads the file reports that.
        return None
    mode = stat.S_IMODE(found)
    wanted = mode & 0o700 if path.suffix == _NODE_KEY_SUFFIX else private_mode(mode)
    return wanted if stat.S_ISREG(found) and wanted != mode else None
