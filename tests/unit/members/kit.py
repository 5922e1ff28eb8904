"""Helpers for tests of `mdcluster.members`: image files, array states and a fake host."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from uuid import UUID

import pytest

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import ArrayChange, CreateArray, NewMember
from mdcluster.core.model.cluster import ClusterState, Entry, Voter
from mdcluster.core.model.ids import (
    CLUSTER_KEY,
    ZERO_VERSION,
    ArrayId,
    CommitVersion,
    DeviceId,
    Incarnation,
    NodeId,
)
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.rules.arrays import apply_change
from mdcluster.core.timing import Timing
from mdcluster.host import syscalls
from mdcluster.host.blockdev import DiskIdentity
from mdcluster.members.discovery.device_scan import identity_of
from mdcluster.metadata import layout
from mdcluster.metadata.scan import ScannedDevice as OnDisk
from mdcluster.metadata.scan import read_member
from mdcluster.write_gate import WriteGate
from tests.support.member_builders import make_member_disks
from tests.unit.limits import LIMIT_MS

MIB = 1 << 20
SIZE_BYTES = 16 * MIB
CLUSTER = UUID(int=0xC1)
ARRAY = ArrayId("aaaaaaaa-bbbb-cccc-dddd-eeeeeeeeeeee")
NODES = tuple(NodeId(str(UUID(int=0x100 + n))) for n in range(3))
INCARNATIONS = tuple(Incarnation(node, str(UUID(int=0x200 + n))) for n, node in enumerate(NODES))
TIMING = Timing(write_deadline_ms=LIMIT_MS, probe_deadline_ms=LIMIT_MS)
"""Deadlines that are long enough for a busy test machine."""
NOW_S = 1_700_000_000
BreakSector = Callable[[int], None]


def device(number: int) -> DeviceId:
    return DeviceId(str(UUID(int=0xD0 + number)))


def image(folder: Path, name: str, size_bytes: int = SIZE_BYTES) -> str:
    path = folder / name
    with path.open("wb") as file:
        file.truncate(size_bytes)
    return str(path)


def bad_sectors(path: str, monkeypatch: pytest.MonkeyPatch) -> BreakSector:
    """Return a function that makes the sector at a given byte offset of this image unreadable."""
    bad: list[int] = []
    real = os.preadv

    def preadv(fd: int, buffers: list[memoryview], offset: int) -> int:
        end = offset + sum(len(buffer) for buffer in buffers)
        hit = any(offset < at + 512 and at < end for at in bad)
        if hit and os.readlink(f"/proc/self/fd/{fd}") == path:
            raise OSError(errno.EIO, "Input/output error")
        return real(fd, buffers, offset)

    monkeypatch.setattr(os, "preadv", preadv)
    return bad.append


def new_member(path: str, number: int, role: int) -> NewMember:
    plan = layout.plan_layout(SIZE_BYTES, 1)
    offset = plan.data_offset_sectors
    return NewMember(device(number), path, offset, SIZE_BYTES // 512 - offset, role)


def create_request(
    *paths: str, level: int = 1, raid_disks: int = 2, clean: bool = False
) -> CreateArray:
    plan = layout.plan_layout(SIZE_BYTES, level, raid_disks)
    return CreateArray(
        array=ARRAY,
        name="data",
        level=level,
        layout=0x102 if level == 10 else 0,
        chunk_sectors=1024 if level == 10 else 0,
        raid_disks=raid_disks,
        size_sectors=plan.component_size_sectors,
        bitmap_chunk_sectors=plan.bitmap_chunk_sectors,
        members=tuple(
            new_member(path, n, n if n < raid_disks else -1) for n, path in enumerate(paths)
        ),
        assume_clean=clean,
        now_s=NOW_S,
    )


def state_after(
    state: ArrayState | None, *changes: ArrayChange, runners: tuple[Incarnation, ...] = ()
) -> ArrayState:
    for change in changes:
        made = apply_change(state, change, others=(), prepared=runners, now_s=NOW_S + 1)
        assert not isinstance(made, Refusal), str(made)
        state = made
    assert state is not None
    return state


def entry(state: ArrayState, seq: int = 2, term: int = 1) -> Entry:
    return Entry(state.uuid, CommitVersion(term, seq), state)


class Host:
    """One node's `MemberDisks`. The clock is at 0, and the write gate is open for 1 s in term 1."""

    def __init__(
        self,
        folder: Path,
        number: int = 0,
        timing: Timing = TIMING,
        in_use: Mapping[DeviceId, DiskIdentity] | None = None,
        **more,
    ) -> None:
        voters = tuple(Voter(f"n{i}", node) for i, node in enumerate(NODES))
        cluster = ClusterState(str(CLUSTER), "lab", voters)
        self.entries: dict[str, Entry] = {
            CLUSTER_KEY: Entry(CLUSTER_KEY, CommitVersion(1, 2), cluster)
        }
        self.now_ms = 0
        self.gate = WriteGate(lambda: self.now_ms)
        self.gate.open(1, 1000)
        self.members = make_member_disks(
            NODES[number],
            self.gate,
            (str(folder),),
            timing,
            lambda: self.entries,
            now_s=lambda: NOW_S,
            in_use=lambda: self._open() if in_use is None else in_use,
            **more,
        )
        self.runs_array = False  # whether this node runs the array, so that md has the members open

    def _open(self) -> dict[DeviceId, DiskIdentity]:
        paths = self.members.registry.paths if self.runs_array else {}
        return {device: identity_of(path) for device, path in paths.items()}

    def set_entry(self, one: Entry) -> None:
        self.entries[one.key] = one

    async def write_superblocks(self, one, on_members=ZERO_VERSION, *, late_writes=False):
        return await self.members.writer.write_superblocks(one, on_members, late_writes=late_writes)

    async def create(self, change: CreateArray) -> ArrayState:
        """Write the nonces, commit the new array at version (1, 2), and write its superblocks."""
        nonces = await self.members.claims.write_nonces(1, ARRAY, change.members, False)
        assert not isinstance(nonces, Refusal) and len(nonces) == len(change.members)
        state = state_after(None, change, runners=INCARNATIONS)
        self.set_entry(entry(state))
        written, failed = await self.write_superblocks(entry(state))
        assert failed == () and len(written) == len(change.members)
        return state


def on_disk(path: str) -> OnDisk:
    return read_member(path)


def give_block_size(monkeypatch, path, block_bytes):
    def describe(fd, plain=syscalls.describe_disk):
        identity, size_bytes, usual_bytes = plain(fd)
        return identity, size_bytes, block_bytes if identity == identity_of(path) else usual_bytes

    monkeypatch.setattr(syscalls, "describe_disk", describe)
