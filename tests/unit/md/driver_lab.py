"""Base class of every driver's `Lab`: a write gate, reported failures and access to the members."""

import asyncio
import os
from pathlib import Path

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import FailureKind
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.rules.copies.records import Copies
from mdcluster.md.driver import Driver
from mdcluster.write_gate import WriteGateClosedError
from tests.support.md_builders import make_scrub
from tests.unit.md.driver_suite import (
    ARRAY,
    DATA_OFFSET_SECTORS,
    SECTOR,
    SIZE_SECTORS,
    SLOT_SECTORS,
    TIMEOUT_S,
)


class DriverLab[D: Driver]:
    """A driver whose members are backed by files. The lab also receives the driver's events."""

    driver: D
    has_error_gates = False

    def __init__(self) -> None:
        self.gate_open = True
        self.saved = []
        self._failures: list[tuple[DeviceId, str]] = []
        self._changed = asyncio.Event()

    def path(self, device: DeviceId) -> str:
        """Return the path at which the driver opens this member."""
        raise NotImplementedError

    def image(self, device: DeviceId) -> Path:
        """Return the file that backs this member."""
        raise NotImplementedError

    def check_gate(self) -> None:
        if not self.gate_open:
            raise WriteGateClosedError("the gate is shut")

    def shut_gate(self) -> None:
        self.gate_open = False

    async def start(self, state: ArrayState, slot: int = 0, *, read_only: bool = False) -> None:
        await self.assemble(state, slot, read_only=read_only)
        await self.driver.run(ARRAY)
        await self.driver.activate(ARRAY)

    async def assemble(self, state: ArrayState, slot: int = 0, *, read_only: bool = False) -> None:
        paths = {m.device: self.path(m.device) for m in state.members}
        offset = -1 if slot < 0 else SLOT_SECTORS[slot]
        await self.driver.assemble(state, paths, offset, read_only=read_only)
        self.state = state

    async def start_sync(self, kind, position_sectors, policy=None):
        """Start a sync as the daemon does, with the records of `state` and a place to save data."""
        scrub = make_scrub(policy, lambda *loss: self.saved.append(loss), Copies(self.state))
        await self.driver.begin_sync(ARRAY, kind, position_sectors, scrub)

    def bad_sectors(self, array, found, device=None): ...

    def on_foreign_stop(self, array): ...

    def member_failed(
        self, array: ArrayId, device: DeviceId, why: str, doubt: FailureKind = FailureKind.NONE
    ) -> None:
        assert array == ARRAY
        self._failures.append((device, why))
        self._changed.set()

    async def wait_for_failure(self, device: DeviceId) -> str:
        async with asyncio.timeout(TIMEOUT_S):
            while True:
                for failed, why in self._failures:
                    if failed == device:
                        return why
                self._changed.clear()
                await self._changed.wait()

    def failures(self) -> list[DeviceId]:
        return [failed for failed, _ in self._failures]

    def _get(self, device: DeviceId, offset: int, length: int) -> bytes:
        with self.image(device).open("rb", buffering=0) as file:
            return os.pread(file.fileno(), length, offset)

    def _put(self, device: DeviceId, offset: int, data: bytes) -> None:
        with self.image(device).open("r+b") as file:
            file.seek(offset)
            file.write(data)

    def data_of(self, device: DeviceId) -> bytes:
        return self._get(device, DATA_OFFSET_SECTORS * SECTOR, SIZE_SECTORS * SECTOR)

    def put(self, device: DeviceId, lo_sectors: int, data: bytes) -> None:
        self._put(device, (DATA_OFFSET_SECTORS + lo_sectors) * SECTOR, data)

    def put_slot(self, device: DeviceId, slot: int, bits: bytes) -> None:
        self._put(device, SLOT_SECTORS[slot] * SECTOR, bits)
