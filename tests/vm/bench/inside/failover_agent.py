"""Run mdcluster's failover agent, and append the start and the end of each command to a file.

The argument is that file. Its lines have the form of those of `udevadm monitor`.
"""

import sys
import time

from mdcluster import launch
from mdcluster.failover.host.commands import Commands


def record_commands(log):
    run = Commands._capture

    async def recorded(self, argv, *rest):
        words = " ".join(" ".join(argv).split())[:70]
        log.write(f"AGENT [{time.monotonic():.6f}] runs {words}\n")
        try:
            return await run(self, argv, *rest)
        finally:
            log.write(f"AGENT [{time.monotonic():.6f}] ran {words}\n")

    Commands._capture = recorded


if __name__ == "__main__":
    with open(sys.argv[1], "a", buffering=1) as file:
        record_commands(file)
        sys.argv[1:] = ["--run-failover"]
        sys.exit(launch.mdclusterd())
