"""End-to-end tests on three guests under load, with faults at random moments.

After each test, the members must be identical and contain every acknowledged write. During the
test, no reader on any node may see stale data.
"""

from pathlib import Path

import pytest

from mdcluster.control.client import RefusedError
from mdcluster.control.verbs import Verb
from tests.cluster.support.images import differences
from tests.vm.cluster.daemon import NO_SUSPEND_FLAG
from tests.vm.cluster.proof import Proof
from tests.vm.lab import Disk, FenceMode

LAB = {
    "nodes": 3,
    "disks": tuple(Disk(f"d{number}", 24) for number in range(1, 5)),
    "attach": {"node3": ("d1", "d2", "d3")},
}
only = pytest.mark.kernel


def test_resync(proof: Proof) -> None:
    proof.recreate_array()
    with proof.load() as load:
        load.progress()
        proof.cluster.until_in_sync()
        load.progress()
    assert proof.verify(load)


@only("6.1")
def test_recovery(proof: Proof) -> None:
    cluster = proof.cluster
    proof.until_in_sync()
    gone, new = ("d2", "d3") if "d2" in proof.in_sync_members() else ("d3", "d2")
    proof.write_noise(new)
    with proof.load() as load:
        load.progress()
        cluster.change(Verb.FAIL, gone, via=proof.rng.choice(proof.names))
        load.progress()
        cluster.change(Verb.REMOVE, gone)
        cluster.change(Verb.ADD, new)
        cluster.until_in_sync()
        load.progress()
    assert proof.in_sync_members() == ["d1", new]
    assert proof.verify(load)


@only("6.1")
def test_node_killed_in_recovery(proof: Proof) -> None:
    """The dead node's last writes must also reach the recovering member, which has role 0."""
    cluster = proof.cluster
    proof.until_in_sync()
    first = next(Path(m.path).name for m in cluster.detail().members if m.role == 0)
    (spare,) = {"d1", "d2", "d3"} - set(proof.in_sync_members())
    proof.write_noise(spare)
    with proof.load() as load:
        load.progress()
        cluster.set_pause(Verb.PAUSE)
        cluster.change(Verb.FAIL, first)
        cluster.change(Verb.REMOVE, first)
        cluster.change(Verb.ADD, spare)
        load.progress()
        proof.resume_to_mid_sync()
        dead = proof.rng.choice(proof.names)
        left = proof.others(dead)
        cluster.power_cut(dead)
        load.forget_node(dead)
        cluster.writer(left)
        cluster.until_running("data", *left)
        load.progress(*left)
        cluster.until_in_sync()
        proof.reboot_and_rejoin(dead, load=load)
        load.progress()
    assert spare in proof.in_sync_members()
    assert proof.verify(load)


@only("6.12")
def test_writer_killed_in_resync(proof: Proof) -> None:
    """The fence agent confirms the writer's death, and a new writer takes the resync over."""
    cluster = proof.cluster
    proof.recreate_array(paused=True)
    with proof.load() as load:
        load.progress()
        dead = cluster.writer()
        left = proof.others(dead)
        proof.resume_to_mid_sync()
        cluster.power_cut(dead)
        load.forget_node(dead)
        cluster.writer(left)
        cluster.until_running("data", *left)
        load.progress(*left)
        proof.reboot_and_rejoin(dead, load=load)
        load.progress()
        cluster.until_in_sync()
    assert proof.verify(load)


@only("6.1")
def test_nothing_is_taken_over_unfenced(proof: Proof) -> None:
    """While fencing fails, the resync must not advance, and `--why` must name the dead writer."""
    cluster = proof.cluster
    proof.recreate_array(paused=True)
    with proof.load() as load:
        load.progress()
        proof.resume_to_mid_sync()
        proof.lab.fence.mode = FenceMode.FAILS
        dead = cluster.writer()
        left = proof.others(dead)
        cluster.power_cut(dead)
        load.forget_node(dead)
        heir = cluster.writer(left)
        cluster.until(lambda: "--fence-ack" in cluster.why(heir), f"{heir} waits for {dead}")
        assert dead in cluster.why(heir)
        before = cluster.detail(via=heir).sync
        proof.sleep_random(2.0)
        assert before is not None
        now = cluster.detail(via=heir).sync
        assert now is not None
        assert now.position_sectors == before.position_sectors, "copied although it may write"
        cluster.fence_ack(dead, via=heir)
        cluster.until_running("data", *left)
        load.progress(*left)
        proof.reboot_and_rejoin(dead, load=load)
        cluster.until_in_sync()
        load.progress()
    assert proof.verify(load)


@only("6.12")
def test_follower_killed(proof: Proof) -> None:
    """The chunks in the dead follower's bitmap are resynced before the follower returns."""
    cluster = proof.cluster
    proof.until_in_sync()
    with proof.load() as load:
        load.progress()
        dead = proof.rng.choice(proof.others(cluster.writer()))
        left = proof.others(dead)
        proof.sleep_random()
        cluster.power_cut(dead)
        load.forget_node(dead)
        cluster.until_running("data", *left)
        load.progress(*left)
        cluster.until_in_sync()
        proof.reboot_and_rejoin(dead, load=load)
        load.progress()
    assert proof.verify(load)


@only("6.1")
def test_member_fails_on_one_host(proof: Proof) -> None:
    """With `local_fault = "fail"`, the member is failed although other hosts can still write it."""
    cluster = proof.cluster
    proof.until_in_sync()
    disk = proof.rng.choice(proof.in_sync_members())
    guest = proof.lab[proof.rng.choice(proof.names)]
    with proof.load() as load:
        load.progress()
        proof.fail_data_writes(guest.name, disk)
        cluster.until(lambda: cluster.members().get(disk) == "faulty", f"{disk} is failed")
        load.progress()
        guest.disks[disk].heal()
        cluster.change(Verb.REMOVE, disk)
        cluster.change(Verb.ADD, disk)
        cluster.until_in_sync()
        load.progress()
    assert proof.verify(load)


@only("6.12")
def test_a_spare_takes_over_for_a_member_that_fails(proof: Proof) -> None:
    """The commit that fails the member also activates the spare. No node may hang or be fenced."""
    cluster = proof.cluster
    proof.until_in_sync()
    disk = proof.rng.choice(proof.in_sync_members())
    (spare,) = {"d1", "d2", "d3"} - set(proof.in_sync_members())
    proof.write_noise(spare)
    cluster.change(Verb.ADD, spare)
    guest = proof.lab[proof.rng.choice(proof.names)]
    with proof.load() as load:
        load.progress()
        proof.fail_data_writes(guest.name, disk)
        cluster.until(lambda: cluster.members().get(disk) == "faulty", f"{disk} is failed")
        load.progress()
        guest.disks[disk].heal()
        cluster.until_in_sync()
        load.progress()
    assert spare in proof.in_sync_members()
    assert len(cluster.detail().running) == len(proof.names)
    cluster.change(Verb.REMOVE, disk)
    assert proof.verify(load)


@only("6.12")
def test_opposite_members_fail_on_two_hosts(proof: Proof) -> None:
    """Only one member may be failed. The last good member stays, even if a node cannot write it."""
    cluster = proof.cluster
    proof.until_in_sync()
    first, second = proof.rng.sample(proof.names, 2)
    one, other = proof.in_sync_members()
    with proof.load() as load:
        load.progress()
        for name, disk in ((first, one), (second, other)):
            load.allow_errors(name)
            proof.fail_data_writes(name, disk)
        cluster.until(lambda: len(proof.in_sync_members()) == 1, "one member is failed")
        (last,) = proof.in_sync_members()
        load.progress(next(name for name in proof.names if name not in (first, second)))
        proof.sleep_random()
        assert proof.in_sync_members() == [last]
        hit = first if last == one else second
        cluster.power_cut(hit)
        load.forget_node(hit)
        for name in proof.others(hit):
            for disk in (one, other):
                proof.lab[name].disks[disk].heal()
        # Wait for the fence, which would otherwise hit the guest while it boots.
        cluster.until_running("data", *proof.others(hit))
        proof.reboot_and_rejoin(hit, load=load)
        gone = other if last == one else one
        cluster.change(Verb.REMOVE, gone)
        cluster.change(Verb.ADD, gone)
        cluster.until_in_sync()
        load.progress()
    assert proof.verify(load)


@only("6.12")
def test_member_that_one_host_does_not_see(proof: Proof) -> None:
    """`--add` must be refused, because node3's writes would never reach the new member."""
    proof.until_in_sync()
    before = proof.cluster.members()
    with pytest.raises(RefusedError, match="node3"):
        proof.cluster.change(Verb.ADD, "d4", via="node1")
    assert proof.cluster.members() == before


@only("6.12")
def test_writer_frozen_and_thawed(proof: Proof) -> None:
    """The freeze outlasts the lease. The new writer may copy only once the old writer answers."""
    cluster = proof.cluster
    proof.lab.fence.mode = FenceMode.FAILS
    proof.recreate_array(paused=True)
    with proof.load() as load:
        load.progress()
        proof.resume_to_mid_sync()
        frozen = cluster.writer()
        proof.lab[frozen].freeze()
        left = proof.others(frozen)
        cluster.writer(left)
        # The frozen writer's window stays suspended, as it may still copy there.
        proof.sleep_random()
        proof.lab[frozen].thaw()
        cluster.until_running("data", *proof.names)
        cluster.until_in_sync()
        load.progress()
    assert proof.verify(load)


@pytest.mark.parametrize(
    "what",
    [
        pytest.param("writer", marks=only("6.12")),
        pytest.param("follower", marks=only("6.1")),
        pytest.param("writer mute", marks=only("6.1")),
        pytest.param("writer deaf", marks=only("6.12")),
    ],
)
def test_network_cut(proof: Proof, what: str) -> None:
    """The majority keeps a writer. The cut-off node suspends its writes until it reconnects."""
    cluster, network = proof.cluster, proof.lab.network
    proof.lab.fence.mode = FenceMode.FAILS
    proof.recreate_array(paused=True)
    with proof.load() as load:
        load.progress()
        proof.resume_to_mid_sync()
        writer = cluster.writer()
        cut = proof.rng.choice(proof.others(writer)) if what == "follower" else writer
        break_it = {"writer mute": network.block_outgoing, "writer deaf": network.block_incoming}
        break_it.get(what, network.isolate)(cut)
        left = proof.others(cut)
        cluster.writer(left)
        proof.sleep_random()
        network.heal()
        cluster.until_running("data", *proof.names)
        cluster.until_in_sync()
        load.progress()
    assert proof.verify(load)


@only("6.12")
def test_power_cycle_with_one_missing(proof: Proof) -> None:
    """All nodes lose power during writes. Two nodes return first, and the third returns later."""
    cluster = proof.cluster
    proof.until_in_sync()
    with proof.load() as load:
        load.progress()
        proof.sleep_random()
        for name in proof.names:
            cluster.power_cut(name)
            load.forget_node(name)
        missing = proof.rng.choice(proof.names)
        proof.reboot_and_rejoin(*proof.others(missing), load=load)
        load.progress()
        proof.reboot_and_rejoin(missing, load=load)
        cluster.until_in_sync()
        load.progress()
    assert proof.verify(load)


@only("6.1")
def test_daemon_killed_and_restarted(proof: Proof) -> None:
    """The arrays keep running in the kernel, and the next daemon takes them over unchanged."""
    cluster = proof.cluster
    proof.lab.fence.mode = FenceMode.FAILS  # The host must stay up while its daemon is dead.
    proof.recreate_array(paused=True)
    with proof.load() as load:
        load.progress()
        proof.resume_to_mid_sync()
        for name in (cluster.writer(), proof.rng.choice(proof.names)):
            cluster.kill(name)
            proof.sleep_random()
            cluster.start(name)
            cluster.until_running("data", *proof.names)
            load.progress()
        cluster.until_in_sync()
    assert proof.verify(load)


def test_control_without_suspended_ranges(proof: Proof) -> None:
    """Show that the other tests can fail: without suspended ranges, the members end up different.
    The other hosts write between the resync's read and its write."""
    cluster = proof.cluster
    proof.lab.each(lambda guest: guest.run(f"touch {NO_SUSPEND_FLAG}"))
    try:
        proof.recreate_array(paused=True)
        writer = cluster.writer()
        copied_to = proof.lab[writer].disks["d2"]
        copied_to.stall_writes(proof.data_start(writer))
        cluster.set_pause(Verb.RESUME)
        cluster.until(lambda: copied_to.stalled_writes() > 0, "a copy is on its way")
        with proof.load(0, tuple(proof.others(writer)), write_only=True) as load:
            load.progress(writes=2 * len(proof.blocks))
        copied_to.heal()
        cluster.until_in_sync()
        assert differences(map(cluster.image, proof.in_sync_members()))
        with pytest.raises(AssertionError, match="acknowledged"):
            proof.verify(load)
    finally:
        cluster.forget_all()  # This makes the next test reboot all guests.
