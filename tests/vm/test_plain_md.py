"""Fixed sequences of the walk against plain md: bad sectors, the page cache and late calls."""

import random
import shutil
import signal
import sys
import tempfile
from pathlib import Path

import pytest

from mdcluster.control.verbs import Verb
from tests.vm.lab.accelerator import uses_uml
from tests.walk.copies.disks import DATA_OFFSET_BYTES, bad_block, is_bad
from tests.walk.guests.nodes import GuestNodes
from tests.walk.nodes import Topology
from tests.walk.oracle import Oracle
from tests.walk.report import Report
from tests.walk.twins import SIZES_BYTES, Shape

MIRROR = Shape(level=1, disks=2, bitmap=True, exclusive=False)
STRIPE = MIRROR._replace(level=10, disks=4)
FIRST, SECOND = 8192, 1 << 20


@pytest.fixture(scope="module")
def booted(kernel):
    base, report = Path(tempfile.mkdtemp(dir="/var/tmp")), Report(sys.stdout)
    with GuestNodes(base, Topology("a"), report, "uml" if uses_uml() else kernel, "") as nodes:
        yield Oracle(nodes, report)
    shutil.rmtree(base)


@pytest.fixture
def oracle(booted):
    booted.rng = random.Random(1)
    yield booted
    print(booted.nodes.logs())
    booted.nodes.check_alive()
    booted.report.raise_violations()


def spoil(oracle, offset, role, *, medium=True):
    (at,) = (copy[2] for copy in oracle.copies() if copy[:2] == (offset, role))
    for twin in oracle.twins:
        twin.poke(role, at, bad_block(medium=medium))
    return at


@pytest.mark.parametrize("shape", [MIRROR, STRIPE], ids=["raid1", "raid10"])
@pytest.mark.parametrize("medium", [True, False], ids=["medium", "eio"])
def test_a_bad_sector_on_each_half_costs_no_data_and_no_member(oracle, shape, medium):
    oracle.start_anew(shape, (FIRST, SECOND))
    places = spoil(oracle, FIRST, 0, medium=medium), spoil(oracle, SECOND, 1, medium=medium)
    oracle.write([SECOND + 4096])
    oracle.read()
    oracle.ours.scrub("check")
    assert oracle.ours.in_sync() == shape.disks
    found = [oracle.ours.peek(role, at) for role, at in enumerate(places)]
    assert found == [oracle.expected[FIRST], oracle.expected[SECOND]]


def test_a_resync_invents_no_data_where_both_halves_are_bad(oracle):
    oracle.start_anew(MIRROR, (FIRST, SECOND))
    offset = SIZES_BYTES[0] + FIRST
    for role in (0, 1):
        oracle.ours.poke(role, DATA_OFFSET_BYTES + offset, bad_block())
    oracle.ours.resize(SIZES_BYTES[1])
    assert oracle.ours.detail().unreadable == ((offset // 512, 8),)


def test_a_check_goes_on_where_both_halves_are_bad_and_a_spare_stays_usable(oracle):
    oracle.start_anew(MIRROR, (FIRST, SECOND))
    oracle.ours.change(Verb.ADD, device=str(oracle.ours.images[2]))
    for role in (0, 1):
        spoil(oracle, FIRST, role)
    oracle.ours.scrub("check")
    assert oracle.ours.detail().unreadable == ((FIRST // 512, 8),)
    oracle.ours.fail(0)
    oracle.ours.wait()
    assert oracle.ours.in_sync() == 2
    assert oracle.ours.request("direct", "read", FIRST) is None


@pytest.mark.parametrize("is_overtaken", [False, True])
def test_the_next_daemon_verifies_what_md_has_rewritten(oracle, is_overtaken):
    """Another host's write, which md's rewrite has undone on one member, is only on the other."""
    oracle.start_anew(MIRROR, (FIRST, SECOND))
    ours, at = oracle.ours, DATA_OFFSET_BYTES + FIRST
    oracle.nodes["a"].signal(signal.SIGSTOP)
    for role in (0, 1):  # md chooses the copy that it reads.
        spoil(oracle, FIRST, role)
        assert ours.request("direct", "read", FIRST) == oracle.expected[FIRST]
        if not is_bad(ours.peek(role, at)):
            break
        ours.poke(role, at, oracle.expected[FIRST])
    newest = b"n" * 4096 if is_overtaken else oracle.expected[FIRST]
    ours.poke(1 - role, at, newest)
    oracle.restart_daemon()
    counted = f"grep -v '^0' /sys/block/{ours.kernel_name}/md/dev-*/errors"
    ours.until("it is verified", lambda: ours.in_sync() < 2 or not ours.sh(counted).out)
    assert ours.in_sync() == 2 - is_overtaken
    assert ours.request("direct", "read", FIRST) == newest


@pytest.mark.parametrize("is_read", [True, False])
def test_a_full_recovery_saves_the_only_copy_of_a_sector(oracle, is_read):
    oracle.start_anew(MIRROR._replace(bitmap=False), (FIRST, SECOND))
    ours, data = oracle.ours, f"precious {is_read}".encode().ljust(4096)
    ours.request("direct", "write", FIRST, data)
    ours.fail(0)
    spoil(oracle, FIRST, 1)

    def is_listed():
        return not ours.request("direct", "read", FIRST) and ours.detail().unreadable

    if is_read:
        assert ours.until("it is listed", is_listed) == ((FIRST // 512, 8),)
    ours.change(Verb.ATTACH, device=str(ours.members[0]), force=True)
    ours.wait()
    assert data in [path.read_bytes() for path in oracle.nodes.saved_files()]


@pytest.mark.parametrize("exclusive", [False, True])
def test_the_last_close_writes_back_and_drops_the_page_cache(oracle, exclusive):
    oracle.start_anew(MIRROR._replace(exclusive=exclusive), (FIRST, SECOND))
    assert oracle.last_close() == (True, True)


@pytest.mark.parametrize("verb", ["stop", "readonly"])
def test_stock_mdadm_on_an_unused_array_costs_no_member(oracle, verb):
    oracle.start_anew(MIRROR, (FIRST, SECOND))
    oracle.stock_mdadm(verb)
    oracle.write()
    assert oracle.ours.in_sync() == 2


def test_each_call_of_a_restart_may_end_late(oracle):
    oracle.start_anew(MIRROR, (FIRST, SECOND))
    for number in range(1, 7):
        oracle.nodes.set_countdown("a", "late", number)
        oracle.ours.restart()
        oracle.ours.wait()
        oracle.write()
        assert oracle.compare()
