"""Exclusive arrays on the kernel's md: ext4 moves to a survivor, and a live migration."""

import signal

import pytest

from mdcluster.control.verbs import Verb
from tests.cluster.support.images import assert_identical
from tests.vm.cluster.commands import PATH, run
from tests.vm.cluster.harness import TIMEOUT_S
from tests.vm.lab import Disk

pytestmark = pytest.mark.kernel("6.12")

LAB = {"nodes": 3, "disks": (Disk("d1", 32), Disk("d2", 32))}
CLUSTER = {"settings": ""}
MOUNT = f"mkdir -p /tmp/fs && mount -t ext4 {PATH} /tmp/fs"
WRITE_FILES = """
set -e; cd /tmp/fs
for n in $(seq 2000); do seq $n $((n + 999)) >$n; sync $n .; echo $n; done
"""


def nodes_with_array(proof):
    return [
        g.name for g in proof.lab.guests if g.run("grep -qs md_data /proc/mdstat", check=False).ok
    ]


def test_ext4_moves_to_a_survivor(proof):
    cluster, lab = proof.cluster, proof.lab
    proof.until_in_sync()
    writer = cluster.writer()
    owner, survivor = proof.others(writer)
    run(proof, owner, f"mdcadm --exclusive {PATH} && mkfs.ext4 -qF {PATH} && {MOUNT}")
    run(proof, survivor, f"mdcadm --activate {PATH}", 1)
    run(proof, owner, f"mdcadm --deactivate {PATH}", 1)
    assert nodes_with_array(proof) == [owner]

    files = lab[owner].spawn("files", WRITE_FILES)
    cluster.until(lambda: files.output().count("\n") >= 40, "files are written")
    assert files.poll() is None
    count = files.output().count("\n")
    cluster.power_cut(owner)
    run(proof, survivor, f"mdcadm --activate {PATH} && {MOUNT}")
    found = lab[survivor].run(f"cd /tmp/fs && cat $(seq {count})", timeout_s=TIMEOUT_S).out
    assert found.split() == [str(n + i) for n in range(1, count + 1) for i in range(1000)]
    print(f"{count} fsynced files survived")

    cluster.boot_and_start(owner)
    cluster.until_in_sync()
    assert cluster.writer() == survivor, "only the owner can have resynced it"
    refusal = lab[owner].run(f"mdcadm --assemble --local {PATH}", timeout_s=TIMEOUT_S, check=False)
    assert f"active on {survivor}" in refusal.err
    assert nodes_with_array(proof) == [survivor]

    run(proof, survivor, f"mdcadm --transfer {writer}")
    for verb in (Verb.FAIL, Verb.REMOVE):
        cluster.change(verb, "d2")
    proof.write_noise("d2")
    run(proof, writer, f"mdcadm {PATH} --add-spare /dev/mapper/d2 --force")
    cluster.until_in_sync()
    assert proof.in_sync_members() == ["d1", "d2"]
    run(proof, survivor, f"umount /tmp/fs && e2fsck -fn {PATH}")

    # The target of a migration caches a block, which the source then overwrites.
    run(proof, owner, f"mdcadm --activate --migrate {PATH}")
    holder = lab[owner].spawn("holder", f"exec <{PATH}; head -c5 | wc -c; exec sleep 1000")
    cluster.until(holder.output, "the block is cached")
    run(proof, survivor, f"printf moved | dd of={PATH} conv=fsync")
    run(proof, owner, f"head -c5 {PATH} | grep -q moved", 1)
    run(proof, survivor, f"mdcadm --deactivate {PATH}")
    run(proof, owner, f"head -c5 {PATH} | grep -q moved")
    holder.signal(signal.SIGKILL)
    run(proof, owner, f"mdcadm --deactivate {PATH}")
    assert nodes_with_array(proof) == []
    assert_identical([cluster.image("d1"), cluster.image("d2")])
