"""Failing all I/O of this host's arrays without a daemon, so that the host can shut down.

The caller must first end the daemon. md acknowledges a write that has reached only one member, so
every program that could pass an acknowledgement on must be killed before `fail_gates`. The bitmaps
stay as they are, and the other nodes resync as they would after a crash.
"""

import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

from mdcluster.host.blockdev import ERROR_GATE_PREFIX, is_error_gate, read_attribute
from mdcluster.md.kernel.error_gates.device import GateDevice
from mdcluster.md.kernel.linux.sysfs import ArrayDir, MemberDir
from mdcluster.md.results import DriverError


def gates_of(array: ArrayDir) -> list[GateDevice]:
    return [
        _existing_gate_device(member.block_dir)
        for member in array.members()
        if is_error_gate(member.block_dir)
    ]


def _existing_gate_device(device: Path) -> GateDevice:
    major, minor = read_attribute(device, "dm/name").removeprefix(ERROR_GATE_PREFIX).split("_")
    gate = GateDevice((int(major), int(minor)))
    gate.load_device_numbers()
    return gate


def blocks_io(array: ArrayDir) -> bool:
    """Return whether I/O to the array might block until a daemon intervenes."""
    if array.state in ("clear", "inactive"):
        return False
    lo, hi = array.suspended_sectors
    if lo < hi or array.state == "write-pending":
        return True
    members = [member for member in array.members() if member.slot >= 0]
    if any("blocked" in member.flags for member in members):
        return True
    gated = (m.block_dir for m in members if is_error_gate(m.block_dir) and "faulty" not in m.flags)
    gates = map(_existing_gate_device, gated)
    return any(gate.failed_paths()[0] or gate.guard.is_tripped for gate in gates)


class ForcedIoFailure:
    """Makes all I/O of `arrays` fail. Sysfs writes can block each other, so each has a thread."""

    def __init__(self, arrays: tuple[ArrayDir, ...]) -> None:
        self._arrays = arrays
        self._write_threads: dict[tuple[Path, str], threading.Thread] = {}
        self._gates: list[GateDevice] = []
        for array in arrays:
            with suppress(DriverError):  # The array has just been stopped.
                self._gates += gates_of(array)
        # Close all error gates before failing any I/O, so that no unblocked write reaches a disk.
        self._on_each_gate(GateDevice.close)

    def fail_gates(self) -> None:
        """Complete the requests that the error gates hold. Call this before `advance`."""
        self._on_each_gate(GateDevice.fail_io)
        self._on_each_gate(GateDevice.fail_parked_io)

    def _on_each_gate(self, step: Callable[[GateDevice], None]) -> None:
        for gate in self._gates:
            with suppress(DriverError):
                step(gate)

    def advance(self) -> bool:
        """Start the sysfs writes still needed. Return True once no write can reach a member."""
        for gate in self._gates:  # A guard may hold a write, and its reset may wait for a disk.
            self._start_write_thread(Path(gate.path), "guard", gate.guard.reset)
        done = True
        for array in self._arrays:
            with suppress(DriverError):  # The array has just been stopped.
                done &= self._advance_array(array)
        return done

    def stop_unused_arrays(self) -> None:
        """Try to stop each array; md refuses while it is open. `advance` must have returned True.
        LVM's blkdeactivate would otherwise wait 15 s for each array, since its sync is frozen."""
        for array in self._arrays:
            with suppress(DriverError):  # The array has just been stopped.
                if array.state != "write-pending" and not array.suspended_sectors[1]:
                    self._start_write_thread(
                        array.path, "stop", partial(array.write, "array_state", "clear")
                    )

    def _advance_array(self, array: ArrayDir) -> bool:
        members = [member for member in array.members() if member.slot >= 0]
        for member in members:
            if "faulty" not in member.flags or "blocked" in member.flags:
                self._start_write_thread(
                    member.path, "state", partial(_fail_and_unblock, array, member)
                )
        is_cut_off = all(is_error_gate(m.block_dir) or "faulty" in m.flags for m in members)
        if is_cut_off and array.state == "write-pending":
            self._start_write_thread(
                array.path, "array_state", partial(array.write, "array_state", "active")
            )
        if is_cut_off and array.suspended_sectors[1]:
            self._start_write_thread(
                array.path, "suspend_hi", partial(array.write, "suspend_hi", 0)
            )
        return is_cut_off and not any(member.writes_in_flight for member in members)

    def _start_write_thread(self, directory: Path, name: str, step: Callable[[], None]) -> None:
        def attempt() -> None:
            with suppress(DriverError):
                step()

        before = self._write_threads.get((directory, name))
        if before is None or not before.is_alive():
            self._write_threads[directory, name] = threading.Thread(target=attempt, daemon=True)
            self._write_threads[directory, name].start()


def _fail_and_unblock(array: ArrayDir, member: MemberDir) -> None:
    array.write("fail_last_dev", 1)
    with suppress(DriverError):  # md returns EBUSY for the last member, but still fails it.
        member.write("state", "faulty")
    if "faulty" in member.flags:
        member.write("state", "-write_error")
        member.write("state", "-blocked")
