"""The settings that a worker gets from its daemon, and the files of a test."""

import json
from pathlib import Path
from typing import Final, NamedTuple

from mdcluster.control.client import Client
from mdcluster.control.json_records import from_json, to_json
from mdcluster.control.storage_test import LUNS_MAX, StorageTestError, TargetLun
from mdcluster.host.files import Sync, replace_file

FILE_PREFIX: Final = "storage-test-"


class Record(NamedTuple):
    """The origin's list of things to clean up."""

    targets: tuple[TargetLun, ...]
    has_array: bool = False


class WorkerContext(NamedTuple):
    run: str
    state_dir: str
    socket: str
    members: tuple[str, ...]
    may_abort: bool = True

    @property
    def record_path(self) -> Path:
        return Path(self.state_dir, f"{FILE_PREFIX}{self.run}.json")

    def link(self, lun: int) -> Path:
        """Return a name that means this LUN on every host on which the name exists."""
        return Path(self.socket).with_name(f"{FILE_PREFIX}{self.run}-{lun}")

    def remove_links(self) -> None:
        for lun in range(LUNS_MAX):
            self.link(lun).unlink(missing_ok=True)

    def client(self) -> Client:
        return Client(self.socket, reconnect_timeout_s=0)

    def store(self, record: Record) -> None:
        replace_file(self.record_path, json.dumps(to_json(record)).encode(), Sync.ALL)

    def load(self) -> Record:
        try:
            raw = json.loads(self.record_path.read_bytes())
        except ValueError:
            raise StorageTestError(f"{self.record_path} is damaged") from None
        return from_json(Record, raw, str(self.record_path), strict=False)
