"""Tests of finding member devices: patterns, aliases, clones, the path cache and rescans."""

import asyncio
import errno
import os
from collections.abc import Mapping
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mdcluster.config.settings import PARTITIONS, Settings
from mdcluster.core.model.ids import DeviceId
from mdcluster.host.blockdev import DiskIdentity
from mdcluster.members.discovery import registry as registry_module
from mdcluster.members.discovery.device_scan import (
    DeviceScan,
    candidate_paths,
    identity_of,
    scan_device,
)
from mdcluster.members.discovery.disks import (
    is_hidden_by_device_mapper,
    list_partitions,
    stable_name,
)
from mdcluster.members.discovery.path_cache import save_path_cache
from mdcluster.members.discovery.registry import DeviceRegistry
from mdcluster.members.errors import MembersError
from mdcluster.members.nonce_format import NONCE_BYTES, Nonce, decode_nonce, encode_nonce
from mdcluster.scheduling.workers import Workers
from tests.support.member_builders import make_registry
from tests.unit.members import kit
from tests.unit.members.kit import Host, image


def registry(
    *patterns: str, in_use: Mapping[DeviceId, DiskIdentity] | None = None
) -> DeviceRegistry:
    return make_registry(patterns, Workers(), 1000, lambda: in_use or {})


async def test_cached_paths_are_verified_by_a_single_scan(tmp_path: Path) -> None:
    cache = tmp_path / "members.json"
    save_path_cache(cache, {kit.device(0): image(tmp_path, "a")})
    found = make_registry((), Workers(), 1000, path_cache=cache)
    await found.verify_cached_paths()
    assert found.absent == {kit.device(0)}, "the image is blank, which only a scan can tell"
    found.absent.clear()
    await found.verify_cached_paths()
    assert not found.absent


def test_each_device_once_whatever_its_names(tmp_path: Path) -> None:
    a, b = image(tmp_path, "a"), image(tmp_path, "b")
    link = str(tmp_path / "link")
    os.symlink(a, link)
    os.mkfifo(tmp_path / "fifo")
    (tmp_path / "folder").mkdir()
    assert candidate_paths([str(tmp_path)]) == (a, b)
    assert candidate_paths([f"{tmp_path}/[bl]*", f"{tmp_path}/none"]) == (b, link)
    assert candidate_paths([str(tmp_path)], hints=[link]) == (link, b)
    assert candidate_paths(["/nowhere", "/nowhere/*"]) == ()


def test_a_scan_reports_foreign_signatures(tmp_path: Path) -> None:
    plain = image(tmp_path, "plain")
    assert (
        scan_device(plain).problem
        == scan_device(plain).md_problem
        == scan_device(plain).foreign_data
        == ""
    )
    with open(plain, "r+b") as file:
        file.write(b"XFSB")
    assert scan_device(plain).foreign_data == "an xfs file system"
    for at, mark, what in (
        (65536, b"\x01\x16\x19\x70", "a gfs2 file system"),
        (4096, b"OCFSV2", "an ocfs2 file system"),
        (32, b"ORCLDISK", "an Oracle ASM disk"),
        (4120, b"\xc6\x85\x73\xf6", "a bcache or bcachefs device"),
        (16404, b"\0\0\0\x07version", "a ZFS device"),
    ):
        shared = image(tmp_path, "shared", 1 << 20)
        with open(shared, "r+b") as file:
            file.seek(at)
            file.write(mark)
        assert scan_device(shared).foreign_data == what
    with open(plain, "r+b") as file:
        file.write(bytes(510) + b"\x55\xaa")
    assert scan_device(plain).foreign_data == "a partition table (dos)"
    with open(plain, "r+b") as file:
        file.write((0xA92B4EFC).to_bytes(4, "little"))
    assert "1.1" in scan_device(plain).md_problem
    tiny = image(tmp_path, "tiny", 100)
    assert scan_device(tiny).problem == "" and scan_device(tiny).size_bytes == 100
    assert "No such file" in scan_device(str(tmp_path / "none")).problem
    assert "null" in scan_device("a\0b").problem


def test_a_new_device_is_remembered_however_many_there_were(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """New arrays and added disks bring new device UUIDs, so old entries must be evicted."""
    monkeypatch.setattr(registry_module, "KNOWN_PATHS_MAX", 8)
    used = DeviceId("used")
    found = registry(in_use={used: (0, 1)})
    found.remember(used, "/dev/used")
    for number in range(100):
        found.add_path_hint(DeviceId(str(number)), "/dev/sdx")
        found.remember(DeviceId(str(number)), "/dev/sdx")
        assert found.path_of(DeviceId(str(number))) == "/dev/sdx"
    assert found.path_of(used) == "/dev/used"
    assert len(found.paths) <= 8 and len(found._path_hints) <= 8


def make_fake_host(root: Path) -> tuple[Path, Path, Path]:
    """Create a fake /proc, /dev and /sys with a two-path disk, a partition and an md array."""
    proc, dev, sys = (root / name for name in ("proc", "dev", "sys"))
    disks = {"8:0": "sda", "8:1": "sda1", "8:16": "sdb", "253:0": "dm-0", "9:127": "md127"}
    for number, name in disks.items():
        (sys / "dev/block" / number / "holders").mkdir(parents=True)
        image(dev, name) if dev.exists() else dev.mkdir()
    for path in ("8:0", "8:16"):
        (sys / "dev/block" / path / "holders/dm-0").touch()
    (sys / "dev/block/253:0/dm").mkdir()
    (sys / "dev/block/253:0/dm/name").write_text("mpatha\n")
    proc.mkdir()
    lines = (f"{number.replace(':', ' ')} 1024 {name}" for number, name in disks.items())
    (proc / "partitions").write_text("\n".join(["major minor  #blocks  name", "", *lines]))
    return proc, dev, sys


def test_without_a_setting_all_disks_are_searched(tmp_path: Path) -> None:
    proc, dev, sys = make_fake_host(tmp_path)
    names = [name.removeprefix(f"{dev}/") for name in list_partitions(proc, dev, sys)]
    assert names == ["sda", "sda1", "sdb", "mapper/mpatha"]
    assert list(list_partitions(tmp_path / "none", dev, sys)) == []
    covered = {os.makedev(8, 0): True, os.makedev(8, 1): False, os.makedev(253, 0): False}
    assert {number: is_hidden_by_device_mapper(number, sys) for number in covered} == covered
    (tmp_path / "b8:1").write_text("S:disk/by-id/x\nE:DM_MULTIPATH_DEVICE_PATH=1\n")
    assert is_hidden_by_device_mapper(os.makedev(8, 1), sys, tmp_path), (
        "multipathd is about to take it"
    )
    assert Settings().driver.members == (PARTITIONS,)


def test_a_disk_has_a_name_that_every_host_knows(tmp_path: Path) -> None:
    disk, by_id = Path(image(tmp_path, "sda")), tmp_path / "disk/by-id"
    assert stable_name(str(disk), tmp_path) == str(disk)
    by_id.mkdir(parents=True)
    # This name identifies the drive's slot, not the disk.
    (by_id / "scsi-0QEMU_QEMU_HARDDISK_drive-scsi0").symlink_to("../../sda")
    assert stable_name(str(disk), tmp_path) == str(disk)
    (by_id / "wwn-0x5000c500a").symlink_to("../../sda")
    (by_id / "wwn-0x5000c500b").symlink_to("../../sdb")
    assert stable_name(str(disk), tmp_path) == f"{by_id}/wwn-0x5000c500a"


async def test_the_path_cache_survives_a_restart(tmp_path: Path) -> None:
    disks, kept = tmp_path / "disks", tmp_path / "members.json"
    disks.mkdir()
    await Host(tmp_path).create(kit.create_request(image(disks, "a"), image(disks, "b")))
    before = make_registry([str(disks)], Workers(), 1000, path_cache=kept)
    await before.scan()
    await before.save_paths()
    after = make_registry([], Workers(), 1000, path_cache=kept)
    assert await after.find(kit.device(0)) == f"{disks}/a"
    for damage in ("{", "[1]", '{"a": 1}', "\0", "[" * 100_000):
        kept.write_text(damage)
        with pytest.raises(MembersError, match="not found"):
            await make_registry([], Workers(), 1000, path_cache=kept).find(kit.device(0))


def test_the_path_cache_survives_a_power_cut(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the rename were durable before the contents, a power cut could leave an empty file."""
    durable: list[str] = []
    monkeypatch.setattr(
        os, "fsync", lambda fd: durable.append(Path(f"/proc/self/fd/{fd}").read_text())
    )
    save_path_cache(tmp_path / "members.json", {kit.device(0): "/dev/a"})
    assert durable == [(tmp_path / "members.json").read_text()]


async def test_found_by_uuid_wherever_it_is(tmp_path: Path) -> None:
    a, b = image(tmp_path, "a"), image(tmp_path, "b")
    await Host(tmp_path).create(kit.create_request(a, b))
    places = registry(str(tmp_path))
    assert places.path_of(kit.device(0)) is None
    assert await places.find(kit.device(0)) == a
    moved = str(tmp_path / "z")
    os.rename(a, moved)
    await places.scan()
    assert await places.find(kit.device(0)) == moved


async def test_retries_for_an_unreadable_open_member_read_no_other_disk(tmp_path, monkeypatch):
    a, b = image(tmp_path, "a"), image(tmp_path, "b")
    await Host(tmp_path).create(kit.create_request(a, b))
    in_use, cache = {kit.device(0): identity_of(a)}, tmp_path / "members.json"
    save_path_cache(cache, {kit.device(0): a})
    places = make_registry([str(tmp_path)], Workers(), 60_000, lambda: in_use, cache)
    monkeypatch.setattr(registry_module, "RESCAN_MIN_INTERVAL_MS", 0)
    read = set()

    def fail(fd, *_):
        read.add(os.readlink(f"/proc/self/fd/{fd}"))
        raise OSError(errno.EIO, "Input/output error")

    with monkeypatch.context() as outage:
        outage.setattr(os, "preadv", fail)
        with pytest.raises(MembersError, match="not found"):
            await places.find(kit.device(0))
    assert read == {a}
    assert await places.find(kit.device(0)) == a
    places.forget(kit.device(0))
    os.rename(a, tmp_path / "z")
    assert await places.find(kit.device(0)) == str(tmp_path / "z")


async def test_rescans_for_a_missing_device_are_rate_limited(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    image(tmp_path, "a")
    places = registry(str(tmp_path))
    looked: list[str] = []

    def count(path: str, **_: bool) -> DeviceScan:
        looked.append(path)
        return scan_device(path)

    monkeypatch.setattr("mdcluster.members.discovery.registry.scan_device", count)
    for _ in range(3):
        with pytest.raises(MembersError, match="not found on this node"):
            await places.find(kit.device(5))
    assert len(looked) == 1


async def test_two_devices_of_one_uuid_are_both_refused(tmp_path: Path) -> None:
    a, b = image(tmp_path, "a"), image(tmp_path, "b")
    await Host(tmp_path).create(kit.create_request(a, b))
    (tmp_path / "clone").write_bytes(Path(a).read_bytes())
    places = registry(str(tmp_path))
    await places.scan()
    assert places.path_of(kit.device(0)) is None
    assert places.path_of(kit.device(1)) == b


async def test_a_copy_made_of_a_known_member_does_not_displace_it(tmp_path: Path) -> None:
    """A backup or snapshot of a member may appear, but the array must keep the original disk."""
    a, b = image(tmp_path, "a"), image(tmp_path, "b")
    await Host(tmp_path).create(kit.create_request(a, b))
    places = registry(str(tmp_path))
    await places.scan()
    (tmp_path / "_copy").write_bytes(Path(a).read_bytes())
    await places.scan()
    assert places.path_of(kit.device(0)) == a
    os.rename(a, tmp_path / "moved")
    await places.scan()
    assert places.path_of(kit.device(0)) == str(tmp_path / "moved")
    with open(tmp_path / "moved", "rb") as in_use:  # The open file prevents reuse of its inode.
        os.remove(in_use.name)
        (tmp_path / "copy of it").write_bytes(in_use.read())
        await places.scan()
    assert places.path_of(kit.device(0)) is None


async def test_a_copy_is_not_taken_for_a_member_in_use(tmp_path: Path) -> None:
    """A daemon restarts while its arrays run, and finds a snapshot of a member. It must ignore the
    snapshot even after the member's own metadata has become unreadable."""
    a, b = image(tmp_path, "a"), image(tmp_path, "b")
    await Host(tmp_path).create(kit.create_request(a, b))
    (tmp_path / "0-clone").write_bytes(Path(a).read_bytes())
    places = registry(str(tmp_path), in_use={kit.device(0): identity_of(a)})
    assert await places.find(kit.device(0)) == a
    head = Path(a).read_bytes()[: 1 << 20]
    with open(a, "r+b") as file:
        file.write(bytes(len(head)))
    await places.scan()
    assert places.path_of(kit.device(0)) == a
    os.replace(tmp_path / "0-clone", a)
    await places.scan()
    assert places.path_of(kit.device(0)) is None


async def test_a_clone_that_turns_up_later_is_not_taken_for_the_member(tmp_path: Path) -> None:
    """When a snapshot appears on the host, commits must still go to the original member."""
    a, b, host = image(tmp_path, "a"), image(tmp_path, "b"), Host(tmp_path)
    state = await host.create(kit.create_request(a, b, clean=True))
    clone = tmp_path / "0-clone"
    clone.write_bytes(Path(a).read_bytes())
    await host.members.registry.scan()
    written, failed = await host.write_superblocks(kit.entry(state, 4))
    assert (len(written), failed) == (2, ())
    assert [kit.on_disk(str(path)).newest_version for path in (a, clone)] == [(1, 4), (1, 2)]


async def test_a_clone_is_not_used_after_a_write_to_the_member_failed(tmp_path: Path) -> None:
    """A commit written to the clone would make it look current, and the real member outdated."""
    a, b = image(tmp_path, "a"), image(tmp_path, "b")
    host = Host(tmp_path, in_use={kit.device(0): identity_of(a)})
    state = await host.create(kit.create_request(a, b, clean=True))
    clone, away = tmp_path / "0-clone", tmp_path.parent / f"{tmp_path.name}-away"
    clone.write_bytes(Path(a).read_bytes())
    os.rename(a, away)
    for seq in (4, 6):
        written, failed = await host.write_superblocks(kit.entry(state, seq))
        assert (written, failed[0][0]) == ((kit.device(1),), kit.device(0))
    assert kit.on_disk(str(clone)).newest_version == (1, 2)
    os.rename(away, a)
    await host.members.registry.scan()
    written, failed = await host.write_superblocks(kit.entry(state, 8))
    assert (len(written), failed) == (2, ())
    assert [kit.on_disk(str(path)).newest_version for path in (a, clone)] == [(1, 8), (1, 2)]


@given(st.uuids(), st.uuids(), st.binary(min_size=NONCE_BYTES, max_size=NONCE_BYTES))
def test_nonce_blocks_round_trip(array: object, device: object, value: bytes) -> None:
    nonce = Nonce(array, device, value)  # type: ignore[arg-type]
    raw = encode_nonce(nonce)
    assert len(raw) == 4096 and decode_nonce(raw) == nonce
    assert decode_nonce(raw[:40] + bytes([raw[40] ^ 1]) + raw[41:]) is None


@given(st.binary(max_size=5000))
def test_anything_else_is_no_nonce(raw: bytes) -> None:
    assert decode_nonce(raw) is None


async def test_a_scan_for_one_device_skips_other_open_members_but_no_copy(tmp_path: Path) -> None:
    a, b, copy = (image(tmp_path, name) for name in ("a", "b", "copy"))
    open_here = {DeviceId(path): identity_of(path) for path in (a, b)}
    found = registry(str(tmp_path), in_use=open_here)
    for device, identity in open_here.items():
        found.remember(device, device, identity)
    scans = (found.scan(only=[a]), found.scan(only=[a]), found.scan(only=[b]), found.scan())
    read = [{one.path for one in looks} for looks in await asyncio.gather(*scans)]
    assert read == [{a, copy}, *[{a, b, copy}] * 3], "those who wait share one scan"
    assert b in {one.path for one in await found.scan([b], only=[a])}
