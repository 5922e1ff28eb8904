"""List the lines and branches of `mdcluster/core/` that no seed and no scenario reaches.

Planted bugs are left out, because they reach code that a correct core does not.
"""

import argparse
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import coverage

SETTINGS = """
[run]
branch = true
source = mdcluster/core
data_file = {folder}/data
concurrency = multiprocessing, thread
parallel = true
[report]
show_missing = true
skip_covered = true
exclude_also =
    if TYPE_CHECKING:
    (case _:\\n\\s*)?assert_never\\(
"""
SCENARIOS = ("pytest", "-q", "tests/scenarios", "-k", "not planted")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=1000)
    parser.add_argument("--jobs", type=int, default=os.cpu_count())
    given = parser.parse_args()
    seeds = ("tests.sim.run", "--no-floors", f"--seeds={given.seeds}", f"--jobs={given.jobs}")
    with tempfile.TemporaryDirectory() as folder:
        settings = Path(folder, "settings")
        settings.write_text(SETTINGS.format(folder=folder))
        measure = [sys.executable, "-m", "coverage", "run", f"--rcfile={settings}", "-m"]
        runs = [subprocess.Popen([*measure, *words]) for words in (SCENARIOS, seeds)]
        codes = [run.wait() for run in runs]
        found = coverage.Coverage(config_file=settings)
        found.combine()
        found.report()
    print("Missing: 12-14 are lines that never ran, and 12->15 is a branch that was never taken.")
    return "A seed or a scenario failed, so the report may be incomplete." if any(codes) else 0


if __name__ == "__main__":
    sys.exit(main())
