"""Sync progress for `--wait`: a bar on a terminal, or plain lines in a pipe."""

import os
from typing import Protocol

lazy from rich.console import Console
lazy from rich.progress import BarColumn, Progress, TaskID, TextColumn
lazy from rich.progress import Progress as RichProgress

from mdcluster.control.arrays import SyncInfo
from mdcluster.control.mdstat_text import sync_line
from mdcluster.core.model.labels import sync_label
from mdcluster.tools.output import Output

REFRESH_HZ = 2
"""Redraws per second. The rate is low because rich resends the bar even if it has not changed."""


class ProgressDisplay(Protocol):
    def show(self, sync: SyncInfo | None, text: str) -> None: ...

    def close(self) -> None: ...


class LineProgress:
    """Prints a line for every 10% of progress and whenever the state or wait reason changes."""

    STEP_PERCENT = 10

    def __init__(self, device: str, output: Output) -> None:
        self._device = device
        self._output = output
        self._last_printed_step: tuple[str, int] | None = None

    def show(self, sync: SyncInfo | None, text: str) -> None:
        step = int(_percent(sync) // self.STEP_PERCENT)
        reason = _delay_reason(sync, text)
        position = (
            f"{sync_label(sync.kind)} {sync.state} {reason}" if sync is not None else reason,
            step,
        )
        if position == self._last_printed_step:
            return
        self._last_printed_step = position
        words = (sync_line(sync, for_people=True).strip() if sync is not None else "", reason)
        self._output.info(f"{self._device}: {': '.join(filter(None, words)) or 'waiting'}")

    def close(self) -> None:
        """Do nothing, since printing lines does not change the terminal's state."""


class BarProgress:
    """A progress bar, drawn on stderr to keep stdout free for the command's output."""

    def __init__(self, device: str) -> None:
        self._device = device
        self._bar: RichProgress = Progress(
            TextColumn("{task.description}"),
            BarColumn(),
            TextColumn("{task.percentage:>5.1f}%  {task.fields[rest]}"),
            console=Console(stderr=True),
            transient=True,
            refresh_per_second=REFRESH_HZ,
        )
        self._task: TaskID = self._bar.add_task(device, total=100.0, rest="")
        self._bar.start()

    def show(self, sync: SyncInfo | None, text: str) -> None:
        if sync is None:
            self._bar.update(self._task, rest=text)
            return
        eta = "" if sync.eta_s is None else f"  {sync.eta_s // 60}:{sync.eta_s % 60:02d} left"
        rest = f"{sync.speed_kib} KiB/s{eta}" if sync.state == "running" else text or sync.state
        title = f"{self._device} {sync_label(sync.kind)}"
        self._bar.update(self._task, completed=_percent(sync), description=title, rest=rest)

    def close(self) -> None:
        self._bar.stop()


def make_progress(device: str, output: Output) -> ProgressDisplay:
    drawn = output.is_terminal and output.err.isatty() and os.environ.get("TERM", "dumb") != "dumb"
    if drawn and not output.quiet:
        return BarProgress(device)
    return LineProgress(device, output)


def _delay_reason(sync: SyncInfo | None, text: str) -> str:
    """Return `text`, which says why the sync operation is delayed, or "" if it is running."""
    return "" if sync is not None and sync.state == "running" else text


def _percent(sync: SyncInfo | None) -> float:
    if sync is None:
        return 0.0
    return min(100.0, 100.0 * sync.position_sectors / max(sync.end_sectors, 1))
