"""The stamp by which the daemon tells whether the agent runs the installed code."""

import os
from pathlib import Path

from mdcluster.failover.model.records import Mailbox


def stamp_file(mailbox: Mailbox) -> Path:
    """Return the file in which the agent records its stamp when it starts."""
    return mailbox.directory / "stamp"


def stamp(pid: int) -> bytes:
    """Return the stamp that the agent with this process ID has if it runs the installed code.

    The ID keeps a predecessor's stamp from counting.
    Raise OSError if this code is no longer installed, as in the middle of an upgrade.
    """
    return f"{pid} {os.stat(__file__).st_ctime_ns}\n".encode()


def is_outdated(mailbox: Mailbox, pid: int) -> bool:
    try:
        installed = stamp(pid)
    except OSError:  # Another agent might not start now.
        return False
    try:
        return stamp_file(mailbox).read_bytes() != installed
    except OSError:
        return True
