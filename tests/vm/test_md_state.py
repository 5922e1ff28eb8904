"""md's bitmap marks and bad block lists follow the cluster's state, on each of two hosts."""

import os
import random
import shutil
import sys
import tempfile
import time
from functools import partial
from pathlib import Path

import pytest

from mdcluster.control.verbs import Verb
from mdcluster.md.kernel.bad_sectors.failed_reads import REREAD_MIN_S
from mdcluster.md.kernel.error_gates.state import GatePolicy
from tests.vm.lab.accelerator import uses_uml
from tests.walk.copies.disks import DATA_OFFSET_BYTES, bad_block
from tests.walk.guests.nodes import GuestNodes
from tests.walk.nodes import Topology
from tests.walk.oracle import Oracle
from tests.walk.report import Report
from tests.walk.twins import CHUNK_BYTES, SIZES_BYTES, Shape

MIRROR = Shape(level=1, disks=2, bitmap=True, exclusive=False)
STRIPE = MIRROR._replace(level=10, disks=4)
LEVELS = pytest.mark.parametrize("shape", [MIRROR, STRIPE], ids=["raid1", "raid10"])
FIRST, SECOND = 8192, 1 << 20
SMALL_WINDOWS = "[resync]\nwindow_min_kib = 256\nwindow_max_kib = 256\n"
MD = "/sys/block/md_twin/md"
# Members are detached only for a moment, so this must preempt the daemon, and stop it at once.
FREEZE_DAEMON = f"""
import os, signal, time
os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(99))
while sum(name.startswith("dev-") for name in os.listdir("{MD}")) > {{left}}:
    time.sleep(0.002)
os.kill({{pid}}, signal.SIGSTOP)
"""


@pytest.fixture(scope="module")
def booted(kernel):
    base, report = Path(tempfile.mkdtemp(dir="/var/tmp")), Report(sys.stdout)
    machine = "uml" if uses_uml() else kernel
    with GuestNodes(base, Topology("ab"), report, machine, SMALL_WINDOWS) as nodes:
        yield Oracle(nodes, report)
    shutil.rmtree(base)


@pytest.fixture
def oracle(booted):
    booted.rng = random.Random(1)
    yield booted
    print(booted.nodes.logs())
    booted.nodes.check_alive()
    booted.report.raise_violations()


def start(oracle, shape):
    oracle.start_anew(shape, (FIRST, SECOND))
    oracle.ours.make_writer("a")
    limit_speed(oracle.ours, kib=0)
    return oracle.ours


def limit_speed(ours, *, kib):
    ours.change(Verb.SYNC_SPEED, speed_max_kib=kib)
    ours.change(Verb.SYNC_BUDGET, total_speed_kib=0)


def read(oracle, host="a"):
    return oracle.ours.request("direct", "read", FIRST, host=host)


def put_on_all_copies(oracle, content):
    for _, role, at in (copy for copy in oracle.copies() if copy[0] == FIRST):
        oracle.ours.poke(role, at, content)


def lose(oracle):
    put_on_all_copies(oracle, bad_block())
    oracle.ours.until("it is listed", lambda: not read(oracle) and oracle.ours.is_listed(FIRST))
    oracle.ours.wait()


def assert_readable_everywhere(oracle, data):
    for host in oracle.ours.hosts:
        assert oracle.ours.until(f"{host} reads it", partial(read, oracle, host)) == data
    oracle.ours.until("it is unlisted", lambda: not oracle.ours.is_listed(FIRST))


@LEVELS
def test_the_bits_of_a_growth_and_an_outage_are_cleared(oracle, shape):
    ours = start(oracle, shape)
    ours.resize(SIZES_BYTES[1])
    oracle.fail(0)
    oracle.write([FIRST], "b")
    assert ours.dirty_chunks()
    oracle.re_add()
    oracle.idle()

    oracle.fail(0)
    put_on_all_copies(oracle, bad_block())
    oracle.write([SECOND], "b")
    oracle.re_add()
    for offset, role, at in oracle.copies():
        assert role != 0 or ours.peek(role, at) == oracle.expected[offset]


def test_the_next_daemon_loads_a_bitmap_that_was_being_reloaded(oracle):
    ours = start(oracle, MIRROR)
    oracle.nodes.kill_daemon("b")
    oracle.nodes["b"].guest.run(
        f"cd {MD}; echo 0 >suspend_lo; cat ../size >suspend_hi; echo idle >sync_action; "
        "until echo none >bitmap/location; do sleep 0.1; done"
    )
    oracle.nodes.start("b")
    ours.wait()
    oracle.idle()
    oracle.fail(0)
    oracle.write([FIRST], "b")
    assert ours.dirty_chunks() == 1


def add_spare(ours):
    ours.change(Verb.ADD, device=str(next(x for x in ours.images if x not in ours.members)))


@LEVELS
def test_the_bits_of_a_growth_are_cleared_beside_a_spare(oracle, shape):
    add_spare(ours := start(oracle, shape))
    ours.resize(SIZES_BYTES[1])
    oracle.idle()
    assert [m.state for m in ours.detail().members].count("spare") == 1


@LEVELS
def test_a_spare_that_md_takes_in_mid_reload_becomes_a_spare_again(oracle, shape):
    add_spare(ours := start(oracle, shape))
    oracle.idle()
    oracle.nodes.kill_daemon("b")
    guest = oracle.nodes["b"].guest
    guest.run(
        f"cd {MD}; echo 0 >suspend_lo; cat ../size >suspend_hi; echo none >resync_start; "
        "echo idle >sync_action; until echo none >bitmap/location; do sleep 0.1; done; "
        "echo want_replacement >rd0/state; while grep -q none dev-*/slot; do sleep 0.1; done"
    )
    oracle.nodes.start("b")
    ours.wait()
    oracle.write([FIRST], "b")
    ours.until("it is a spare", lambda: "(S)" in guest.read_text("/proc/mdstat"))
    assert ours.in_sync() == shape.disks
    assert guest.read_text(f"{MD}/bitmap/can_clear").strip()


@LEVELS
@pytest.mark.parametrize("exclusive", [False, True], ids=["shared", "exclusive"])
def test_a_last_copy_is_read_again_when_its_sector_has_healed(oracle, shape, exclusive):
    ours = start(oracle, shape._replace(exclusive=exclusive))
    oracle.fail(0)
    lose(oracle)
    put_on_all_copies(oracle, data := oracle.expected[FIRST])
    assert read(oracle) == data
    ours.restart()
    assert_readable_everywhere(oracle, data)


@LEVELS
def test_a_bad_sector_beside_a_lost_path_blocks_no_write(oracle, shape):
    """md lists the sector as the mirror fails, which looks like a write that only that one took."""
    start(oracle, shape._replace(exclusive=True))
    put_on_all_copies(oracle, bad_block())
    with oracle._path_lost("a", 1):
        lose(oracle)
        oracle.write([SECOND, FIRST], "a")
        assert_readable_everywhere(oracle, oracle.expected[FIRST])


@LEVELS
def test_poison_on_a_last_copy_stays_hidden_over_restarts(oracle, shape):
    ours = start(oracle, shape)
    oracle.fail(0)
    lose(oracle)
    oracle.add()
    ours.wait()
    oracle.fail(1)
    for restart in (oracle.restart_daemon, ours.restart):
        restart()
        ours.wait()
        oracle.read([SECOND])
        assert [read(oracle, host) for host in ours.hosts] == [None, None]


@LEVELS
def test_a_sector_that_is_restored_without_a_daemon_is_readable(oracle, shape):
    ours, data = start(oracle, shape), b"r" * 4096
    lose(oracle)
    oracle.nodes.kill_daemon("b")
    ours.request("direct", "write", FIRST, data, "b")
    oracle.nodes.start("b")
    assert_readable_everywhere(oracle, data)


@LEVELS
def test_a_sector_that_is_restored_during_a_check_is_readable_before_its_end(oracle, shape):
    ours, data = start(oracle, shape), b"r" * 4096
    lose(oracle)
    limit_speed(ours, kib=16)
    ours.change(Verb.ACTION, action="check")
    ours.request("direct", "write", FIRST, data, "b")
    assert_readable_everywhere(oracle, data)
    ours.until("the check continues", lambda: (x := ours.detail().sync) and x.kind == "check")
    limit_speed(ours, kib=0)
    ours.wait()


def begin_replacement(oracle):
    old, new = oracle.ours._swap(0)
    oracle.ours.change(Verb.ADD, device=new)
    oracle.ours.change(Verb.REPLACE, device=old)


def begin_recovery(oracle):
    oracle.ours.fail(2)
    oracle.ours.add_new(2)


def begin_re_add(oracle):
    oracle.ours.fail(2)
    write_every_chunk(oracle)
    oracle.ours.re_add(2)


def begin_growth(oracle):
    oracle.ours.change(Verb.GROW, size_sectors=SIZES_BYTES[1] // 512)


def begin_check(oracle):
    oracle.ours.change(Verb.ACTION, action="check")


def begin_trusted_repair(oracle):
    oracle.ours.change(Verb.ACTION, action="repair", trust=str(oracle.ours.members[0]))


def begin_repair(oracle):
    oracle.ours.change(Verb.ACTION, action="repair")


def begin_resync(oracle):
    oracle.ours.create(oracle.shape, assume_clean=False)
    for offset, data in oracle.expected.items():
        assert oracle.ours.request("direct", "write", offset, data) == ""


def write_every_chunk(oracle):
    for n, offset in enumerate(range(16384, oracle.shape.array_bytes, CHUNK_BYTES)):
        host = "ab"[n // 2 % 2]
        data = oracle._new_data(offset, host)
        assert oracle.ours.request("direct", "write", offset, data, host) == ""


def hide_during_sync(oracle, shape, begin):
    """Both hosts list a sector, which then heals. A slow sync delays its repair."""
    ours = start(oracle, shape._replace(disks=max(shape.disks, 3)))
    images = ours.members[: 2 if shape.level == 10 else 3]
    limit_speed(ours, kib=4)
    begin(oracle)
    ours.until("it has passed the sector", lambda: (x := ours.detail().sync) and x.position_sectors)

    def put(content):
        for image in {*images, *ours.members[: len(images)]}:
            with image.open("r+b", buffering=0) as file:
                os.pwrite(file.fileno(), content, DATA_OFFSET_BYTES + FIRST)

    put(bad_block())
    assert [read(oracle, host) for host in ours.hosts] == [None, None]
    put(oracle.expected[FIRST])


def assert_sync_ends_well(oracle):
    ours, data = oracle.ours, oracle.expected[FIRST]
    for host in ours.hosts:
        assert ours.until(f"{host} reads it", partial(read, oracle, host)) == data
    assert ours.detail().sync
    limit_speed(ours, kib=256)
    write_every_chunk(oracle)
    limit_speed(ours, kib=0)
    ours.wait()
    assert ours.in_sync() == oracle.shape.disks
    for offset, role, at in oracle.copies():
        assert ours.peek(role, at) == oracle.expected[offset], (offset, role)


@LEVELS
@pytest.mark.parametrize(
    "begin",
    [begin_replacement, begin_recovery, begin_re_add, begin_growth, begin_check, begin_repair],
)
def test_a_sector_that_heals_is_readable_before_a_sync_ends(oracle, shape, begin):
    hide_during_sync(oracle, shape, begin)
    assert_sync_ends_well(oracle)


def cures(ours, host):
    problems = ours._admin.status(host).problems
    return [cure for wait in problems if wait.cause == "requests" for cure in wait.cures]


def freeze_while_detached(oracle, left):
    # The next daemon forgets --sync-speed, and may become the writer. The budget lasts.
    oracle.ours.change(Verb.SYNC_BUDGET, total_speed_kib=4)
    host = oracle.nodes["b"]
    host.guest.run(["python", "-Ic", FREEZE_DAEMON.format(left=left, pid=host.process.pid)])


def continue_daemon(oracle, *, restart):
    if restart:
        oracle.nodes.kill_daemon("b")
        oracle.nodes.start("b")
    else:
        oracle.nodes["b"].guest.run(["kill", "-CONT", str(oracle.nodes["b"].process.pid)])


def detach_trusted_member(oracle, shape):
    """Freeze b's daemon while md has only copies on which SECOND is damaged."""

    def damage_and_repair(oracle):
        copies = {role: at for offset, role, at in oracle.copies() if offset == SECOND}
        del copies[0]
        for role, at in copies.items():
            oracle.ours.poke(role, at, b"damage" * 100)
        begin_trusted_repair(oracle)

    hide_during_sync(oracle, shape, damage_and_repair)
    freeze_while_detached(oracle, oracle.shape.disks - 1)


def redirects(oracle):
    return oracle.nodes["b"].guest.run("dmsetup table").out.count(" delay ")


RESTARTS = pytest.mark.parametrize("restart", [False, True], ids=["same_daemon", "next_daemon"])


@LEVELS
@RESTARTS
def test_a_healed_sector_of_a_trusted_member_exposes_no_damage(oracle, shape, restart):
    detach_trusted_member(oracle, shape)
    ours = oracle.ours
    read_damaged = partial(ours.request, "direct", "read", SECOND, host="b")
    assert redirects(oracle)
    assert read_damaged() == oracle.expected[SECOND]
    continue_daemon(oracle, restart=restart)
    seen = set()
    ours.until("b reads it", lambda: seen.add(read_damaged()) or read(oracle, "b"))
    ours.until("the redirects end", lambda: seen.add(read_damaged()) or not redirects(oracle))
    assert seen | {read_damaged()} == {oracle.expected[SECOND]}
    time.sleep(REREAD_MIN_S + 2)  # The next probe finds the entries of the distrusted members.
    assert not cures(ours, "b")
    assert_sync_ends_well(oracle)


@LEVELS
@RESTARTS
def test_no_reads_go_to_a_trusted_member_that_failed_while_detached(oracle, shape, restart):
    detach_trusted_member(oracle, shape)
    ours = oracle.ours
    with oracle._path_lost("b", 0):
        continue_daemon(oracle, restart=restart)
        ours.until("b's daemon answers", lambda: ours._admin.status("b"))
        direct_read = f"dd if=/dev/md_twin of=/dev/null iflag=direct,skip_bytes skip={SECOND} bs=4k"
        reader = oracle.nodes["b"].guest.spawn("reader", f"{direct_read} count=1")
        time.sleep(GatePolicy().retry_ms / 1000 + 2)
        assert reader.poll() is None
        ours.change(Verb.FAIL, device=str(ours.members[0]), force=True)
        assert reader.wait(30) == 0
    assert not redirects(oracle)
    assert ours.request("direct", "write", SECOND, oracle._new_data(SECOND, "a"), "a") == ""
    assert ours.request("direct", "read", SECOND, host="b") == oracle.expected[SECOND]
    assert ours.in_sync() == oracle.shape.disks - 1


@LEVELS
def test_during_a_resync_a_healed_sector_needs_a_restart(oracle, shape):
    """To attach the pinned member again would send all reads to its mirror."""
    hide_during_sync(oracle, shape, begin_resync)
    ours = oracle.ours
    for host in ours.hosts:
        ours.until(f"{host} has a cure", partial(cures, ours, host))
        assert read(oracle, host) is None
    ours.restart()
    ours.until("it runs", lambda: len(ours.detail().serving) == 2 and ours.detail().sync)
    assert_sync_ends_well(oracle)
    assert not any(cures(ours, host) for host in ours.hosts)


@LEVELS
def test_a_listed_sector_that_is_restored_is_readable_before_a_replacement_ends(oracle, shape):
    ours = start(oracle, shape)
    lose(oracle)
    limit_speed(ours, kib=4)
    begin_replacement(oracle)
    ours.request("direct", "write", FIRST, oracle._new_data(FIRST), "b")
    assert_sync_ends_well(oracle)


@LEVELS
@pytest.mark.parametrize("detached", [1, 2])
def test_the_next_daemon_attaches_a_member_and_its_replacement_again(oracle, shape, detached):
    hide_during_sync(oracle, shape, begin_replacement)
    freeze_while_detached(oracle, oracle.shape.disks + 1 - detached)
    print(oracle.nodes["b"].guest.read_text("/proc/mdstat"))
    continue_daemon(oracle, restart=True)
    assert_sync_ends_well(oracle)


@LEVELS
@RESTARTS
def test_writes_continue_once_a_member_that_vanished_while_detached_fails(oracle, shape, restart):
    hide_during_sync(oracle, shape, begin_check)
    ours, host = oracle.ours, oracle.nodes["b"]
    freeze_while_detached(oracle, oracle.shape.disks - 1)
    slots = host.guest.run(f"cat {MD}/dev-*/slot").out.split()
    (role,) = (role for role in range(oracle.shape.disks) if str(role) not in slots)

    def attempts():
        """If the daemon was frozen after its last read of the disk, it attaches the member."""
        lines = (line for line in oracle.nodes.logs().splitlines() if '"on": "b"' in line)
        return sum("writes stay suspended" in x or "was attached again" in x for x in lines)

    before = attempts()
    with oracle._path_lost("b", role):
        continue_daemon(oracle, restart=restart)
        if not restart:
            ours.until("b has tried to attach it", lambda: attempts() > before)
        ours.fail(role)
        assert ours.request("direct", "write", SECOND, oracle._new_data(SECOND, "b"), "b") == ""
    limit_speed(ours, kib=0)
    ours.re_add(role)
    ours.wait()
    assert_readable_everywhere(oracle, oracle.expected[FIRST])
    for offset, role, at in oracle.copies():
        assert ours.peek(role, at) == oracle.expected[offset], (offset, role)
