"""Copying between the members of a kernel array in user space, where md cannot be used."""

import time
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Final

from mdcluster.core.model import ranges
from mdcluster.core.model.array import SCRUB_KINDS, SyncKind
from mdcluster.core.model.ranges import Range, Ranges
from mdcluster.core.rules.copies.permits import Permit
from mdcluster.core.rules.copies.syncs import REPLACES_NO_DATA, SyncRules
from mdcluster.host import disk_io
from mdcluster.md.kernel.device.attached_member import AttachedMember, flush_disk
from mdcluster.md.kernel.device.member_table import MemberTable
from mdcluster.md.kernel.error_gates.gates import is_reachable
from mdcluster.md.raid import Piece
from mdcluster.md.results import DriverError
from mdcluster.md.salvage import (
    MEDIUM_ERRORS,
    PAGE_SECTORS,
    PartialRead,
)
from mdcluster.md.scrub import ScrubRun
from mdcluster.md.sector_sync import SectorPlan, SectorSync
from mdcluster.metadata.device import DeviceReader, DeviceWriter
from mdcluster.metadata.errors import MetadataError
from mdcluster.metadata.superblock import SECTOR

COPY_STEP_SECTORS: Final = 2048
_CopyLocation = tuple[AttachedMember, int]
"""A member, and a sector of its data area."""


class MemberIoError(DriverError):
    def __init__(self, text: str, member: AttachedMember) -> None:
        super().__init__(text)
        self.member = member


class BadSectorError(MemberIoError):
    """A read has failed with a medium error, on a member that is otherwise healthy."""


def copy_range(
    table: MemberTable,
    span: Range,
    check: Callable[[], None],
    kind: SyncKind,
    known_unreadable: Ranges,
    scrub: ScrubRun,
) -> tuple[int, int, Ranges]:
    """Copy the array sectors `span` durably from the best in-sync copy to the other copies.

    RECOVER writes only to recovering members, REPAIR only differences, and CHECK nothing, but all
    kinds fix bad sectors. Every node must have suspended the range. `check` is called before each
    MiB and each write, and raises to abort. `known_unreadable` are the committed unreadable ranges.
    `scrub` handles the differences that a REPAIR or CHECK finds.

    Return the number of sectors processed, the number that REPAIR or CHECK found different, and the
    ranges that no member could supply. Raise MemberIoError if a member's I/O fails.
    """
    written = table.members_with_role
    poisoned = ranges.union(known_unreadable, *(member.poisoned for member in written))
    copied = different = 0
    unreadable: Ranges = ()
    for piece in split_pieces(table.geometry.pieces(*span)):
        locations, source, others = source_and_targets(piece, written, scrub.rules(kind))
        if not others and kind is not SyncKind.REPAIR:  # REPAIR also reads data with one copy.
            continue
        if source is None:
            raise DriverError(
                f"array {table.name}: no member in sync has sector {piece.lo_sectors}"
            )
        check()
        is_done, sectors = False, (piece.lo_sectors, piece.hi_sectors)
        with disk_io.writing_for(table.md.state.uuid):
            if not ranges.overlaps(poisoned, *sectors):
                with suppress(BadSectorError):
                    is_done = _copy_piece(piece, source, others, check, scrub.rules(kind))
            if not is_done:
                sync = SectorSync(scrub, kind, sectors, PAGE_SECTORS, known_unreadable)
                result = _salvage_piece(piece, locations, check, sync)
                different += result.mismatched_sectors
                unreadable = ranges.union(unreadable, result.unreadable)
        copied += piece.length_sectors
    return copied, different, unreadable


def source_and_targets(
    piece: Piece, members: Collection[AttachedMember], rules: SyncRules
) -> tuple[list[_CopyLocation], _CopyLocation | None, list[_CopyLocation]]:
    """Return all copies of the piece, the copy that a sync reads, and those that it writes."""
    every = [(m, c.offset_sectors) for c in piece.copies for m in members if m.entry.role == c.role]
    in_sync = [place for place in every if place[0].committed_in_sync]
    in_sync.sort(key=lambda place: rules.rank(place[0].entry))
    kept = in_sync if rules.kind is SyncKind.RECOVER else in_sync[:1]
    return every, next(iter(in_sync), None), [place for place in every if place not in kept]


def is_readable(table: MemberTable, span: Range) -> bool:
    good = {m.entry.role: m for m in table.in_sync_members}
    for piece in split_pieces(table.geometry.pieces(*span)):
        source = next((copy for copy in piece.copies if copy.role in good), None)
        if source is None:
            return False
        try:
            read_member(good[source.role], source.offset_sectors, piece.length_sectors)
        except MemberIoError:
            return False
    return True


def _copy_piece(
    piece: Piece,
    source: _CopyLocation,
    others: list[_CopyLocation],
    check: Callable[[], None],
    rules: SyncRules,
) -> bool:
    """Copy the piece, or compare it in a check or repair. Return False if copies may differ."""
    if rules.kind in SCRUB_KINDS:
        data = read_member(*source, piece.length_sectors)
        return all(read_member(*place, piece.length_sectors) == data for place in others)
    if (permit := rules.permit_copy((piece.lo_sectors, piece.hi_sectors))) is None:
        return False
    data = read_member(*source, piece.length_sectors)
    for member, at in others:
        write_member(member, at, data, check, permit)
    return True


def _salvage_piece(
    piece: Piece, locations: list[_CopyLocation], check: Callable[[], None], sync: SectorSync
) -> SectorPlan:
    def old_data(member: AttachedMember, at: int) -> bytes | None:
        # md may have written garbage to a member that was found to hold none of the array's data.
        is_wanted = sync.needs_target_data and not member.held_other_data
        return _read_pages(member, at, piece, check) if is_wanted else None

    sources = [place for place in locations if place[0].committed_in_sync]
    targets = [place for place in locations if not place[0].committed_in_sync]
    plan = sync.plan(
        [(member.entry, _read_pages(member, at, piece, check)) for member, at in sources],
        [(member.entry, old_data(member, at)) for member, at in targets],
        ranges.union(*(member.poisoned for member, _ in sources)),
    )
    for index, offset_sectors, data, permit in plan.writes:
        member, at = (*sources, *targets)[index]
        write_member(member, at + offset_sectors, data, check, permit)
    return plan


def _read_pages(member: AttachedMember, at: int, piece: Piece, check: Callable[[], None]) -> bytes:
    """Read `piece` from one member, and fill unreadable pages with poison (`md/salvage.py`)."""
    with suppress(BadSectorError):
        return read_member(member, at, piece.length_sectors)
    pages = []
    for lo in range(piece.lo_sectors, piece.hi_sectors, PAGE_SECTORS):
        hi = min(lo + PAGE_SECTORS, piece.hi_sectors)
        check()
        try:
            pages.append(read_member(member, at + lo - piece.lo_sectors, hi - lo))
        except BadSectorError:
            pages.append(PartialRead.all_poison(lo, hi))
    return PartialRead.joined(pages)


def copy_missed_writes(
    table: MemberTable, member: AttachedMember, refused: Iterable[tuple[int, int]]
) -> None:
    """Copy the writes that failed on `member` from its mirrors, so that md may acknowledge them.

    In a raid10 whose disk count is no multiple of its copies, a member that has the only copy of
    some data stays in use after a write error, and md would acknowledge writes that it lacks.
    `refused` lists (first, length) in device sectors. Raise MemberIoError if they still fail. A
    failed mirror misses later writes, so it gives a range once (`copied_from_failed_mirror`)."""
    start = member.entry.data_offset_sectors
    for first, length in refused:
        lo, hi = first - start, first - start + length
        for piece in split_pieces(table.geometry.pieces(*table.geometry.range_to_suspend(lo, hi))):
            offsets = {copy.role: copy.offset_sectors for copy in piece.copies}
            at = offsets.get(member.entry.role, hi)
            begin, end = max(lo, at), min(hi, at + piece.length_sectors)
            sources = [m for m in table.other_in_sync_members(member) if m.entry.role in offsets]
            if begin >= end:
                continue
            if not sources:
                for mirror in table.failed_members_with_blocked_writes:
                    if mirror is not member and mirror.entry.role in offsets:
                        _copy_from_failed_mirror(
                            table, member, mirror, (begin, end), offsets[mirror.entry.role] - at
                        )
                continue
            source = next((m for m in sources if not m.dir.unacknowledged_bad_blocks), None)
            if source is None:
                raise MemberIoError(f"writes to {sources[0].path} fail too", sources[0])
            shift = offsets[source.entry.role] - at
            for part in ranges.difference([(begin, end)], _ranges_without_data(source, shift)):
                data = read_member(source, part[0] + shift, part[1] - part[0])
                write_member(member, part[0], data, lambda: None, REPLACES_NO_DATA)


def _ranges_without_data(mirror: AttachedMember, shift: int) -> list[Range]:
    """Return the mirror's bad blocks, less `shift`. They may be readable, and yet hold garbage: md
    writes its buffer to a recovering member after a failed read (raid1.c, sync_request_write)."""
    start = mirror.entry.data_offset_sectors + shift
    listed = (*mirror.dir.unacknowledged_bad_blocks, *mirror.dir.bad_blocks)
    return [(first - start, first - start + length) for first, length in listed]


def _copy_from_failed_mirror(
    table: MemberTable,
    member: AttachedMember,
    mirror: AttachedMember,
    span: tuple[int, int],
    shift: int,
) -> None:
    """Copy `span` from a failed mirror to `member`, except where the mirror's write failed too.
    `shift` is the offset of the mirror's copy relative to the member's, in sectors."""
    if mirror not in table.members.values():
        raise MemberIoError(f"{mirror.path} was removed, and may have a write that waits", member)
    refused = _ranges_without_data(mirror, shift)
    for lo, hi in ranges.difference([span], refused + member.copied_from_failed_mirror):
        data = read_member(mirror, lo + shift, hi - lo)
        try:
            write_member(member, lo, data, lambda: None, REPLACES_NO_DATA)
        except MemberIoError:
            # The original write may have failed on the mirror too, which newer kernels do not
            # record for a faulty member. This error is then harmless if both copies are equal.
            if read_member(member, lo, hi - lo) != data or flush_disk(
                member.io_path, member.disk_number
            ):
                raise
        member.copied_from_failed_mirror.append((lo, hi))


def failed_write_ranges(member: AttachedMember) -> list[tuple[int, int]]:
    """Return the ranges of the member's failed writes, in sectors from the start of its data."""
    start = member.entry.data_offset_sectors
    return [
        (first - start, first - start + length)
        for first, length in member.dir.unacknowledged_bad_blocks
    ]


def split_pieces(pieces: Iterable[Piece]) -> Iterator[Piece]:
    for piece in pieces:
        for past in range(0, piece.length_sectors, COPY_STEP_SECTORS):
            lo = piece.lo_sectors + past
            hi = min(lo + COPY_STEP_SECTORS, piece.hi_sectors)
            copies = tuple(replace(c, offset_sectors=c.offset_sectors + past) for c in piece.copies)
            yield Piece(lo, hi, copies)


def read_member(member: AttachedMember, offset_sectors: int, length_sectors: int) -> bytes:
    with _as_member_error(member), DeviceReader(member.io_path) as reader:
        start = member.entry.data_offset_sectors + offset_sectors
        try:
            return reader.read(start * SECTOR, length_sectors * SECTOR)
        except MetadataError as error:
            cause = error.__cause__
            if (
                isinstance(cause, OSError)
                and cause.errno in MEDIUM_ERRORS
                and is_reachable(member.disk)
            ):
                member.own_read_failed_s = time.monotonic()
                raise BadSectorError(str(error), member) from error
            raise


def write_member(
    member: AttachedMember, offset_sectors: int, data: bytes, check: Callable[[], None], _: Permit
) -> None:
    with _as_member_error(member), DeviceWriter(member.io_path, check, bypass_udev=True) as writer:
        writer.write_sectors((member.entry.data_offset_sectors + offset_sectors) * SECTOR, data)


@contextmanager
def _as_member_error(member: AttachedMember) -> Iterator[None]:
    try:
        yield
    except MetadataError as error:
        raise MemberIoError(str(error), member) from error
