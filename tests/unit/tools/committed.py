"""Member images of a cluster array, with commits written by the daemon's own code."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import ArrayChange, FailMember, RemoveMember
from mdcluster.core.model.ids import CommitVersion
from mdcluster.members.superblocks import build_superblock
from mdcluster.metadata import superblock as sb
from mdcluster.metadata.rings import encode_record, record_offset_bytes
from mdcluster.metadata.scan import ScannedDevice, read_member
from tests.plain_images import patch
from tests.unit.members.kit import (
    ARRAY,
    INCARNATIONS,
    NOW_S,
    Host,
    create_request,
    device,
    entry,
    image,
    state_after,
)


@dataclass
class CommittedArray:
    """An array after its latest commit. `paths` is indexed by member number."""

    paths: list[str]
    host: Host
    state: ArrayState
    version: CommitVersion

    def commit(self, *changes: ArrayChange, skip: tuple[int, ...] = ()) -> None:
        """Commit `changes`. The members whose numbers are in `skip` keep their old contents."""
        state = state_after(self.state, *changes, runners=INCARNATIONS)
        state = replace(state, updated_s=state.updated_s + 1)
        self.state, self.version = state, self.version.next(1)
        kept = {number: Path(self.paths[number]).read_bytes() for number in skip}
        made = replace(entry(state), version=self.version)
        self.host.set_entry(made)
        asyncio.run(self.host.write_superblocks(made))
        for number, raw in kept.items():
            Path(self.paths[number]).write_bytes(raw)

    def fail(self, number: int) -> None:
        self.commit(FailMember(ARRAY, device(number), "no answer"))

    def remove(self, number: int) -> None:
        self.commit(RemoveMember(ARRAY, device(number)))

    @property
    def superblocks(self) -> list[sb.Superblock]:
        """The superblocks that the latest commit prescribes, which may differ from the images."""
        return [
            build_superblock(self.state, self.version, member, NOW_S)
            for member in self.state.members
        ]

    def member(self, number: int) -> ScannedDevice:
        return read_member(self.paths[number])

    def patch(self, number: int, offset_bytes: int, data: bytes) -> None:
        patch(self.paths[number], offset_bytes, data)

    def change(self, number: int, change: Callable[[sb.Superblock], sb.Superblock]) -> None:
        """Replace one member's superblock with `change(superblock)`, with a correct checksum."""
        one = self.member(number).superblock
        assert one is not None
        self.patch(number, sb.SUPER_OFFSET_BYTES, sb.encode(change(one)))

    def change_record(self, number: int, at_seq: int, **changes: object) -> int:
        """Rewrite the record of commit `at_seq` with a correct checksum. Return its byte offset."""
        member = self.member(number)
        assert member.header is not None
        (record,) = [one for ring in member.rings for one in ring.records if one.seq == at_seq]
        at = record_offset_bytes(member.header.area, record.voter_index, "array", record.index)
        made = replace(record, **changes)  # type: ignore[arg-type]
        self.patch(number, at, encode_record(made))
        return at


def create_committed_array(
    folder: Path, members: int = 2, level: int = 1, *, clean: bool = True, **shape: int
) -> CommittedArray:
    """Create an array and add three commits. `clean` means that no initial resync is needed."""
    host = Host(folder)
    paths = [image(folder, f"m{number}.img") for number in range(members)]
    change = create_request(*paths, level=level, clean=clean, **shape)
    made = CommittedArray(paths, host, asyncio.run(host.create(change)), CommitVersion(1, 2))
    for _ in range(3):
        made.commit()
    return made
