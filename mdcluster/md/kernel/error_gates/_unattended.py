"""Parking of the I/O that error gates queue while no daemon runs. Queueing keeps a CPU busy.

An open gate has no standing park device, since every program that scans all disks would hang on it.
"""

from mdcluster.md.kernel.error_gates.device import GateDevice


def spins(gate: GateDevice) -> bool:
    table = gate._gate.status(table=True)
    queues = "queue_if_no_path" in table.fields and not table.suspended
    return queues and all(gate.failed_paths()) and not gate.is_idle


def park(gate: GateDevice) -> None:
    """Park the queued I/O. The gate stays closed. The caller must keep a daemon from starting."""
    # Suspending would wait for a retry in flight, and an error table would let flushes succeed.
    if spins(gate) and not gate.retry_in_flight:
        if gate.blocking_device().status().target == "error":
            return
        gate.suspend_park_device()
        gate.park_queued_io()
        gate.delay_parked_reads()
        gate.park_queued_io()  # Read-ahead may have failed the path in between.
