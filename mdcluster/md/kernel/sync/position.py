"""Rewinds the position that a raid10 keeps from its last resync, check or repair.

Linux 6.1 pins reads only above that position (raid10.c, read_balance and `next_resync`), and resets
it only in the next sync (init_resync). Linux 6.12 ignores it. So the driver starts a resync and
stops it at once. `sync_max` is 0, so nothing is copied. `resync_start` is 0, so md gives no spare a
role (raid10_add_disk).
"""

from functools import partial

from mdcluster.md.kernel.array import KernelArray


def is_rewind_due(array: KernelArray) -> bool:
    """With a recovering member, md would run the recovery instead, and might finish it."""
    table = array.table
    return (
        array.reads.has_old_sync_position
        and array.quiesced
        and array.admission.writes_allowed
        and not (array.freezer.syncing or array.md.rejects_writes or array.md.is_stopped)
        and not (table.recovering_members or table.io_waits_at_gate or table.pending_failure())
    )


def rewind(array: KernelArray) -> None:
    if not is_rewind_due(array):
        return
    md = array.md
    if any(m.slot >= 0 and m.flags.isdisjoint(("in_sync", "faulty")) for m in md.dir.members()):
        return  # md still counts a member as recovering that the driver has failed.

    def has_begun() -> bool:
        # `sync_completed` alone shows a number before the thread runs.
        return md.dir.read("sync_speed") != "none" and md.dir.sync_completed_sectors is not None

    with array.ranges.suspended_if_md_drains():
        array.freezer.freeze()
        array.freezer.disable_refreeze()
        try:
            md.dir.write("resync_start", 0)
            array.table.retry_while_busy(partial(array.freezer.start_sync_action, "resync"))
            md.wait_until(has_begun, "md did not start the resync")
        finally:
            array.freezer.freeze()
    array.reads.note_rewound()
