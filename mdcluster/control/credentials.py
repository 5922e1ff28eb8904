"""The identity of a Unix socket's peer, as reported by the kernel."""

import _socket as socket  # This loads faster than the `socket` module.
import os
import pwd
import re
import struct
from typing import Final

from mdcluster.control.named_tuples import NamedTuple

_UCRED: Final = struct.Struct("iII")
_LOGIN_UID_UNSET: Final = 0xFFFFFFFF
_NAME_CHARS_MAX: Final = 32


class Credentials(NamedTuple):
    """`login_uid` is the user who logged in, before any sudo or su, or else equals `uid`."""

    uid: int
    login_uid: int


def peer_credentials(sock: socket.socket) -> Credentials:
    pid, uid, _ = _UCRED.unpack(sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size))
    return _process_credentials(pid, uid)


def peer_pid(sock: socket.socket) -> int:
    pid, _, _ = _UCRED.unpack(sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size))
    return int(pid)


def own_credentials() -> Credentials:
    return _process_credentials(os.getpid(), os.geteuid())


def user_name(uid: int) -> str:
    """Return the user's name with special characters replaced. This may block, as on LDAP."""
    try:
        return safe_name(pwd.getpwuid(uid).pw_name)
    except KeyError:
        return str(uid)


def safe_name(text: str) -> str:
    return re.sub(r"[^\w.-]", "_", text, flags=re.ASCII)[:_NAME_CHARS_MAX]


def _process_credentials(pid: int, uid: int) -> Credentials:
    try:
        with open(f"/proc/{pid}/loginuid") as file:
            login_uid = int(file.read())
    except OSError, ValueError:
        login_uid = _LOGIN_UID_UNSET
    return Credentials(uid, uid if login_uid == _LOGIN_UID_UNSET else login_uid)
