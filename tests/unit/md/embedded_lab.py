"""The `Lab` of the embedded driver, with sparse image files and injected faults."""

import asyncio
import threading
from collections.abc import Callable
from pathlib import Path

import pytest

from mdcluster.core.model.ids import DeviceId
from mdcluster.md.embedded.driver import EmbeddedDriver
from mdcluster.md.io.faults import Direction, FaultInjector, IoPurpose, PendingIo, Rule
from tests.support.md_builders import make_embedded_driver
from tests.unit.md.driver_lab import DriverLab
from tests.unit.md.driver_suite import (
    ARRAY,
    DATA_OFFSET_SECTORS,
    SECTOR,
    SIZE_SECTORS,
    SLOT_SECTORS,
    TIMEOUT_S,
    device,
    wait_until,
)

DEADLINE_S = 600
"""The I/O deadline. It is so long that a request times out only when a test advances the clock."""
IMAGE_COUNT = 9
SLOT_BYTES = 4096


class Freeze:
    """A fault that blocks I/O until `thaw`. `reached` is set when the first request blocks."""

    def __init__(self) -> None:
        self.reached = threading.Event()
        self._thawed = threading.Event()

    def __call__(self, access: PendingIo) -> None:
        self.reached.set()
        self._thawed.wait()

    def thaw(self) -> None:
        self._thawed.set()


async def wait_until_frozen(freeze: Freeze) -> None:
    """Wait until a disk access is blocked at `freeze`."""
    assert await asyncio.to_thread(freeze.reached.wait, TIMEOUT_S)


class EmbeddedLab(DriverLab[EmbeddedDriver]):
    """An embedded driver whose members are image files in `folder`."""

    suspend_waits_for_failures = False

    def __init__(self, folder: Path, *, clear_ms: int = 10**7) -> None:
        super().__init__()
        self.folder = folder
        self.faults = FaultInjector()
        self.driver = make_embedded_driver(
            folder,
            self.check_gate,
            write_deadline_ms=1000 * DEADLINE_S,
            injector=self.faults,
            bitmap_clear_ms=clear_ms,
        )
        self.driver.listen(self)
        self._rules: dict[DeviceId, list[Rule]] = {}
        self._freezes: list[Freeze] = []
        self._clock = pytest.MonkeyPatch()
        for number in range(IMAGE_COUNT):
            with open(self.path(device(number)), "wb") as file:
                file.truncate((DATA_OFFSET_SECTORS + SIZE_SECTORS) * SECTOR)

    async def write(self, offset_bytes: int, data: bytes) -> None:
        await self.driver.backend(ARRAY).write(offset_bytes, data)

    async def read(self, offset_bytes: int, length_bytes: int) -> bytes:
        return bytes(await self.driver.backend(ARRAY).read(offset_bytes, length_bytes))

    def path(self, device: DeviceId) -> str:
        return str(self.image(device))

    def image(self, device: DeviceId) -> Path:
        return self.folder / f"{device}.img"

    def slot_of(self, device: DeviceId, slot: int = 0) -> bytes:
        return self._get(device, SLOT_SECTORS[slot] * SECTOR, SLOT_BYTES)

    def freeze(self) -> Freeze:
        """Return a fault action that blocks disk accesses. `close` thaws it if the test has not."""
        freeze = Freeze()
        self._freezes.append(freeze)
        return freeze

    async def time_out(self, freeze: Freeze) -> None:
        """Wait until only the frozen access is in flight, then skip to its deadline."""
        await wait_until_frozen(freeze)
        await wait_until(lambda: self.driver.status(ARRAY).writes_in_flight <= 1)
        self.advance_clock(DEADLINE_S)

    def advance_clock(self, seconds: float) -> None:
        """Advance the event loop's clock by `seconds` without waiting."""
        loop = asyncio.get_running_loop()
        now_s = loop.time
        self._clock.setattr(loop, "time", lambda: now_s() + seconds)

    async def close(self) -> None:
        self.faults.clear()
        for freeze in self._freezes:
            freeze.thaw()
        await self.driver.close()
        self._clock.undo()

    def add_hook(
        self,
        device: DeviceId,
        action: Callable[[PendingIo], None],
        direction: Direction | None = None,
        purpose: IoPurpose | None = None,
        times: int | None = None,
    ) -> Rule:
        return self.faults.add_hook(
            self.path(device), action, direction=direction, purpose=purpose, times=times
        )

    def break_writes(self, device: DeviceId) -> None:
        rule = self.faults.fail(self.path(device), Direction.WRITE, purpose=IoPurpose.DATA)
        self._rules.setdefault(device, []).append(rule)

    def break_slot(self, device: DeviceId) -> None:
        rule = self.faults.fail(self.path(device), Direction.READ, purpose=IoPurpose.BITMAP)
        self._rules.setdefault(device, []).append(rule)

    def break_reads(self, device: DeviceId) -> None:
        rule = self.faults.fail(self.path(device), Direction.READ, purpose=IoPurpose.DATA)
        self._rules.setdefault(device, []).append(rule)

    def heal(self, device: DeviceId) -> None:
        for rule in self._rules.pop(device, []):
            self.faults.remove_rule(rule)

    async def fail_and_unblock(self, device: DeviceId) -> None:
        """Fail a member and unblock writes, as a commit of the failure would."""
        await self.driver.fail(ARRAY, device)
        await self.driver.unblock(ARRAY, device)
        await self.driver.activate(ARRAY)
