"""Runs suites, side by side or in turn, and adds up their results."""

import os
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from xml.etree import ElementTree

from tests.suites.table import SUITES

ROOT = Path(__file__).parents[2]
LOGS = ROOT / ".pytest_cache/suites"
JOBS = int(os.environ.get("JOBS") or os.process_cpu_count())
SIDE_BY_SIDE = 3 * JOBS
"""Suites also wait, so more of them run at once than there are cores."""
SHARED_MEMORY = "/dev/shm"

# With the padding, malloc reuses the buffers of disk images instead of faulting each one in.
PRELUDE = """
pytest() {
    MALLOC_TOP_PAD_=67108864 "${PYTHON%/*}/pytest" -q -o tmp_path_retention_policy=failed \\
        --junit-xml="$(mktemp "$REPORTS/XXXXXX.xml")" "$@"
}
"""
# Where Linux groups tasks by session, a nice value counts only within the session.
LOWEST_PRIORITY = "renice -n 19 $$ >/dev/null; { echo 19 >/proc/self/autogroup; } 2>/dev/null || :"


def memory_folder():
    """Return a folder in memory for temporary files, if it has 1 GiB per core and is not noexec.

    The cluster tests write several GiB. On one disk, that would delay journals and quorum disks.
    """
    with suppress(OSError):
        found = os.statvfs(SHARED_MEMORY)
        if found.f_bavail * found.f_frsize > JOBS << 30 and not found.f_flag & os.ST_NOEXEC:
            return SHARED_MEMORY
    return os.environ.get("TMPDIR", "/tmp")


def counted_tests(reports):
    """Return how many tests have passed, failed or were skipped, by pytest's reports."""
    counts = Counter()
    for report in reports.iterdir():
        for case in ElementTree.parse(report).iter("testcase") if report.stat().st_size else ():
            tags = {child.tag for child in case}
            has_failed = tags & {"failure", "error"}
            counts["failed" if has_failed else "skipped" if "skipped" in tags else "passed"] += 1
    return counts


class Runner:
    def __init__(self, suites=SUITES, logs=LOGS):
        self._suites, self._logs = suites, logs
        self._sessions = set()
        self._is_interrupted = False

    def run_alone(self, name):
        """Run one suite on the terminal, and return its counts."""
        return self._run(name, None)

    def run_group(self, group, install_tools):
        """Run all of a group's suites, also after a failure, and return their counts.

        The fillers need no tools, so they begin during the installation.
        """
        with ThreadPoolExecutor(JOBS) as fillers, ThreadPoolExecutor(SIDE_BY_SIDE) as pool:
            try:
                filled = [fillers.submit(self._run_logged, x, True) for x in group.fillers]
                install_tools()
                counts = [x for stage in group.stages for x in pool.map(self._run_logged, stage)]
                return sum([*counts, *(x.result() for x in filled)], Counter())
            except BaseException:  # Not even the terminal's signal reaches the fillers' sessions.
                self._is_interrupted = True
                for session in [*self._sessions]:
                    with suppress(ProcessLookupError):
                        os.killpg(session, signal.SIGINT)
                raise

    def _run_logged(self, entry, is_filler=False):
        if self._is_interrupted:
            return Counter()
        name, began_s = entry.split()[0], time.monotonic()
        self._logs.mkdir(parents=True, exist_ok=True)
        with (self._logs / f"{name}.log").open("w+", errors="replace") as log:
            counts = self._run(entry, log, is_filler)
            log.seek(0)
            output = log.read()
        if self._is_interrupted or not (counts["failed"] or "Warning: " in output):
            output = ""
        verdict, took_s = "FAILED" if counts["failed"] else "ok", time.monotonic() - began_s
        print(f"{output}{verdict:7}{name:19}{counts.total():6} in {took_s:4.0f} s\n", end="")
        return counts

    def _run(self, entry, log, is_filler=False):
        name, _, variables = entry.partition(" ")
        reports = self._logs / name
        shutil.rmtree(reports, ignore_errors=True)
        reports.mkdir(parents=True)
        script = [PRELUDE, LOWEST_PRIORITY * is_filler, variables, self._suites[name].script]
        given = {"PYTHON": sys.executable, "JOBS": str(JOBS), "IN_MEMORY": memory_folder()}
        # They are no environment variables, since the tests run make too.
        values = (
            f"{key}={shlex.quote(x)}" for key, x in (given | {"REPORTS": str(reports)}).items()
        )
        with subprocess.Popen(
            ["bash", "-ec", "\n".join([*values, *script])],
            cwd=ROOT,
            stdin=subprocess.DEVNULL if log else None,
            stdout=log,
            stderr=log,
            start_new_session=is_filler,
        ) as process:
            if is_filler:
                self._sessions.add(process.pid)
        self._sessions.discard(process.pid)
        counts = counted_tests(reports)
        if process.returncode:  # A crash of pytest is in no report.
            counts["failed"] = max(counts["failed"], 1)
        return counts or Counter(passed=1)
