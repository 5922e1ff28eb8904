"""The encoded bundles that the agent and the daemon pass to each other. All calls block.

Each blob is a file in the mailbox, named by its digest. The agent's report and the daemon's plan
say which of them are current.
"""

import os
import time
from collections.abc import Container
from contextlib import suppress
from pathlib import Path
from typing import Final

from mdcluster.host.files import Sync, replace_file
from mdcluster.metadata.guest_area import digest_of

UNLISTED_S: Final = 60
"""How long a blob is kept that neither file names, since the one that will name it comes later."""


class Blobs:
    def __init__(self, mailbox_directory: Path) -> None:
        self._directory = mailbox_directory / "bundles"

    def has(self, digest: str) -> bool:
        return (self._directory / digest).exists()

    def get(self, digest: str) -> bytes:
        return (self._directory / digest).read_bytes()

    def put(self, data: bytes) -> str:
        digest = digest_of(data)
        self._directory.mkdir(mode=0o700, exist_ok=True)
        staged = f".{digest}.{os.getpid()}"
        replace_file(self._directory / digest, data, Sync.NOTHING, mode=0o600, staged_name=staged)
        return digest

    def prune(self, kept: Container[str]) -> None:
        for path in self._directory.glob("*"):
            with suppress(FileNotFoundError):
                if path.name not in kept and abs(time.time() - path.stat().st_mtime) > UNLISTED_S:
                    path.unlink()
