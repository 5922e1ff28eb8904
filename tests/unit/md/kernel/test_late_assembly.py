"""An assembly of a kernel array that outlasts its deadline, because it hangs or is slow."""

import asyncio
import time
from threading import Event

import pytest

from mdcluster.md.kernel.array import KernelArray
from mdcluster.md.kernel.driver.arrays import Arrays
from mdcluster.md.kernel.driver.calls import Threads
from mdcluster.md.kernel.error_gates.gates import ErrorGates
from mdcluster.md.kernel.error_gates.state import GatePolicy
from mdcluster.md.results import DriverError
from mdcluster.scheduling.workers import IoTimeoutError
from tests.unit.md.driver_suite import ARRAY, TIMEOUT_S, array

DEADLINE_MS = 200


@pytest.fixture(autouse=True)
def no_modprobe(monkeypatch):
    monkeypatch.setattr("mdcluster.md.kernel.driver.arrays.load_md", lambda _: None)


@pytest.mark.parametrize("succeeds", [True, False])
async def test_it_is_undone_before_the_next_attempt(tmp_path, monkeypatch, succeeds):
    """One that failed is not stopped: its device name may belong to another array."""
    may_end, in_kernel = Event(), []

    def assemble(target, *_):
        may_end.wait(TIMEOUT_S)
        if not succeeds:
            raise DriverError("the name is taken")
        in_kernel.append(target)

    monkeypatch.setattr(KernelArray, "assemble", assemble)
    monkeypatch.setattr(KernelArray, "stop", lambda target: in_kernel.remove(target))  # noqa: PLW0108
    threads = Threads(20, 5000)
    arrays = Arrays(threads, ErrorGates(GatePolicy(), enabled=False), tmp_path, tmp_path)
    for _ in range(2):
        with pytest.raises(IoTimeoutError):
            await arrays.assemble(array(), {}, 0, read_only=False)
    may_end.set()
    await asyncio.gather(*threads._tasks)
    assert in_kernel == []

    succeeds, threads.deadline_ms = True, int(TIMEOUT_S * 1000)
    await arrays.assemble(array(), {}, 0, read_only=False)
    assert [*arrays.running] == [ARRAY] and len(in_kernel) == 1


@pytest.fixture
def busy_assembly(tmp_path, monkeypatch):
    """Return the arrays, and an event until which an assembly keeps working."""
    may_end = Event()

    def assemble(*_):
        while not may_end.is_set():
            continue

    monkeypatch.setattr(KernelArray, "assemble", assemble)
    monkeypatch.setattr(KernelArray, "stop", lambda _: None)
    gates = ErrorGates(GatePolicy(), enabled=False)
    yield Arrays(Threads(DEADLINE_MS, 5000), gates, tmp_path, tmp_path), may_end
    may_end.set()


async def test_one_that_keeps_working_is_waited_for(busy_assembly):
    arrays, may_end = busy_assembly
    asyncio.get_running_loop().call_later(4 * DEADLINE_MS / 1000, may_end.set)
    await arrays.assemble(array(), {}, 0, read_only=False)
    assert [*arrays.running] == [ARRAY]


async def test_one_that_works_for_ever_times_out(busy_assembly, monkeypatch):
    monkeypatch.setattr("mdcluster.md.kernel.driver.calls.DISK_TIMEOUT_S", 0)
    arrays, _ = busy_assembly
    with pytest.raises(IoTimeoutError, match=f"no answer within {DEADLINE_MS} ms"):
        await arrays.assemble(array(), {}, 0, read_only=False)


async def test_a_slow_modprobe_is_no_hang(busy_assembly, monkeypatch):
    arrays, may_end = busy_assembly
    may_end.set()
    slow = "mdcluster.md.kernel.driver.arrays.load_md", lambda _: time.sleep(3 * DEADLINE_MS / 1000)
    monkeypatch.setattr(*slow)
    await arrays.assemble(array(), {}, 0, read_only=False)
    assert [*arrays.running] == [ARRAY]
