"""Stops and starts on single nodes, Pacemaker's Raid1 agent, and arrays without a bitmap."""

from mdcluster.control.verbs import Scope, StopArgs, Verb
from tests.vm.cluster.commands import PATH, run
from tests.vm.lab import Disk

LAB = {"nodes": 3, "disks": (Disk("d1", 24), Disk("d2", 24))}
CLUSTER = {
    "stop": "node",
    "settings": "[resync]\nspeed_max_kib = 2048\nwindow_min_kib = 1024\nwindow_max_kib = 2048\n",
}
RAID1 = (
    "MDADM=$(command -v mdcadm) OCF_ROOT=/usr/lib/ocf OCF_RESOURCE_INSTANCE=data OCF_CHECK_LEVEL=0 "
    f"OCF_RESKEY_raiddev={PATH} OCF_RESKEY_raidconf=/tmp/raid.conf OCF_RESKEY_udev=false "
    "OCF_RESKEY_CRM_meta_clone_max=2 OCF_RESKEY_force_clones=true OCF_RESKEY_force_stop=false "
    "/usr/lib/ocf/resource.d/heartbeat/Raid1"
)
OCF_NOT_RUNNING = 7


def nodes_with_array(proof):
    """Return the names of the guests whose kernels run the array."""
    return [name for name in proof.names if proof.cluster.mdstat(name)]


def test_another_node_continues_the_resync(proof):
    cluster = proof.cluster
    proof.recreate_array(paused=True, options="--bitmap=none")
    writer = cluster.writer()
    others = proof.others(writer)
    with proof.load(names=tuple(others)) as load:
        load.progress()
        cluster.set_pause(Verb.RESUME)
        cluster.until_synced_to(1)
        # In a busy guest, mdcadm can take longer to start than the resync takes to finish.
        stop = StopArgs(cluster.new_proposal_id(), "data", Scope.NODE)
        cluster.client(writer).call(Verb.STOP, stop)
        assert nodes_with_array(proof) == others
        cluster.writer(other_than=writer)
        proof.until_in_sync()
        cluster.kill(writer)
        cluster.start(writer)
        cluster.writer()
        run(proof, writer, f"mdcadm --detail --test {PATH}", 4)
        assert nodes_with_array(proof) == others
        run(proof, writer, f"mdcadm --assemble --local {PATH}")
        assert nodes_with_array(proof) == proof.names
        # Each new block device gets a new `diskseq`, so an equal value proves there was no stop.
        before = proof.lab[writer].read_text("/sys/block/md_data/diskseq")
        run(proof, writer, f"mdcadm --stop --all-nodes {PATH}", 1)
        assert proof.lab[writer].read_text("/sys/block/md_data/diskseq") == before
        load.progress()
    assert proof.verify(load)


def test_the_raid1_resource_agent(proof):
    pair = proof.names[:2]
    proof.until_in_sync()
    for name in pair:
        run(
            proof,
            name,
            f"echo 'DEVICE /dev/mapper/d[12]' >/tmp/raid.conf; mdcadm -Db {PATH} >>/tmp/raid.conf",
        )
    run(proof, pair[0], f"mdcadm --stop --all-nodes {PATH}")
    for number, name in enumerate(pair, 1):
        run(proof, name, f"{RAID1} monitor", OCF_NOT_RUNNING)
        run(proof, name, f"{RAID1} start && {RAID1} monitor")
        assert nodes_with_array(proof) == pair[:number]
    for number, name in enumerate(pair, 1):
        run(proof, name, f"{RAID1} stop && {RAID1} stop")
        run(proof, name, f"{RAID1} monitor", OCF_NOT_RUNNING)
        assert nodes_with_array(proof) == pair[number:]
    run(proof, pair[0], f"mdcadm --assemble --all-nodes {PATH}")


def test_a_power_cut_without_a_bitmap(proof):
    """The bitmap is removed under load. The members differ everywhere until a full resync."""
    cluster = proof.cluster
    proof.recreate_array(level=10, options="--assume-clean")
    victim = proof.others(cluster.writer())[0]
    with proof.load() as load:
        for kind in ("none", "internal", "none"):
            load.progress()
            run(proof, victim, f"mdcadm --grow {PATH} --bitmap={kind}")
            for guest in proof.lab.guests:
                location = guest.read_text("/sys/block/md_data/md/bitmap/location").strip()
                assert (location == "none") == (kind == "none")
        load.progress()
        load.forget_node(victim)
        cluster.power_cut(victim)
        cluster.until_running("data", *proof.others(victim))
        cluster.until_in_sync()
        load.progress()
    assert proof.verify(load)
