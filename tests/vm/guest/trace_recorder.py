"""Guest-only program that records traces of the `trace_script` scripts: `... FILE [AFTER]`.

Each trace is appended to FILE after a line with the script's name. If a script hangs, the program
writes `#! NAME hangs` and exits, because only a reboot removes a hung array. After the reboot, pass
NAME as AFTER to continue with the next script.
"""

import asyncio
import os
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Final, TextIO

from mdcluster.core.model.array import ArrayState
from tests.unit.md.trace_player import Player, TraceLine, encode_line
from tests.unit.md.trace_script import SCRIPTS, steps
from tests.vm.guest.kernel_lab import Disks, KernelLab

QUIET_S: Final = 0.25
"""This exceeds the 200 ms interval at which the driver polls md for unsignalled changes."""
POLL_S: Final = 0.02
LIMIT_S: Final = 120.0
"""Timeout for one whole script."""


class KernelBench(KernelLab):
    """The kernel driver as a bench for scripts. It has no error gates, so md sees the errors."""

    def __init__(self, disks):
        super().__init__(disks, None)

    async def restart(self, state: ArrayState) -> None:
        await self.driver.close()
        self.driver = self.new_driver()
        assert await self.driver.inherit([state]) == (state.uuid,)
        self.driver.listen(self)


async def _until_stable(look: Callable[[], TraceLine]) -> None:
    """Wait until the result of `look` has not changed for `QUIET_S`."""
    loop = asyncio.get_running_loop()
    before, since_s = look(), loop.time()
    while loop.time() < since_s + QUIET_S:
        await asyncio.sleep(POLL_S)
        now = look()
        if now != before:
            before, since_s = now, loop.time()


async def _record(disks: Disks, script: str, out: TextIO) -> None:
    """Play one script and write its trace to `out`. Raise TimeoutError if the script hangs."""
    bench = KernelBench(disks)
    player = Player(bench)
    before: TraceLine | None = None
    async with asyncio.timeout(LIMIT_S):
        for step in steps(script):
            line = await player.step(step, _until_stable)
            print(encode_line(line, before), file=out, flush=True)
            before = line
        await bench.close()


def main(target: str, after: str = "") -> None:
    """Record all scripts, or only the scripts that follow the script named `after`."""
    names = list(SCRIPTS)
    with tempfile.TemporaryDirectory() as folder, open(target, "a") as out:
        disks = Disks(Path(folder))
        for name in names[names.index(after) + 1 if after else 0 :]:
            print(f"# {name}", file=out, flush=True)
            print(name, flush=True)
            try:
                asyncio.run(_record(disks, SCRIPTS[name], out))
            except TimeoutError:
                print(f"#! {name} hangs", file=out, flush=True)
                os._exit(1)
        disks.close()


if __name__ == "__main__" and "LAB_GUEST" in os.environ:
    main(*sys.argv[1:])
