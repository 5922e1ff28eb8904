"""Tests that a bad metadata sector fails no member, unless it is needed to identify the disk."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from mdcluster.core.rules.copies.verdicts import Unreachable
from mdcluster.members.nonce_format import NONCE_OFFSET_BYTES
from mdcluster.metadata.layout import (
    AREA_OFFSET_BYTES,
    HEADER_BYTES,
    RECORD_BYTES,
    RECORDS_PER_LANE,
)
from mdcluster.metadata.superblock import SUPER_OFFSET_BYTES
from tests.unit.members import kit
from tests.unit.members.kit import Host, bad_sectors, entry, image, on_disk

RINGS_AT = AREA_OFFSET_BYTES + 2 * HEADER_BYTES


@pytest.mark.parametrize(
    "at",
    [
        pytest.param(SUPER_OFFSET_BYTES, id="superblock"),
        pytest.param(20_480, id="what nobody uses"),
        pytest.param(NONCE_OFFSET_BYTES, id="nonce"),
        pytest.param(AREA_OFFSET_BYTES, id="one header"),
        pytest.param(AREA_OFFSET_BYTES + HEADER_BYTES, id="the only header"),
        pytest.param(RINGS_AT + RECORDS_PER_LANE * RECORD_BYTES, id="own ring"),
    ],
)
async def test_a_new_writer_finds_and_rewrites_a_member_with_a_bad_sector(
    at: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    paths = [image(tmp_path, name) for name in "ab"]
    state = await Host(tmp_path).create(kit.create_request(*paths))
    bad_sectors(paths[0], monkeypatch)(at)
    host = Host(tmp_path)
    await host.members.registry.scan()
    assert host.members.paths == {kit.device(n): path for n, path in enumerate(paths)}
    written, failed = await host.write_superblocks(entry(state, 4))
    assert (len(written), failed) == (2, ())
    monkeypatch.undo()  # A real disk remaps a bad sector when it is written.
    found = on_disk(paths[0])
    assert found.superblock is not None and found.superblock.seq == 4
    assert found.all_problems == ()


async def test_a_bitmap_slot_is_zeroed_all_the_same(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    paths = [image(tmp_path, name) for name in "ab"]
    host = Host(tmp_path)
    state = await host.create(kit.create_request(*paths))
    header = on_disk(paths[0]).header
    assert header is not None
    at = header.area.slot_offset_bytes(1)
    with open(paths[0], "r+b") as file:
        file.seek(at)
        file.write(b"\x07")
    bad_sectors(paths[0], monkeypatch)(at)
    assert await host.members.writer.zero_slot(state, 1) is None
    assert Path(paths[0]).read_bytes()[at : at + 4096] == bytes(4096)


@pytest.mark.parametrize(
    ("error", "may_be_an_outage"),
    [("EIO", True), ("ENOLINK", True), ("EBADE", True)]
    + [(name, False) for name in ("EREMOTEIO", "ENODATA", "ENOSPC", "EROFS", "EPERM")],
)
async def test_only_a_path_error_gets_the_retry_time(
    error, may_be_an_outage, tmp_path, monkeypatch
):
    host = Host(tmp_path)
    state = await host.create(kit.create_request(*(image(tmp_path, name) for name in "ab")))

    def refuse(*_):
        raise OSError(getattr(errno, error), error)

    monkeypatch.setattr(os, "pwrite", refuse)
    _, failed = await host.write_superblocks(entry(state, 4))
    assert [isinstance(why, Unreachable) for _, why in failed] == [may_be_an_outage] * 2
