"""When a distrusted member's reads come from a good member's disk, and until when."""

from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import replace
from unittest.mock import MagicMock, Mock

import pytest

from mdcluster.core.model.array import ActiveSync, SyncKind
from mdcluster.md.kernel.driver import read_redirects
from mdcluster.md.kernel.error_gates.device import GateDevice
from mdcluster.md.kernel.error_gates.redirect import Redirect, shared_reachability
from mdcluster.md.kernel.error_gates.state import Reachability
from mdcluster.md.kernel.linux.dm import DmError
from mdcluster.md.raid import geometry_of
from mdcluster.md.results import DriverError
from tests.timings import TIMEOUT_S
from tests.unit.md.driver_suite import array


class Gate:
    def __init__(self):
        self.device, self.probed_disk, self.source = self, None, None

    @property
    def redirects_reads(self):
        return self.source is not None

    def redirect_reads(self, redirect):
        self.source = redirect.source

    def redirect_source(self):
        return "/dev/source", self.source

    def end_redirect(self):
        self.source = None


class Rig:
    """An array under a repair that trusts one member."""

    def __init__(self, level=1, disks=3, trusted=0):
        state = array(level, disks)
        repair = ActiveSync(SyncKind.REPAIR, 1, 0, trusted=state.members[trusted].device)
        self.state = replace(state, sync=repair)
        self.members = [
            Mock(device=m.device, entry=m, gate=Gate(), disk_number=(8, m.role))
            for m in state.members
        ]
        self.trusted, self.array = self.members[trusted], MagicMock()
        self.array.md.geometry, self.array.reads.is_postponed = geometry_of(state), False
        self.array.table.is_dropped = lambda _: False
        self.attach(self.members)
        self.restart_daemon()

    def restart_daemon(self):
        self.redirects = read_redirects.ReadRedirects(self.array)

    def attach(self, members):
        self.array.table.members = {member.device: member for member in members}
        self.array.table.in_sync_members = members

    def commit(self, members):
        self.array.table.is_dropped = lambda device: device not in [m.device for m in members]
        self.redirects.committed(replace(self.state, members=tuple(m.entry for m in members)))

    @property
    def can_protect(self):
        return self.redirects.can_protect(self.state, self.trusted.device)

    def active(self):
        return self.redirects.active(self.state, self.trusted)

    @property
    def sources(self):
        return [member.gate.source for member in self.members]


@pytest.fixture(autouse=True)
def _reachable(monkeypatch):
    monkeypatch.setattr(read_redirects, "is_reachable", lambda _: True)
    monkeypatch.setattr(read_redirects, "END_WAIT_S", TIMEOUT_S)


@pytest.mark.parametrize(
    ("level", "disks", "sources"),
    [(1, 3, [None, (8, 0), (8, 0)]), (10, 4, [None, (8, 0), None, None])],
)
def test_each_mirror_of_the_trusted_member_reads_from_it_meanwhile(level, disks, sources):
    rig = Rig(level, disks)
    assert not rig.redirects.can_protect(rig.state, rig.members[1].device)
    with rig.active():
        rig.commit(rig.members)
        assert rig.sources == sources
    assert not any(rig.sources)


@pytest.mark.parametrize(
    "spoil",
    [
        lambda rig: setattr(rig.members[2], "gate", None),
        lambda rig: setattr(rig.array.table, "uses_error_gates", False),
        lambda rig: setattr(rig.array.bad_blocks, "lists_poison_of", lambda *_: False),
    ],
    ids=["ungated_mirror", "gates_off", "exposed_poison"],
)
def test_nothing_is_redirected_if_that_is_unsafe(spoil):
    rig = Rig()
    assert rig.can_protect
    spoil(rig)
    assert not rig.can_protect


def test_no_disk_of_an_odd_raid10_can_stand_in_for_another():
    assert not Rig(10, 3).can_protect


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize("end", ["returns", "fails"])
def test_redirects_last_until_their_source_returns_or_fails(restart, end):
    rig = Rig()
    with rig.active():
        rig.attach(rig.members[1:])
    if restart:
        rig.restart_daemon()
    rig.commit(rig.members)
    rig.redirects.end_if_done()
    assert all(rig.sources[1:])
    if end == "fails":
        rig.commit(rig.members[1:])
    else:
        rig.attach(rig.members)
        rig.array.reads.is_postponed = True
        rig.redirects.end_if_done()
        assert all(rig.sources[1:])
        rig.array.reads.is_postponed = False
        rig.redirects.end_if_done()
    assert not any(rig.sources)


@pytest.mark.parametrize(("level", "disks"), [(1, 3), (10, 4)])
def test_the_next_daemon_takes_no_failed_member_for_the_source(level, disks):
    rig = Rig(level, disks, trusted=-1)
    with rig.active():
        rig.attach(rig.members[:-1])
    rig.array.table.in_sync_members = rig.members[1:-1]
    rig.restart_daemon()
    rig.commit(rig.members)
    rig.commit(rig.members[1:])
    assert rig.sources[-2] == rig.trusted.disk_number


@pytest.mark.parametrize(
    ("error", "is_retried"),
    [(DriverError("closed"), True), (DmError("shim", OSError(22, "no such target")), False)],
)
def test_only_a_refusal_by_the_kernel_is_final(error, is_retried):
    rig = Rig()
    rig.members[2].gate.redirect_reads = Mock(side_effect=error)
    with pytest.raises(DriverError), rig.active():
        pytest.fail("the trusted member would be detached")
    assert not any(rig.sources)
    assert rig.can_protect == is_retried


def test_only_reads_of_the_data_go_to_the_mirror():
    redirect = Redirect(2048, 8192, (8, 16), 4096)
    assert redirect.targets("8:0", "253:1", 10248) == [
        (2048, "delay", "8:0 0 0 253:1 0 0 8:0 0 0"),
        (8192, "delay", "8:16 4096 0 8:0 2048 0"),
        (8, "linear", "8:0 10240"),
    ]
    assert len(redirect.targets("8:0", "253:1", 10240)) == 2


def test_the_next_daemon_takes_no_other_deleted_disk_for_a_deleted_source():
    rig = Rig(10, 4, trusted=-1)
    with rig.active():
        rig.attach(rig.members[:-1])
    rig.members[2].gate.redirect_source = lambda: None
    rig.restart_daemon()
    rig.commit(rig.members)
    rig.redirects.end_if_done()
    assert rig.sources[2]


def test_two_disks_answer_as_soon_as_each_has():
    assert shared_reachability(Reachability(10, 10), Reachability(20, 20)).has_answered_for(0)
    assert not shared_reachability(Reachability(0, 90), Reachability(80, 90)).has_answered_for(20)
    assert not shared_reachability(Reachability(0, 90), Reachability(None, 90)).has_answered_for(0)


def test_a_reload_does_not_bring_back_a_redirect_that_ends_meanwhile(monkeypatch):
    monkeypatch.setattr(GateDevice, "member_sectors", 16)
    device, shim = GateDevice((8, 0)), Mock()
    device._shim, device.redirects_reads = shim, True
    device._reset_park_device = device.load_table = Mock()
    with ThreadPoolExecutor() as pool:

        def read_table():
            wait([pool.submit(device.end_redirect)], timeout=0.1)
            return [(8, "delay", "")]

        shim.targets = read_table
        device.reload()
    assert [name for name, *_ in shim.method_calls] == ["set_targets", "set_targets"]
    assert shim.set_targets.call_args.args == ([(16, "delay", "8:0 0 0 8:0 0 0 8:0 0 0")],)
