"""Copying to thin members in user space, since md would write every sector and so allocate it.

This module copies only the simple pieces. It hands a piece to `parts/userspace_copy.py` if the
sync's rules permit no plain copy, if it has unreadable or poisoned sectors, or if its I/O fails.
`md/thin/` decides which space can be skipped.
"""

import os
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import Final

from mdcluster.core.events import BlankSpace
from mdcluster.core.model import ranges
from mdcluster.core.model.array import SyncKind
from mdcluster.core.model.ranges import Range, Ranges
from mdcluster.core.rules.copies.permits import Permit
from mdcluster.host import disk_io
from mdcluster.md.io.buffers import pooled_buffer
from mdcluster.md.io.member import read_all, write_all
from mdcluster.md.kernel.array import KernelArray
from mdcluster.md.kernel.device.attached_member import AttachedMember
from mdcluster.md.kernel.parts.userspace_copy import (
    MemberIoError,
    copy_range,
    source_and_targets,
    split_pieces,
)
from mdcluster.md.raid import Piece
from mdcluster.md.scrub import ScrubRun
from mdcluster.md.thin import luns
from mdcluster.md.thin.blank import BlankFinder
from mdcluster.md.thin.survey import MapSurvey, survey_member
from mdcluster.md.thin.zeroes import has_gaps, parts_to_write
from mdcluster.metadata.device import open_direct, open_without_udev
from mdcluster.metadata.own_writes import write_in_flight
from mdcluster.metadata.superblock import SECTOR
from mdcluster.scheduling.threads import start_call

THREADS: Final = 4


def has_thin_target(array: KernelArray, kind: SyncKind) -> bool:
    """Return whether this kind of sync would write to a thin member. A member that was once found
    thin is remembered as thin, or md would fill it after an outage of its paths."""
    targets = _targets(array, kind)
    array.thin_devices &= array.table.members.keys()
    array.thin_devices |= {m.device for m in targets if luns.find_thin_lun(*m.disk_number)}
    return any(member.device in array.thin_devices for member in targets)


def _targets(array: KernelArray, kind: SyncKind) -> list[AttachedMember]:
    table = array.table
    if kind is SyncKind.RECOVER:
        return table.recovering_members
    if array.reads.passed_over:  # The first member may not be the source.
        return list(table.members_with_role)
    first = min(table.in_sync_members, key=lambda member: member.entry.role, default=None)
    return [m for m in table.members_with_role if m is not first or table.geometry.level != 1]


class ThinCopier:
    """Copies the windows of one sync, without allocating space for zeroes on thin members.
    `check` runs before each write, and raises an exception to prevent that write."""

    def __init__(
        self, array: KernelArray, kind: SyncKind, check: Callable[[], None], scrub: ScrubRun
    ) -> None:
        self._array, self._kind, self._check, self._scrub = array, kind, check, scrub
        self._rules = scrub.rules(kind)
        self._finder = BlankFinder(array.md.name, array.md.geometry, scrub.maps)
        self._fds: dict[AttachedMember, int] = {}
        self._surveys: dict[AttachedMember, MapSurvey] = {}
        self._salvage_lock = threading.Lock()
        self._unreadable: Ranges = ()

    def copy(self, extents: Sequence[Range], hi_sectors: int) -> tuple[Ranges, BlankSpace]:
        """Durably copy these array ranges, which every node must have suspended. They belong to the
        window that ends at the sync position `hi_sectors`.

        Return the ranges that no member could supply, and a report of the unallocated space that
        was skipped or lies ahead. Raise MemberIoError if a member's I/O fails.
        """
        table, targets = self._array.table, _targets(self._array, self._kind)
        self._check()
        with ExitStack() as stack:
            self._fds = {
                m: stack.enter_context(_opened(m, writes=m in targets))
                for m in table.members_with_role
            }
            query = self._finder.query(extents, hi_sectors)
            self._surveys = {}
            for member in sorted(self._fds, key=targets.__contains__):  # Sources have more data.
                found = survey_member(self._fds[member], member.entry.data_offset_sectors, query)
                self._surveys[member], query = found, query and query.after(found)
            needed, blank = self._finder.narrow(extents, hi_sectors, self._surveys.values())
            self._unreadable = ()
            pieces = (piece for span in needed for piece in table.geometry.pieces(*span))
            _run_in_threads(self._copy_piece, split_pieces(pieces))
            for member, fd in self._fds.items():
                # The source of a recovery may be worn out, and refuse a flush.
                if member in targets or self._kind is not SyncKind.RECOVER:
                    with _blaming(member, "flush"):
                        disk_io.fdatasync(fd)
        return self._unreadable, blank

    def _copy_piece(self, piece: Piece) -> None:
        self._check()
        span, listed = (piece.lo_sectors, piece.hi_sectors), self._array.bad_blocks.unreadable
        poisoned = ranges.union(listed, *(member.poisoned for member in self._fds))
        permit = None if ranges.overlaps(poisoned, *span) else self._rules.permit_copy(span)
        _, source, targets = source_and_targets(piece, self._fds, self._rules)
        if not targets:
            return
        if permit and source:
            with suppress(OSError):
                data = self._read(*source, piece.length_sectors * SECTOR)
                for member, at in targets:
                    self._write(member, at, data, permit)
                return
        with self._salvage_lock:
            rules = self._check, self._kind, listed, self._scrub
            *_, unreadable = copy_range(self._array.table, span, *rules)
            self._unreadable = ranges.union(self._unreadable, unreadable)

    def _read(self, member: AttachedMember, at: int, length_bytes: int) -> memoryview:
        data, start = pooled_buffer(length_bytes), (member.entry.data_offset_sectors + at) * SECTOR
        read_all(self._fds[member], data, start, member.path)
        return data

    def _write(self, member: AttachedMember, at: int, data: memoryview, _: Permit) -> None:
        parts, unit_bytes = [slice(0, len(data))], self._surveys[member].unit_bytes
        if has_gaps(unit_bytes, data):
            parts = parts_to_write(unit_bytes, data, self._read(member, at, len(data)))
        start = (member.entry.data_offset_sectors + at) * SECTOR
        for part in parts:
            with write_in_flight(), disk_io.writing_for(self._array.md.state.uuid):
                self._check()
                write_all(self._fds[member], data[part], start + part.start, False, member.path)


@contextmanager
def _blaming(member: AttachedMember, action: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise MemberIoError(
            f"{member.path}: cannot {action} it: {error.strerror}", member
        ) from error


@contextmanager
def _opened(member: AttachedMember, *, writes: bool) -> Iterator[int]:
    with _blaming(member, "open"):
        path = member.io_path
        fd, _ = open_without_udev(path, os.O_RDWR) if writes else open_direct(path, os.O_RDONLY)
    try:
        yield fd
    finally:
        disk_io.close(fd)


def _run_in_threads(copy: Callable[[Piece], None], pieces: Iterable[Piece]) -> None:
    """Call `copy` for each piece, in several threads. After an error, no further piece is begun.
    The first error is raised only when all threads have ended, so that none can still write."""
    pending, lock = iter(pieces), threading.Lock()
    errors: list[Exception] = []

    def take() -> Piece | None:
        with lock:
            return None if errors else next(pending, None)

    def work() -> None:
        try:
            while piece := take():
                copy(piece)
        except Exception as error:  # noqa: BLE001 - it is raised again below
            errors.append(error)

    with ExitStack() as running:
        for _ in range(THREADS - 1):
            running.callback(start_call(work).wait)
        work()
    if errors:
        raise errors[0]
