"""Key registration and preemption on a fake LUN. `tests/vm/test_reservations.py` has a real LUN."""

import threading
from dataclasses import replace

import pytest

from mdcluster.core.effects import NEVER, Fence
from mdcluster.core.model.ids import Incarnation
from mdcluster.core.timing import Timing
from mdcluster.core.writer.reservations import PreemptionTargets
from mdcluster.fence.provider import Confirmed, FenceObserver, NotConfirmed
from mdcluster.fence.reservations.commands import ReservationError, key_of
from mdcluster.scheduling.clock import boottime_ms
from mdcluster.scheduling.scheduler import PRIORITIES, ScheduledJob, Urgency
from tests.support.fake_san import Disk, FakeLun, San
from tests.support.fence_builders import build_reservation_fence
from tests.support.scheduling import one_turn
from tests.unit.limits import LIMIT_S

__all__ = ["one_turn"]

FENCE_B = Fence(Incarnation("b", "1"), "b", 0, NEVER)


@pytest.fixture
async def san(tmp_path):
    made = San(tmp_path)
    for name in "ab":
        for path in made.disks:
            await made.daemon(name).register(path)
    return made


async def test_fenced_at_once_but_not_before_the_delay(san):
    assert isinstance(await san.fence().fence(replace(FENCE_B, delay_ms=1)), NotConfirmed)
    assert isinstance(await san.fence().fence(replace(FENCE_B, successor_seen_ms=1)), NotConfirmed)
    assert san.registered() == ["ab", "ab"]
    assert isinstance(await san.fence().fence(FENCE_B), Confirmed)
    assert san.registered() == ["a", "a"]


async def test_one_member_that_cannot_be_preempted_means_not_fenced(san):
    fence = san.fence()
    san.disks[san.d2].broken = True
    assert f"not fenced: {san.d2}" in (await fence.fence(FENCE_B)).why
    assert san.registered() == ["ab", "ab"], "the resync source must take its writes to the last"
    san.disks[san.d2].broken = False
    assert isinstance(await fence.fence(FENCE_B), Confirmed)


async def test_a_new_daemon_completes_a_fence_that_ended_between_its_stages(san):
    san.disks[san.d1].no_preempt = True
    assert isinstance(await san.fence().fence(FENCE_B), NotConfirmed)
    assert san.registered() == ["ab", "a"]
    san.disks[san.d1].no_preempt = False
    later_ms = 0
    fence = san.fence(clock=lambda: boottime_ms() + later_ms)
    assert "writes in flight" in (await fence.fence(FENCE_B)).why
    assert san.registered() == ["a", "a"]
    later_ms = Timing().write_settle_ms
    assert isinstance(await fence.fence(FENCE_B), Confirmed)


async def test_the_victim_cannot_fence_back(san):
    await san.fence().fence(FENCE_B)
    assert isinstance(
        await san.fence("b").fence(Fence(Incarnation("a", "1"), "a", 0, NEVER)), NotConfirmed
    )
    assert san.registered() == ["a", "a"]


async def test_the_victim_registers_only_after_a_reboot_and_readmission(san):
    await san.fence().fence(FENCE_B)
    assert await san.daemon("b", in_use=[san.d1]).preempted_member() == san.d1
    for daemon in (
        san.daemon("b"),
        san.daemon("b", boot="2", admitted=False),
        san.daemon("b", boot="marks lost", in_use=[san.d1]),
    ):
        for path in san.disks:
            with pytest.raises(ReservationError):
                await daemon.register(path, verify=True)
    assert san.registered() == ["a", "a"]
    await san.daemon("b", boot="2").register(san.d1)
    assert san.registered() == ["ab", "a"]


@pytest.mark.parametrize("disk", ["d1", "d2"])
async def test_a_key_that_was_never_registered_aborts_nothing(san, disk):
    del san.disks[getattr(san, disk)].keys["b"]
    later_ms = 0
    fence = san.fence(clock=lambda: boottime_ms() + later_ms)
    assert "writes in flight" in (await fence.fence(FENCE_B)).why
    assert san.registered() == ["a", "a"]
    later_ms = Timing().write_settle_ms
    assert isinstance(await fence.fence(FENCE_B), Confirmed)


@pytest.mark.parametrize(
    ("can_abort", "setting", "aborts"),
    [
        (True, None, True),
        (False, None, False),
        (False, "named", True),
        (False, ("/dev/other",), False),
        (True, False, False),
    ],
)
async def test_writes_that_are_not_aborted_are_waited_for(san, can_abort, setting, aborts):
    """The wait for writes in flight starts at the preemption, however old the reservation is."""
    san.disks[san.d1].can_abort, now_ms = can_abort, boottime_ms() + 10 * Timing().write_settle_ms
    setting = (san.d1,) if setting == "named" else setting
    fence = san.fence(clock=lambda: now_ms, abort=setting)
    said = await fence.fence(FENCE_B)
    assert (san.registered(), san.disks[san.d1].aborts) == (["a", "a"], aborts)
    if not aborts:
        assert (set(said.locked_out), said.retry_ms) == (set(san.disks), Timing().write_settle_ms)
        now_ms += Timing().write_settle_ms - 1
        assert isinstance(await fence.fence(FENCE_B), NotConfirmed)
        now_ms += 1
        said = await fence.fence(FENCE_B)
    assert isinstance(said, Confirmed)


async def test_a_key_that_another_writer_removed_is_waited_for(san):
    now_ms = boottime_ms() + 10 * Timing().write_settle_ms
    fence = san.fence(clock=lambda: now_ms)
    for path in san.disks:
        await san.writer.reserve(path)
        await san.daemon("c").preempt(
            path, FENCE_B.incarnation, abort=False, rebooted=lambda _: False
        )
    assert (await fence.fence(FENCE_B)).retry_ms == Timing().write_settle_ms


@pytest.mark.parametrize("forgotten", [False, True])
async def test_a_reboot_does_not_restart_the_wait_unless_the_keys_were_lost(san, forgotten):
    now_ms = boottime_ms()
    fence = san.fence(clock=lambda: now_ms, abort=False)
    await fence.fence(FENCE_B)
    if forgotten:
        san.disks[san.d1] = Disk()
        await san.writer.refresh(san.d1)
    for path in san.disks:
        await san.daemon("b", boot="2").register(path)
    rebooted = replace(FENCE_B, successor_seen_ms=now_ms)
    assert isinstance(await fence.fence(rebooted), NotConfirmed)
    now_ms += Timing().write_settle_ms
    assert isinstance(await fence.fence(rebooted), NotConfirmed if forgotten else Confirmed)
    assert san.registered() == ["ab", "ab"]


@pytest.mark.parametrize("deferred", [False, True])
@pytest.mark.parametrize("lookups", [1, 2])
async def test_an_attempt_that_outlasts_a_reboot_spares_the_new_boot(san, deferred, lookups):
    """The host reboots during the device lookup for either the check or the preemption."""
    found, returned = [], []

    async def find(device):
        found.append(device)
        if len(found) == lookups:
            await san.daemon("b", boot="2").register(device)
            returned.append(FENCE_B.incarnation)
        return device

    targets = PreemptionTargets(deferred=(san.d2,)) if deferred else PreemptionTargets((san.d2,))
    fence = build_reservation_fence(
        san.daemon("a"),
        lambda _: targets,
        find,
        Timing(),
        FenceObserver(),
        has_rebooted=lambda incarnation: incarnation in returned,
    )
    said = await fence.fence(replace(FENCE_B, deferred=deferred))
    assert san.registered() == ["ab", "ab"]
    assert isinstance(said, NotConfirmed)
    assert (said.locked_out, said.unreachable) == ((), ())


async def test_no_other_work_comes_between_the_check_for_a_reboot_and_the_preemption(
    san, one_turn, monkeypatch
):
    preempted, was_in_time, preempt = threading.Event(), [], FakeLun.preempt
    monkeypatch.setattr(FakeLun, "preempt", lambda *x, **y: (preempted.set(), preempt(*x, **y))[1])

    def take_the_turn(_victim):
        job = ScheduledJob(
            lambda: was_in_time.append(preempted.wait(LIMIT_S)), PRIORITIES[Urgency.WRITES]
        )
        one_turn.submit(job)
        return False

    assert await san.daemon("a").preempt(san.d1, FENCE_B.incarnation, rebooted=take_the_turn)
    assert was_in_time == [True]


async def test_two_nodes_cannot_share_an_initiator(san):
    with pytest.raises(ReservationError, match="its own initiator"):
        await san.daemon("c", initiator="b").register(san.d1)


async def test_unlisted_devices_are_not_touched(san):
    with pytest.raises(ReservationError, match="not listed"):
        await san.daemon("a").reserve(str(san.root / "other"))


@pytest.mark.parametrize("host_up", [False, True])
@pytest.mark.parametrize("disk", ["d1", "d2"])
async def test_an_unreachable_member_is_reported_and_its_mirror_left_alone(san, disk, host_up):
    san.disks[getattr(san, disk)].broken = True
    said = await san.fence(host_up=host_up).fence(FENCE_B)
    assert (said.unreachable, said.locked_out, said.host_up) == ((getattr(san, disk),), (), host_up)
    assert san.registered() == ["ab", "ab"]


async def test_a_deferred_fence_is_completed_when_the_member_returns(san):
    fence = san.fence(targets=PreemptionTargets((san.d1,), deferred=(san.d2,)))
    san.disks[san.d2].broken = True
    assert isinstance(await fence.fence(FENCE_B), Confirmed)
    assert isinstance(await fence.fence(replace(FENCE_B, deferred=True)), NotConfirmed)
    assert san.registered() == ["a", "ab"]
    san.disks[san.d2].broken = False
    assert isinstance(await fence.fence(replace(FENCE_B, deferred=True)), Confirmed)
    assert san.registered() == ["a", "a"]


async def test_a_node_that_is_not_the_first_holder_can_fence(san):
    for path, disk in san.disks.items():
        disk.one_holder = True
        await san.daemon("b").reserve(path)
    assert isinstance(await san.fence().fence(FENCE_B), Confirmed)
    assert san.registered() == ["a", "a"]


async def test_every_path_is_registered_though_one_is_dead_or_late(tmp_path):
    san = San(tmp_path)
    disk, daemon = san.disks[san.d1], san.daemon("a", in_use=[san.d1])
    disk.ports, disk.dead_ports = ("1", "2"), ("1",)
    await daemon.reserve(san.d1)
    assert sorted(disk.keys) == ["a2"]
    disk.ports, disk.dead_ports = ("1", "2", "3"), ()
    assert await daemon.preempted_member() == "", "a path without a key is no preemption"
    await daemon.refresh(san.d1)
    assert sorted(disk.keys) == ["a1", "a2", "a3"]


@pytest.mark.parametrize("during", [False, True])
async def test_a_new_path_does_not_undo_a_preemption(san, during):
    disk, victim = san.disks[san.d1], san.daemon("b", in_use=[san.d1])
    await san.daemon("a").reserve(san.d1)
    disk.ports = ("", "2")
    if during:
        disk.before_register = lambda: disk.keys.pop("b")
    else:
        del disk.keys["b"]
    with pytest.raises(ReservationError, match="fenced"):
        await victim.refresh(san.d1)
    assert sorted(disk.keys) == ["a"]


async def test_a_target_that_forgot_its_keys_is_reserved_once_all_users_are_back(san):
    writer, follower = (san.daemon(name, in_use=[san.d1]) for name in "ab")
    await writer.keep_reserved(san.d1, "ab")
    san.disks[san.d1] = disk = Disk()
    await writer.refresh(san.d1)
    with pytest.raises(ReservationError, match="without a key on it: 1"):
        await writer.keep_reserved(san.d1, "ab")
    assert not disk.reserved and not writer.reserved_since_ms, "it would lock the follower out"
    await follower.refresh(san.d1)
    await writer.keep_reserved(san.d1, "ab")
    assert disk.reserved and disk.keys == {"a": key_of("a"), "b": key_of("b")}


async def test_a_path_that_vanishes_from_sysfs_is_a_fault_of_the_member(san, monkeypatch):
    """Any other error would end the upkeep or the poll for preemption, and so stop the node."""

    def paths(_):
        raise FileNotFoundError(2, "No such file or directory", "/sys/block/dm-0/slaves/sdc")

    node = san.daemon("a", in_use=[san.d1])
    monkeypatch.setattr(FakeLun, "paths", paths)
    for upkeep in (lambda: node.refresh(san.d1), lambda: node.keep_reserved(san.d1, "ab")):
        with pytest.raises(ReservationError, match="slaves/sdc"):
            await upkeep()
    assert await node.preempted_member() == ""


async def test_paths_that_share_one_registration_join_at_the_first_attempt(tmp_path):
    san = San(tmp_path)
    san.disks[san.d1] = disk = Disk(ports=("1", "2"), shared_registration=True)
    await san.daemon("a").register(san.d1)
    assert disk.keys == {"a": key_of("a")}


async def test_a_target_that_cannot_abort_is_preempted_and_waited_for(san):
    for disk in san.disks.values():
        disk.refuses_abort = True
    now_ms = [boottime_ms()]
    fence = san.fence(clock=lambda: now_ms[0])
    assert isinstance(await fence.fence(FENCE_B), NotConfirmed)
    assert san.registered() == ["a", "a"]
    now_ms[0] += Timing().write_settle_ms
    assert isinstance(await fence.fence(FENCE_B), Confirmed)


async def test_each_path_is_rescanned_once_per_boot_when_it_answers(tmp_path):
    san = San(tmp_path)
    san.disks[san.d1] = disk = Disk(ports=("1", "2"), dead_ports=("2",))
    await san.daemon("a").register(san.d1, verify=True)
    assert disk.rescans == ("d11",)
    disk.dead_ports = ()
    for _ in range(2):
        await san.daemon("a").register(san.d1, verify=True)
    assert disk.rescans == ("d11", "d12")


async def test_a_rescan_that_the_daemon_did_not_finish_is_repeated(san, monkeypatch):
    def fail(lun):
        raise ReservationError("rescan")

    with monkeypatch.context() as patch, pytest.raises(ReservationError):
        patch.setattr(FakeLun, "reread_cache_mode", fail)
        await san.daemon("c").register(san.d1)
    before = san.disks[san.d1].rescans
    await san.daemon("c").register(san.d1)
    assert san.disks[san.d1].rescans == (*before, "d1")


async def test_a_device_is_no_longer_covered_when_its_name_leaves_the_settings(san):
    daemon = san.daemon("a")
    assert daemon.is_listed(san.d1)
    daemon.device_patterns = [san.d2]
    assert (daemon.is_listed(san.d1), daemon.is_listed(san.d2)) == (False, True)


async def test_an_announced_restart_is_waited_for_but_not_for_ever(san):
    now_ms = [59_000]
    fence, ask = san.fence(clock=lambda: now_ms[0]), replace(FENCE_B, restart_ms=60_000)
    assert "is restarting" in (await fence.fence(ask)).why
    assert san.registered() == ["ab", "ab"]
    now_ms[0] = 60_000
    assert isinstance(await fence.fence(ask), Confirmed)
