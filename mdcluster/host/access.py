"""The guard's access to the host's files, signals, clock and systemd. Tests supply a fake host."""

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Self

from mdcluster.host.blockdev import read_attribute
from mdcluster.host.programs import output_of
from mdcluster.scheduling.threads import start_call

READ_WAIT_S: Final = 2.0


@dataclass(frozen=True)
class HostAccess:
    root: Path
    kill: Callable[[int, int], None]
    run: Callable[..., str]
    now_s: Callable[[], float]
    sleep: Callable[[float], None]
    _hanging_paths: set[Path] = field(default_factory=set)

    @classmethod
    def real(cls, root: Path, kill: Callable[[int, int], None]) -> Self:
        return cls(root, kill, output_of, time.monotonic, time.sleep)

    @property
    def proc(self) -> Path:
        return self.root / "proc"

    @property
    def sys(self) -> Path:
        return self.root / "sys"

    def try_read[T](self, path: Path, read: Callable[[Path], T]) -> T | None:
        """Make a call that could wait for held I/O. Return None if it fails or hangs."""

        def attempt() -> T | None:
            result = None
            with suppress(OSError):
                result = read(path)
            self._hanging_paths.discard(path)
            return result

        if path in self._hanging_paths:
            return None
        self._hanging_paths.add(path)
        return start_call(attempt).result_within(READ_WAIT_S, None)

    def is_shutting_down(self) -> bool:
        state = self.run("systemctl", "is-system-running").strip()
        return state == "stopping" or bool(self._final_action())

    def will_reboot(self) -> bool:
        jobs = self.run("systemctl", "list-jobs", "--full", "--no-legend").split()
        goals = {self._final_action(), *(word.removesuffix(".target") for word in jobs)}
        return goals.isdisjoint(("poweroff", "halt"))

    def stopping_units(self) -> set[str]:
        options = "--state=deactivating", "--full", "--plain", "--no-legend"
        lines = self.run("systemctl", "list-units", *options).splitlines()
        return {unit for line in lines for unit in line.split()[:1]}

    def _final_action(self) -> str:
        """Return the verb of systemd-shutdown, which replaces systemd once all units are down."""
        program, verb, *_ = *read_attribute(self.proc, "1/cmdline").split("\0"), ""
        return verb if program.endswith("/systemd-shutdown") else ""
