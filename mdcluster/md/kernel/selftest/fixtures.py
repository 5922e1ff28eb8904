"""Fixtures for the self-test: disks that fail on demand, and parallel writes.

Each disk is a loop device over a sparse file. A device-mapper device above the loop device can
make chosen ranges fail or respond slowly. Only these files are written.
"""

import mmap
import os
import shutil
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from mdcluster.core.model.array import ArrayState, Member, MemberState
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.host.files import open_fd
from mdcluster.host.programs import run_program
from mdcluster.md.results import DriverError
from mdcluster.metadata.layout import RAID10_NEAR2
from mdcluster.metadata.superblock import SECTOR

BLOCK: Final = 4096
DATA_OFFSET_SECTORS: Final = 2048
SLOT_OFFSET_SECTORS: Final = 1024
BITMAP_CHUNK_SECTORS: Final = 128
TRIAL_NAME: Final = "mdcluster-trial"
"""The metadata type of trial arrays, and the start of the names of their disks and folders."""
TOOLS: Final = ("losetup", "dmsetup")
TOOL_TIMEOUT_S: Final = 30.0
PATH: Final = f"{os.environ.get('PATH', '')}:/usr/sbin:/sbin"


def is_installed(tool: str) -> bool:
    return shutil.which(tool, path=PATH) is not None


def run_tool(*words: str, stdin: str | None = None) -> str:
    done = run_program(words, TOOL_TIMEOUT_S, stdin=stdin, env={**os.environ, "PATH": PATH})
    if done.returncode:
        raise DriverError(f"{' '.join(words)}: {done.stderr.strip() or done.returncode}")
    return done.stdout.strip()


@dataclass(frozen=True, slots=True)
class Fault:
    lo_sectors: int
    hi_sectors: int
    reads_fail: bool = False
    writes_fail: bool = False
    read_delay_ms: int = 0
    write_delay_ms: int = 0
    dead: bool = False  # All requests fail at once, even during `errors_postponed`.


class TrialDisks:
    """A set of empty test disks. `set_faults` requires `can_inject_faults`."""

    def __init__(
        self, folder: Path, count: int, sectors: int, *, can_inject_faults: bool = True
    ) -> None:
        self.count = count
        self.sectors = sectors
        self.can_inject_faults = can_inject_faults
        self._folder = folder
        self._dm_name_prefix = f"{TRIAL_NAME}-{os.getpid()}"
        self._loops: list[str] = []
        self._dm_tables: dict[str, str] = {}
        try:
            self._create_disks(count)
        except DriverError:
            self.close()
            raise

    def _create_disks(self, count: int) -> None:
        if is_installed("modprobe"):
            run_tool(
                "modprobe",
                "-a",
                "loop",
                *(["dm_mod", "dm_delay"] if self.can_inject_faults else []),
            )
        if self.can_inject_faults:
            self._create_dm_device(f"{self._dm_name_prefix}-bad", f"0 {self.sectors} error")
        for number in range(count):
            with self.image(number).open("wb") as file:
                file.truncate(self.sectors * SECTOR)
            self._loops.append(run_tool("losetup", "--find", "--show", str(self.image(number))))
            if self.can_inject_faults:
                self._create_dm_device(self._name(number), self._table(number, ()))

    def _create_dm_device(self, name: str, table: str) -> None:
        run_tool("dmsetup", "create", name, stdin=table)
        self._dm_tables[name] = table
        run_tool("dmsetup", "mknodes", name)

    def _name(self, number: int) -> str:
        return f"{self._dm_name_prefix}-{number}"

    def path(self, number: int) -> str:
        return (
            f"/dev/mapper/{self._name(number)}" if self.can_inject_faults else self._loops[number]
        )

    def image(self, number: int) -> Path:
        return self._folder / f"trial{number}"

    def set_faults(self, number: int, *faults: Fault) -> None:
        """Replace a disk's faults while I/O goes on. `faults` must be sorted by sector."""
        self.set_table(number, self._table(number, faults))

    @contextmanager
    def errors_postponed(self) -> Iterator[None]:
        """Make failing requests hang until this context exits, and then fail together."""
        run_tool("dmsetup", "suspend", "--noflush", "--nolockfs", f"{self._dm_name_prefix}-bad")
        try:
            yield
        finally:
            run_tool("dmsetup", "resume", f"{self._dm_name_prefix}-bad")

    def set_table(self, number: int, table: str) -> None:
        name = self._name(number)
        if self._dm_tables[name] == table:
            return
        self._dm_tables[name] = table
        run_tool("dmsetup", "suspend", "--noflush", "--nolockfs", name)
        run_tool("dmsetup", "load", name, stdin=table)
        run_tool("dmsetup", "resume", name)

    def _table(self, number: int, faults: Iterable[Fault]) -> str:
        """Build the disk's dm table. dm-delay can fail or delay reads and writes separately."""
        loop, bad = self._loops[number], f"/dev/mapper/{self._dm_name_prefix}-bad"
        lines, at = [], 0
        for fault in faults:
            lo, hi = fault.lo_sectors, fault.hi_sectors
            if at < lo:
                lines.append(f"{at} {lo - at} linear {loop} {at}")
            reads = bad if fault.reads_fail else loop
            writes = bad if fault.writes_fail else loop
            delay = f"delay {reads} {lo} {fault.read_delay_ms} {writes} {lo} {fault.write_delay_ms}"
            lines.append(f"{lo} {hi - lo} {'error' if fault.dead else delay}")
            at = hi
        if at < self.sectors:
            lines.append(f"{at} {self.sectors - at} linear {loop} {at}")
        return "\n".join(lines)

    def loop_device(self, number: int) -> str:
        return self._loops[number]

    def read_image(self, number: int, lo_sectors: int, length_bytes: int) -> bytes:
        with self.image(number).open("rb") as file:
            file.seek(lo_sectors * SECTOR)
            return file.read(length_bytes)

    def write_image(self, number: int, lo_sectors: int, data: bytes) -> None:
        """Write directly to the disk's image file, to imitate another host."""
        with self.image(number).open("r+b") as file:
            file.seek(lo_sectors * SECTOR)
            file.write(data)

    def close(self) -> None:
        for name in reversed(list(self._dm_tables)):
            with suppress(DriverError):
                run_tool("dmsetup", "remove", "--retry", name)
        for loop in self._loops:
            with suppress(DriverError):
                run_tool("losetup", "--detach", loop)
        self._dm_tables, self._loops = {}, []
        for image in self._folder.glob("trial*"):
            image.unlink()


def trial_state(
    size_sectors: int, *, level: int = 1, disks: int = 2, name: str = "selftest"
) -> ArrayState:
    members = (
        Member(
            DeviceId(f"00000000-0000-0000-0000-{number:012d}"),
            number,
            number,
            MemberState.IN_SYNC,
            DATA_OFFSET_SECTORS,
            size_sectors,
        )
        for number in range(disks)
    )
    return ArrayState(
        uuid=ArrayId("5e1f7e57-0000-4000-8000-000000000000"),
        name=name,
        level=level,
        layout=RAID10_NEAR2 if level == 10 else 0,
        chunk_sectors=128 if level == 10 else 0,
        raid_disks=disks,
        size_sectors=size_sectors,
        bitmap_chunk_sectors=BITMAP_CHUNK_SECTORS,
        members=tuple(members),
        resync_sectors=None,
        sync=None,
        last_sync_serial=0,
        slots=(),
        running=(),
        active=True,
        created_s=0,
        updated_s=0,
        next_dev_number=disks,
    )


def write(path: str, offset_bytes: int, data: bytes) -> None:
    with mmap.mmap(-1, len(data)) as buffer:
        buffer[:] = data
        with open_fd(path, os.O_WRONLY | os.O_DIRECT) as fd:
            os.pwrite(fd, buffer, offset_bytes)


def read(path: str, offset_bytes: int, length_bytes: int) -> bytes:
    with mmap.mmap(-1, length_bytes) as buffer:
        with open_fd(path, os.O_RDONLY | os.O_DIRECT) as fd:
            done = os.preadv(fd, [buffer], offset_bytes)
        return bytes(buffer[:done])


class ParallelWrites:
    """Simultaneous writes, one at each offset. Each has a thread, since it may block for ever."""

    def __init__(self, path: str, offsets_bytes: Iterable[int], data: bytes) -> None:
        self.acknowledged_offsets: list[int] = []
        self.failed_offsets: list[int] = []
        offsets = list(offsets_bytes)
        self._count = len(offsets)
        barrier = threading.Barrier(len(offsets) + 1)
        self.threads = [
            threading.Thread(target=self._write, args=(barrier, path, offset, data), daemon=True)
            for offset in offsets
        ]
        for thread in self.threads:
            thread.start()
        barrier.wait(TOOL_TIMEOUT_S)

    def _write(self, barrier: threading.Barrier, path: str, offset: int, data: bytes) -> None:
        with mmap.mmap(-1, len(data)) as buffer:
            buffer[:] = data
            fd = os.open(path, os.O_WRONLY | os.O_DIRECT | os.O_CLOEXEC)
            try:
                barrier.wait(TOOL_TIMEOUT_S)
                os.pwrite(fd, buffer, offset)
                self.acknowledged_offsets.append(offset)
            except OSError:
                self.failed_offsets.append(offset)
            finally:
                os.close(fd)

    @property
    def pending_count(self) -> int:
        return self._count - len(self.acknowledged_offsets) - len(self.failed_offsets)

    def join(self, limit_s: float) -> bool:
        """Wait up to `limit_s`, and return whether all writes have ended."""
        end_s = time.monotonic() + limit_s
        for thread in self.threads:
            thread.join(max(0.0, end_s - time.monotonic()))
        return not self.pending_count
