"""`mdclusterd` that breaks a disk just before a chosen call of its driver.

    python -m tests.vm.cluster.struck_daemon

The file `ORDERS` maps arrays' UUIDs to an `Order`. Each is carried out once, and leaves a file with
the array's name in `STRUCK`. A disk hangs only once the file `MAY_HANG` exists, since it delays
the scans that other cases need to reach their steps.
"""

import asyncio
import json
import sys
import time
import uuid
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from mdcluster.control.client import Client
from mdcluster.control.errors import ControlError
from mdcluster.control.protocol import SOCKET_PATH
from mdcluster.control.verbs import MemberArgs, Verb
from mdcluster.daemon import main
from mdcluster.md.kernel.driver.driver import KernelDriver
from mdcluster.md.kernel.linux.dm import DmDevice
from mdcluster.md.results import DriverError
from mdcluster.scheduling.threads import start_call, start_future
from tests.vm.cluster.apply_cases import SCENES
from tests.vm.cluster.daemon import trust_the_labs_storage

ORDERS = Path("/run/lab/orders.json")
STRUCK = Path("/run/lab/struck")
MAY_HANG = Path("/run/lab/may-hang")
LATER_COMMIT_WAIT_S = 20
"""The writer holds some commits back until the earlier one has been applied everywhere."""


class Order(NamedTuple):
    array: str
    call: str
    disk: str  # a device-mapper device
    table: tuple[int, str, str] | None  # the faulty table of that disk
    dropped_path: str  # the member that a later commit must fail first, if any
    is_merged: bool


_newest_states = {}
_overtaken, _struck = set(), set()


def _fail_member(order):
    with suppress(ControlError), Client(SOCKET_PATH, silence_timeout_s=120) as client:
        client.call(Verb.FAIL, MemberArgs(str(uuid.uuid4()), order.array, order.dropped_path, True))


async def _await_later_commit(array, order):
    def faulty():
        return {m.device for m in _newest_states[array].members if m.state == "faulty"}

    before, end_s = faulty(), time.monotonic() + LATER_COMMIT_WAIT_S
    start_call(_fail_member, order)
    while not (has_arrived := faulty() - before) and time.monotonic() < end_s:  # noqa: ASYNC110
        await asyncio.sleep(0.1)
    return has_arrived


async def _strike(array, call):
    fields = json.loads(ORDERS.read_text()).get(array) if ORDERS.exists() else None
    if fields is None or array in _struck or (order := Order(*fields)).call != call:
        return
    (STRUCK / order.array).touch()
    if order.dropped_path and array not in _overtaken:
        _overtaken.add(array)
        if await _await_later_commit(array, order) and order.is_merged:
            raise DriverError("the test has let a later commit overtake this one")
    _struck.add(array)
    while order.table and order.table[1] == "delay" and not MAY_HANG.exists():  # noqa: ASYNC110
        await asyncio.sleep(0.5)
    if order.table:
        await asyncio.wrap_future(start_future(DmDevice(order.disk).set_table, *order.table))


def _strike_before(call):
    real = getattr(KernelDriver, call)

    async def struck(driver, subject, *args, **more):
        await _strike(getattr(subject, "uuid", subject), call)
        return await real(driver, subject, *args, **more)

    setattr(KernelDriver, call, struck)


def _note_commits():
    real = KernelDriver.committed

    def committed(driver, state):
        _newest_states[state.uuid] = state
        real(driver, state)

    setattr(KernelDriver, "committed", committed)  # noqa: B010


if __name__ == "__main__":
    trust_the_labs_storage()
    STRUCK.mkdir(exist_ok=True)
    _note_commits()
    for name in {scene.call for scenes in SCENES.values() for scene in scenes}:
        _strike_before(name)
    sys.exit(main.main())
