"""Small released names that mdcluster no longer uses."""

import threading
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Final

from mdcluster.config.settings import Settings
from mdcluster.control.arrays import WaitInfo
from mdcluster.core.model.array import SyncKind
from mdcluster.core.model.cures import DEVICE, Hint
from mdcluster.core.rules.hints import forget_command
from mdcluster.daemon.checks.host import findings
from mdcluster.md.driver import DriverError
from mdcluster.md.faults import DiskAccess
from mdcluster.md.kernel.device.member_table import MemberTable
from mdcluster.md.kernel.parts.userspace_copy import copy_range
from mdcluster.mesh.options import is_ipv6
from mdcluster.tools.output import one_line
from mdcluster.tools.render.causes import wait_facts

PAGE_CHUNK_MAX_SECTORS: Final = 4096


def doubts(settings: Settings, settings_file: Path | None = None) -> Iterator[str]:
    return (finding.text for finding in findings(settings, settings_file))


def copy(
    array: MemberTable,
    lo_sectors: int,
    hi_sectors: int,
    check: Callable[[], None],
    kind: SyncKind,
) -> tuple[int, int]:
    """Like `copy_range`, but raise DriverError for unreadable sectors instead of returning them."""
    copied, different, unreadable = copy_range(array, (lo_sectors, hi_sectors), check, kind, ())
    if unreadable:
        raise DriverError(f"array {array.name}: no member can supply sector {unreadable[0][0]}")
    return copied, different


class Freeze:
    """A fault that blocks I/O until `thaw`. `reached` is set when the first request blocks."""

    def __init__(self) -> None:
        self.reached = threading.Event()
        self._thawed = threading.Event()

    def __call__(self, access: DiskAccess) -> None:
        self.reached.set()
        self._thawed.wait()

    def thaw(self) -> None:
        self._thawed.set()


def endpoint(host: str, port: int | str) -> str:
    return f"[{host}]:{port}" if is_ipv6(host) else f"{host}:{port}"


def why_lines(waiting: Iterable[WaitInfo]) -> Iterator[str]:
    """Yield two lines per wait: its reason, then its age, who it waits on and when it will end."""
    for wait in waiting:
        yield one_line(f"{wait.subject}: {wait.reason}")
        if facts := wait_facts(wait):
            yield f"    {facts}"


def last_copy_lost_hint(name: str) -> Hint:
    return Hint(
        "if the disk is permanently lost, go back to an older copy, which lacks all writes since "
        "it failed: ",
        forget_command(name).then("--adopt", "--force", DEVICE),
    )


LAST_IS_LOST: Final = last_copy_lost_hint("ARRAY")
