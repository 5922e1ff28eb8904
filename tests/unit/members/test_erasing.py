"""Tests of `--zero-superblock` on image files: the erased bytes, and the refusals."""

import os
import shutil
from dataclasses import replace
from pathlib import Path
from uuid import UUID

import pytest

from mdcluster.core.model.changes import FailMember, RemoveMember
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.ids import CLUSTER_KEY
from mdcluster.core.model.reasons import Refusal
from mdcluster.members.discovery.device_scan import scan_device
from mdcluster.members.errors import MembersError
from mdcluster.members.nonce_format import NONCE_OFFSET_BYTES
from mdcluster.members.overwriting import _erase as erase
from mdcluster.metadata import superblock as sb
from mdcluster.metadata.layout import AREA_OFFSET_BYTES, HEADER_BYTES, HEADER_COPIES
from mdcluster.write_gate import WriteGateClosedError
from tests.plain_images import patch
from tests.real_mdadm import needs_mdadm, run
from tests.unit.members import kit
from tests.unit.members.kit import ARRAY, Host, entry, image, state_after

REMOVED_DEVICE = kit.device(1)


def read_at(path: str, offset_bytes: int, length_bytes: int) -> bytes:
    with open(path, "rb") as file:
        file.seek(offset_bytes)
        return file.read(length_bytes)


async def make_removed_member(host: Host, folder: Path) -> str:
    """Create an array, fail and remove its second member, and return that member's path."""
    paths = image(folder, "a"), image(folder, "b")
    state = await host.create(kit.create_request(*paths, clean=True))
    change = FailMember(ARRAY, REMOVED_DEVICE, "told to"), RemoveMember(ARRAY, REMOVED_DEVICE)
    host.set_entry(entry(state_after(state, *change), seq=6))
    return paths[1]


def mdadm(*words: str) -> int:
    return run(*words).returncode


async def test_only_the_md_and_cluster_metadata_is_erased(tmp_path: Path) -> None:
    host = Host(tmp_path)
    path = await make_removed_member(host, tmp_path)
    size = os.path.getsize(path)
    # md's metadata versions 1.0 and 0.90 keep their superblocks at these offsets.
    places = (size - 16 * sb.SECTOR & ~4095, (size & ~65535) - 65536)
    for at in places:
        patch(path, at, sb.MAGIC.to_bytes(4, "little") + bytes(range(200)))
    before = Path(path).read_bytes()
    assert await host.members.eraser.erase(ARRAY, REMOVED_DEVICE, path, False) is None
    seen = scan_device(path)
    assert (seen.superblock, seen.header, seen.nonce, seen.md_problem) == (None, None, None, "")
    blocks = [(at, sb.BLOCK) for at in (*places, sb.SUPER_OFFSET_BYTES)]
    blocks.append((AREA_OFFSET_BYTES, HEADER_COPIES * HEADER_BYTES))
    left = bytearray(before)
    for at, length in blocks:
        assert any(before[at : at + length])
        left[at : at + length] = bytes(length)
    assert Path(path).read_bytes() == left
    assert "writer has that superblock" in str(
        await host.members.eraser.erase(ARRAY, REMOVED_DEVICE, path, True)
    )


@needs_mdadm
async def test_it_leaves_a_plain_device_as_mdadm_does(tmp_path: Path) -> None:
    """Only the bytes up to the superblock's end are compared, as mdadm ignores the cluster area."""
    host = Host(tmp_path)
    path = await make_removed_member(host, tmp_path)
    found = scan_device(path).superblock
    assert found is not None
    plain = str(tmp_path / "plain.img")
    shutil.copy(path, plain)
    patch(plain, sb.SUPER_OFFSET_BYTES, sb.encode(replace(found, feature_map=0)))
    assert mdadm("--examine", plain) == 0
    assert mdadm("--zero-superblock", plain) == 0
    os.rename(plain, tmp_path.parent / "plain.img")
    assert await host.members.eraser.erase(ARRAY, REMOVED_DEVICE, path, False) is None
    head = sb.SUPER_OFFSET_BYTES + sb.BLOCK
    assert (
        read_at(path, 0, head)
        == read_at(str(tmp_path.parent / "plain.img"), 0, head)
        == bytes(head)
    )
    assert mdadm("--examine", path) == mdadm("--examine", str(tmp_path.parent / "plain.img")) == 1


async def test_no_current_member_is_erased_even_with_force(tmp_path: Path) -> None:
    host = Host(tmp_path)
    paths = image(tmp_path, "a"), image(tmp_path, "b"), image(tmp_path, "c")
    state = await host.create(kit.create_request(*paths, clean=True))
    host.set_entry(entry(state_after(state, FailMember(ARRAY, kit.device(0), "told to")), seq=4))
    for number, path in enumerate(paths):
        before = Path(path).read_bytes()
        why = str(await host.members.eraser.erase(ARRAY, kit.device(number), path, True))
        assert "is a member of array data" in why
        assert Path(path).read_bytes() == before


async def test_a_member_of_another_cluster_needs_force(tmp_path: Path) -> None:
    host = Host(tmp_path)
    path = await make_removed_member(host, tmp_path)
    other = Host(tmp_path)
    cluster = host.entries[CLUSTER_KEY]
    assert isinstance(cluster.state, ClusterState)
    state = replace(cluster.state, uuid=str(UUID(int=0xC2)), name="other")
    other.set_entry(replace(cluster, state=state))
    why = str(await other.members.eraser.erase(ARRAY, REMOVED_DEVICE, path, False))
    assert (
        why == f"{path} belongs to cluster lab; use --force only if that cluster no longer exists"
    )
    assert await other.members.eraser.erase(ARRAY, REMOVED_DEVICE, path, True) is None


async def test_a_claimed_or_cloned_disk_is_not_erased(tmp_path: Path) -> None:
    host = Host(tmp_path)
    path = await make_removed_member(host, tmp_path)
    new = kit.new_member(path, 7, -1)
    assert not isinstance(await host.members.claims.write_nonces(9, ARRAY, [new], True), Refusal)
    assert "being added to" in str(
        await host.members.eraser.erase(ARRAY, REMOVED_DEVICE, path, True)
    )
    assert await host.members.claims.drop_nonces(9) is None
    shutil.copy(path, tmp_path / "clone")
    why = str(await host.members.eraser.erase(ARRAY, REMOVED_DEVICE, path, False))
    assert path in why and str(tmp_path / "clone") in why
    os.unlink(tmp_path / "clone")
    assert await host.members.eraser.erase(ARRAY, REMOVED_DEVICE, path, False) is None


async def test_only_the_nonce_of_an_abandoned_claim_is_erased(tmp_path: Path) -> None:
    """The writer died after it wrote the nonce. The disk's other data is not the cluster's."""
    path = image(tmp_path, "new")
    patch(path, sb.SUPER_OFFSET_BYTES, b"somebody's")
    first, host = Host(tmp_path), Host(tmp_path)
    await make_removed_member(first, tmp_path)
    for key, known in first.entries.items():
        host.entries[key] = known
    new = kit.new_member(path, 7, -1)
    assert not isinstance(await first.members.claims.write_nonces(9, ARRAY, [new], True), Refusal)
    assert await host.members.eraser.erase(ARRAY, new.device, path, False) is None
    assert read_at(path, NONCE_OFFSET_BYTES, sb.BLOCK) == bytes(sb.BLOCK)
    assert read_at(path, sb.SUPER_OFFSET_BYTES, 10) == b"somebody's"


async def test_erasing_needs_the_write_gate_and_an_unchanged_disk(tmp_path: Path) -> None:
    host = Host(tmp_path)
    path = await make_removed_member(host, tmp_path)
    seen, before = scan_device(path), Path(path).read_bytes()
    host.gate.close()
    assert "not the writer" in str(
        await host.members.eraser.erase(ARRAY, REMOVED_DEVICE, path, False)
    )
    with pytest.raises(WriteGateClosedError):
        erase(seen, host.gate.check)
    assert Path(path).read_bytes() == before
    patch(path, sb.SUPER_OFFSET_BYTES, bytes(sb.BLOCK))
    patch(path, AREA_OFFSET_BYTES, bytes(HEADER_COPIES * HEADER_BYTES))
    with pytest.raises(MembersError, match="has changed just now"):
        erase(seen, lambda: None)
