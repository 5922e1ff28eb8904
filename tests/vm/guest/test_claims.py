"""The embedded driver's exclusive locks (O_EXCL) on member block devices."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from mdcluster.md.io.member import IoSettings, MemberIo, TimedOutWrites
from mdcluster.md.results import DriverError
from tests.vm.guest.kernel_lab import Disks


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[str]:
    disks = Disks(tmp_path, count=1)
    try:
        yield disks.path(0)
    finally:
        disks.close()


async def opened(path: str, *, alone: bool) -> MemberIo:
    settings = IoSettings(10_000, TimedOutWrites(), None, lambda: alone, lambda *_: None)
    return await MemberIo.open(path, settings, read_only=False)


def open_exclusively(path: str) -> None:
    """Open the device exclusively, as mkfs, mount and mdadm do, and close it again."""
    os.close(os.open(path, os.O_RDONLY | os.O_EXCL))


async def test_a_member_in_use_is_locked_exclusively(disk: str) -> None:
    open_exclusively(disk)
    member = await opened(disk, alone=True)
    with pytest.raises(OSError, match="busy"):
        open_exclusively(disk)
    await member.close()
    open_exclusively(disk)


async def test_a_device_locked_by_another_process_is_refused(disk: str) -> None:
    held = os.open(disk, os.O_RDONLY | os.O_EXCL)
    with pytest.raises(DriverError, match="mounted, or in use by an array"):
        await opened(disk, alone=True)
    os.close(held)


async def test_daemons_on_one_host_share_their_disks(disk: str) -> None:
    first = await opened(disk, alone=False)
    second = await opened(disk, alone=False)
    await first.close()
    await second.close()
