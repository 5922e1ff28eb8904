"""The copy walk's thin syncs among faults, on the kernel driver. The walk has its own guests."""

import subprocess
import sys


def test_thin_syncs_keep_every_block():
    steps = "thin_sync", "worn_last_copy"
    options = "--kernel", "uml", "--seed", "1", "--steps", "8", "--only", *steps
    command = [sys.executable, "-m", "tests.walk.copies", *options]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0 and "step thin_sync" in done.stdout, done.stdout + done.stderr
