"""A random sequence of commands and faults on three guests with the kernel driver, under load."""

import pytest

from tests.vm.cluster.proof import Proof
from tests.vm.cluster.walk import Walk
from tests.vm.lab import Disk

LAB = {"nodes": 3, "disks": tuple(Disk(f"d{number}", 24) for number in range(1, 4))}
STEPS = 12


@pytest.mark.long
def test_random_commands_and_faults_lose_no_data(proof: Proof) -> None:
    proof.until_in_sync()
    with proof.load() as load:
        load.progress()
        walk = Walk(proof, load)
        try:
            for _ in range(STEPS):
                walk.step()
            walk.repair()
            load.progress()
        finally:
            print(*walk.log, sep="\n")  # pytest shows this log after a failure, or with `-rP`.
    images = [proof.cluster.image(disk) for disk in proof.in_sync_members()]
    assert len(images) >= 2
    assert load.verify(images)
