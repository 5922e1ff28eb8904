"""The daemon sleeps on no disk itself, or a hung one would keep it from restarting."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[3]
DIRECT_CALL = re.compile(
    r"\bos\.(preadv|pwritev|fsync|fdatasync)\(|\bos\.open\(.*O_RDONLY \| os\.O_(EXCL|DIRECT)\b"
)
EXCEPTIONS = {
    "mdcluster/host/disk_io.py": "a process without a helper",
    "mdcluster/host/syscalls.py": "the helper process",
    "mdcluster/md/io/member.py": "the embedded driver, whose I/O must end before its process",
    "mdcluster/md/kernel/selftest/fixtures.py": "the self-test's process",
    "daemon/storage_test/marked.py": "the storage test's process",
    "mdcluster/config/keystore.py": "the state directory",
    "mdcluster/host/file_trials.py": "the daemon's own directories",
    "mdcluster/host/files.py": "the daemon's own directories",
    "mdcluster/runtime/journal/store.py": "the state directory",
    "mdcluster/runtime/journal/trial.py": "the state directory",
}


def test_calls_that_can_sleep_on_a_disk_go_through_disk_io():
    sources = (path for top in ("mdcluster", "daemon") for path in (ROOT / top).rglob("*.py"))
    found = {str(x.relative_to(ROOT)) for x in sources if DIRECT_CALL.search(x.read_text())}
    assert found == set(EXCEPTIONS)
