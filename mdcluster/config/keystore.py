"""This node's secret keys, stored as STATE_DIR/keys/N.secret (N from 1) and never overwritten."""

import os
import re
import stat
import tempfile
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Self

import zmq
from zmq.utils import z85

from mdcluster.config.clusterips import NodeLine
from mdcluster.config.errors import ConfigError, IdentityError
from mdcluster.config.identity import KEYS_DIR
from mdcluster.config.keytext import decode_key, encode_key
from mdcluster.host.files import read_bounded, sync_dir

_KEY_FILE_PREFIX: Final = "mdcluster-secret-key 1 "
_FILE_BYTES_MAX: Final = 256


@dataclass(frozen=True, slots=True)
class KeyPair:
    """A CURVE key pair. `public` has the text form used in clusterips, and `secret` is 32 bytes."""

    public: str
    secret: bytes = field(repr=False)

    @classmethod
    def from_secret(cls, secret: bytes) -> Self:
        return cls(encode_key(z85.decode(zmq.curve_public(z85.encode(secret)))), secret)

    @classmethod
    def generate(cls) -> Self:
        return cls.from_secret(z85.decode(zmq.curve_keypair()[1]))


def keygen(state_dir: Path, *, rotate: bool = False) -> KeyPair:
    """Return the newest key pair. Generate one first if there is none or if `rotate` is set."""
    files = _key_files(state_dir)
    if files and not rotate:
        return _read_key_pair(files[-1])
    folder = state_dir / KEYS_DIR
    path = folder / f"{int(files[-1].stem) + 1 if files else 1}.secret"
    pair = KeyPair.generate()
    try:
        state_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        folder.mkdir(mode=0o700, exist_ok=True)
        with tempfile.NamedTemporaryFile("w", dir=folder) as file:
            file.write(f"{_KEY_FILE_PREFIX}{encode_key(pair.secret, secret=True)}\n")
            file.flush()
            os.fsync(file.fileno())
            os.link(file.name, path)  # Unlike a rename, a link never replaces an existing key.
        for directory in (folder, state_dir, state_dir.parent):
            sync_dir(directory)
    except OSError as error:
        raise _unusable_error(path, error) from error
    return pair


def newest_public_key(state_dir: Path) -> str:
    """Return the node's newest public key, or "" if the node has no key pair."""
    files = _key_files(state_dir)
    return _read_key_pair(files[-1]).public if files else ""


def load_key_pair(state_dir: Path, me: NodeLine, clusterips: Path | str) -> KeyPair | None:
    """Load the pair for the last public key on `me`'s line, or return None if the line has none."""
    where = f"{clusterips}:{me.line}"
    if me.revoked:
        raise ConfigError(
            f"{where}: the key of this node ({me.name}) is revoked; run mdclusterd --keygen "
            "--rotate and put the new key in its place on all nodes"
        )
    if not me.keys:
        return None
    for pair in [_read_key_pair(path) for path in _key_files(state_dir)]:
        if pair.public == me.keys[-1]:
            return pair
    raise ConfigError(
        f"{where}: the key of this node ({me.name}) matches no secret key in "
        f"{state_dir / KEYS_DIR}; put the output of mdclusterd --keygen on this line, on all nodes"
    )


def _key_files(state_dir: Path) -> list[Path]:
    """Return the paths of the secret key files, oldest first."""
    if not zmq.has("curve"):
        raise ConfigError("keys need a libzmq built with CURVE; install pyzmq from its wheel")
    folder = state_dir / KEYS_DIR
    try:
        files = [path for path in folder.iterdir() if re.fullmatch(r"[0-9]+\.secret", path.name)]
    except FileNotFoundError:
        return []
    except OSError as error:
        raise _unusable_error(folder, error) from error
    return sorted(files, key=lambda path: int(path.stem))


def _read_key_pair(path: Path) -> KeyPair:
    try:
        mode = stat.S_IMODE(path.stat().st_mode)
        text = read_bounded(path, _FILE_BYTES_MAX).decode(errors="replace")
    except OSError as error:
        raise _unusable_error(path, error) from error
    if mode & 0o077:
        raise ConfigError(
            f"{path}: other users have access to this secret key (mode {mode:04o}); chmod 600 it, "
            "and rotate the key if it may have been copied"
        )
    try:
        return KeyPair.from_secret(
            decode_key(text.removeprefix(_KEY_FILE_PREFIX).strip(), secret=True)
        )
    except ValueError as error:
        raise ConfigError(
            f"{path}:1: invalid secret key: {error}; restore the file, or remove it and run "
            "mdclusterd --keygen --rotate"
        ) from None


def _unusable_error(path: Path, error: OSError) -> IdentityError:
    return IdentityError(
        f"{path} cannot be used: {error.strerror}; run as the daemon's user, and check the free "
        "space and [paths] state_dir"
    )
