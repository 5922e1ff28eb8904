"""md's bitmap marks and bad block lists follow the cluster's state, on each of two hosts."""

import random
import shutil
import sys
import tempfile
from functools import partial
from pathlib import Path

import pytest

from mdcluster.control.verbs import Verb
from tests.vm.lab.accelerator import uses_uml
from tests.walk.copies.disks import bad_block
from tests.walk.guests.nodes import GuestNodes
from tests.walk.nodes import Topology
from tests.walk.oracle import Oracle
from tests.walk.report import Report
from tests.walk.twins import SIZES_BYTES, Shape

MIRROR = Shape(level=1, disks=2, bitmap=True, exclusive=False)
STRIPE = MIRROR._replace(level=10, disks=4)
LEVELS = pytest.mark.parametrize("shape", [MIRROR, STRIPE], ids=["raid1", "raid10"])
FIRST, SECOND = 8192, 1 << 20
SMALL_WINDOWS = "[resync]\nwindow_min_kib = 256\nwindow_max_kib = 256\n"
MD = "/sys/block/md_twin/md"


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
    return oracle.ours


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
    ours.change(Verb.SYNC_SPEED, speed_max_kib=16)
    ours.change(Verb.ACTION, action="check")
    ours.request("direct", "write", FIRST, data, "b")
    assert_readable_everywhere(oracle, data)
    ours.until("the check continues", lambda: (x := ours.detail().sync) and x.kind == "check")
    ours.change(Verb.SYNC_SPEED, speed_max_kib=0)
    ours.wait()
