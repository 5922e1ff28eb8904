"""An assembly of a kernel array that times out, and ends later."""

import asyncio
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


@pytest.mark.parametrize("succeeds", [True, False])
async def test_it_is_undone_before_the_next_attempt(tmp_path, monkeypatch, succeeds):
    """One that failed is not stopped: its device name may belong to another array."""
    may_end, in_kernel = Event(), []

    def assemble(target, *_):
        may_end.wait(TIMEOUT_S)
        if not succeeds:
            raise DriverError("the name is taken")
        in_kernel.append(target)

    monkeypatch.setattr("mdcluster.md.kernel.driver.arrays._assemble", assemble)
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
