"""Shutdowns of all daemons, and the leave records of daemons that stop without a quorum."""

from mdcluster.core.events import LeaveRecordsRead
from mdcluster.core.model.array import ArrayState


def shut_down_all(world):
    """Stop all daemons, at once or in turn. Each daemon restarts a little later."""
    gap_us = world.rng.choice((1, 20_000, 200_000))
    for number, host in enumerate(world.rng.sample(world.hosts, len(world.hosts))):
        world.after_us(1 + number * gap_us, lambda host=host: host.frozen or host.shut_down())


def _disks(host, array):
    entry = host.store.entries.get(array)
    disks = (host.shell.find(m.device) for m in entry.state.in_sync) if entry else ()
    return [disk for disk in disks if disk and not disk.plain and not disk.before_nonce]


def write_records(host, records):
    for record in records if not host.store_full else ():
        host.store.leave_records[record.array] = record
        for disk in _disks(host, record.array):
            if disk.is_writable_by(host.index):
                disk.leave_records[host.node] = record


def read_records(host, incarnation):
    """Deliver the incarnation's leave records, even outdated ones, which the core must ignore."""
    world, found = host.world, {}
    for entry in host.store.entries.values():
        for disk in _disks(host, entry.key) if isinstance(entry.state, ArrayState) else ():
            record = disk.leave_records.get(incarnation.node)
            if record is not None and (record.incarnation, record.array) == (
                incarnation,
                entry.key,
            ):
                found[record] = None
                world.event_counts["leave records read"] += record.applies_to(entry.state)
    if found and host.reads_leave_records:
        host.step_core(LeaveRecordsRead(tuple(found)))


def check_assembly(host, state):
    """Check that the host starts no array that its leave record covers, as peers may trust it."""
    for disk in _disks(host, state.uuid):
        if (record := disk.leave_records.get(host.node)) and record.applies_to(state):
            host.world.check.fail(f"(7) {host.name} runs {state.name} despite its leave record")
