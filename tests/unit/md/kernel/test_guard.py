"""The guard of an error gate, on a fake sysfs."""

from unittest.mock import Mock

import pytest

from mdcluster.md.kernel import abandon
from mdcluster.md.kernel.error_gates import device as device_module
from mdcluster.md.kernel.error_gates import gates as gates_module
from mdcluster.md.kernel.error_gates import guard as guard_module
from mdcluster.md.kernel.error_gates.device import GateDevice
from mdcluster.md.kernel.error_gates.gates import Disk, ErrorGate
from mdcluster.md.kernel.error_gates.state import GatePolicy, GatePosition

DISK, GUARD, GATE = "8:0", "253:1", "253:3"


@pytest.fixture
def put(tmp_path, monkeypatch):
    def put(number, name, text):
        path = tmp_path / "dev/block" / number / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)

    for module in (guard_module, device_module):
        monkeypatch.setattr(module, "SYS", tmp_path)
    return put


@pytest.fixture
def device():
    """An open gate whose guard is tripped."""
    device = GateDevice((8, 0))
    device.major_minor, device.guard.path = (253, 3), GUARD
    device.guard.device = Mock(**{"status.return_value.fields": ["AD"]})
    device.failed_paths = Mock(return_value=(False, True))
    device.close = Mock()
    return device


@pytest.mark.parametrize("waits_in", ["sleep", "read"])
def test_a_reset_swaps_no_table_while_the_disk_has_writes(device, put, monkeypatch, waits_in):
    """The guard holds one write. The disk has another, which it counts only if it has a path."""
    steps = []

    def wait(name, *_):
        steps.append(name)
        put(GUARD, "inflight", "0 1")
        put(DISK, "inflight", "0 0")

    put(GUARD, "inflight", "0 2")
    put(DISK, "inflight", "0 1" if waits_in == "sleep" else "0 0")
    monkeypatch.setattr(guard_module, "time", Mock(sleep=lambda _: wait("sleep")))
    monkeypatch.setattr(guard_module.probes, "can_read", lambda *_: wait("read"))
    device.guard.device.set_targets = lambda *_, **__: steps.append("swap")
    device.guard.reset()
    assert steps[0] == waits_in and steps[-2:] == ["read", "swap"]


def test_a_guard_that_holds_a_write_closes_its_gate(device, monkeypatch):
    monkeypatch.setattr(gates_module, "Routine", Mock())
    ErrorGate(Disk("/dev/a", (8, 0)), device, GatePolicy(), GatePosition.OPEN).check_guard()
    device.close.assert_called_once()


def test_a_shutdown_knows_that_a_tripped_guard_blocks_io(device, monkeypatch):
    monkeypatch.setattr(abandon, "is_error_gate", lambda _: True)
    monkeypatch.setattr(abandon, "_existing_gate_device", lambda _: device)
    array = Mock(state="active", suspended_sectors=(0, 0), members=lambda: [Mock(slot=0, flags=())])
    assert abandon.blocks_io(array)


@pytest.mark.parametrize("outdated", [None, GATE, GUARD])
def test_every_layer_needs_the_disks_cache_mode(device, put, outdated):
    for number in (DISK, GUARD, GATE):
        put(number, "queue/write_cache", "write through" if number == outdated else "write back")
    assert device.drops_flushes == bool(outdated)
