"""Administrative changes, issued on a random host while all hosts write, reach every kernel."""

from tests.blocks import BLOCK_BYTES
from tests.cluster.support.images import SECTOR_BYTES, differences, superblock
from tests.vm.cluster.commands import D1, D2, D3, PATH, mdcadm, until_all_show
from tests.vm.cluster.proof import Proof
from tests.vm.lab import Disk

LAB = {"nodes": 3, "disks": tuple(Disk(f"d{number}", 24) for number in range(1, 4))}
CLUSTER = {"settings": ""}  # At full speed, the next window is suspended during the current copy.
HALF_BYTES = 8 << 20
"""Roughly half of the array's size."""


def use_first_half(proof: Proof) -> None:
    proof.blocks = [one for one in proof.blocks if one.number * BLOCK_BYTES < HALF_BYTES]


def corrupt_second_half(proof: Proof) -> None:
    """Corrupt one block of d2 directly in its image file."""
    image = proof.cluster.image("d2")
    with image.open("r+b") as file:
        file.seek(superblock(image).data_offset_sectors * SECTOR_BYTES + 2 * HALF_BYTES)
        file.write(proof.rng.randbytes(BLOCK_BYTES))


def different_blocks(proof: Proof) -> int:
    return len(differences(map(proof.cluster.image, proof.in_sync_members())))


def test_check_and_repair(proof: Proof) -> None:
    """Concurrent writes must not count as mismatches, but a corrupted block must."""
    proof.recreate_array()
    proof.until_in_sync()
    use_first_half(proof)
    with proof.load() as load:
        load.progress()
        mdcadm(proof, f"--action=check {PATH}")
        assert not proof.cluster.detail().mismatched_sectors
        corrupt_second_half(proof)
        for action in ("check", "repair"):
            mdcadm(proof, f"--action={action} {PATH}")
            assert proof.cluster.detail().mismatched_sectors, action
        load.progress()
    assert proof.verify(load)


def test_re_add_copies_what_any_host_has_written_and_no_more(proof: Proof) -> None:
    proof.recreate_array(options="--assume-clean --bitmap-chunk=64K")
    use_first_half(proof)
    mdcadm(proof, f"{PATH} --fail {D2} --remove {D2}")
    until_all_show(proof, "[2/1] [U_]")
    with proof.load() as load:
        load.progress()
        mdcadm(proof, f"{PATH} --re-add {D2}")
        until_all_show(proof, "[2/2] [UU]")
        load.progress()
    for disk in ("d1", "d2"):
        assert load.verify([proof.cluster.image(disk)])
    assert different_blocks(proof) >= HALF_BYTES // BLOCK_BYTES, "the second half was copied"


def test_shrink_and_grow_the_size(proof: Proof) -> None:
    proof.recreate_array()
    proof.until_in_sync()
    whole_kib = proof.cluster.detail().array_sectors // 2
    use_first_half(proof)
    with proof.load() as load:
        load.progress()
        mdcadm(proof, f"--grow {PATH} --accept-risk={PATH} --size={HALF_BYTES // 1024}")
        until_all_show(proof, f" {HALF_BYTES // 1024} blocks")
        corrupt_second_half(proof)
        load.progress()
        mdcadm(proof, f"--grow {PATH} --size={whole_kib}")
        until_all_show(proof, f" {whole_kib} blocks")
        proof.until_in_sync()
        load.progress()
    assert proof.verify(load)


def test_replace(proof: Proof) -> None:
    proof.recreate_array()
    proof.until_in_sync()
    proof.write_noise("d3")
    with proof.load() as load:
        load.progress()
        mdcadm(proof, f"{PATH} --add {D3} --replace {D1}")
        mdcadm(proof, f"{PATH} --remove {D1}")
        until_all_show(proof, "[2/2] [UU]")
        load.progress()
    assert proof.in_sync_members() == ["d2", "d3"]
    assert proof.verify(load)


def test_grow_and_shrink_the_member_count(proof: Proof) -> None:
    proof.recreate_array(level=1)
    proof.until_in_sync()
    proof.write_noise("d3")
    with proof.load() as load:
        load.progress()
        mdcadm(proof, f"--grow {PATH} -n3 --add {D3}")
        until_all_show(proof, "[3/3] [UUU]")
        mdcadm(proof, f"{PATH} --fail {D1} --remove {D1}")
        mdcadm(proof, f"--grow {PATH} -n2")
        until_all_show(proof, "[2/2] [UU]")
        load.progress()
    assert proof.in_sync_members() == ["d2", "d3"]
    assert proof.verify(load)
