"""Runs a command and prints `{"began_ns": ..., "ended_ns": ...}`.

python -I -S tests/vm/bench/inside/timed.py COMMAND ...
"""

import json
import os
import sys
import time

QUIET_S = 0.3


def main(*command: str) -> int:
    began_ns = time.monotonic_ns()
    _, status = os.waitpid(os.posix_spawnp(command[0], command, os.environ), 0)
    ended_ns = time.monotonic_ns()
    time.sleep(QUIET_S)  # mdadm exits before its change has spread: leave the CPU to the kernel
    print(json.dumps({"began_ns": began_ns, "ended_ns": ended_ns}))
    return os.waitstatus_to_exitcode(status)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
