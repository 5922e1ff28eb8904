"""The self-test's verdict on the running kernel, kept in the state directory.

Only a pass or an observed fault is recorded. A test that could not finish proves nothing.
"""

import json
import os
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

from mdcluster.config.identity import SELF_TEST_FILE
from mdcluster.host.files import Sync, replace_file

RECORD_FILE: Final = SELF_TEST_FILE


@dataclass(frozen=True, slots=True)
class SelfTestRecord:
    kernel: str
    fault: str | None  # None if the kernel has passed


def running_kernel() -> str:
    """Name the kernel with its build, because an update can keep the release's name."""
    return f"{os.uname().release} {os.uname().version}"


def read_record(state_dir: Path) -> SelfTestRecord | None:
    """Return None if the record is missing, damaged, or about another kernel."""
    with suppress(OSError, ValueError, TypeError):
        record = SelfTestRecord(**json.loads((state_dir / RECORD_FILE).read_bytes()))
        if record.kernel == running_kernel():
            return record
    return None


def write_record(state_dir: Path, record: SelfTestRecord) -> None:
    state_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    data, staged = json.dumps(asdict(record)).encode(), f"{RECORD_FILE}.{os.getpid()}"
    replace_file(state_dir / RECORD_FILE, data, Sync.ALL, staged_name=staged)
