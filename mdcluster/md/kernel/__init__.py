"""The driver for the kernel's md. Most synchronous functions in this package can block.

Each module explains the behaviour of md that it works around. These faults remain; see RISKS.md
and LIMITS.md in docs/reference. `tests/vm/guest/test_open_questions.py` and `test_gates.py`
measure them.

* dm-multipath passes on errors that are no path errors, and turns off NVMe's own retries. The guard
  converts those of bitmap writes, but not that of the flush before such a write (md.c,
  super_written). md then fails the member by itself, as it does for a 513th bad extent while no
  daemon closes the gate. It does not block the writes in flight. Two rules make their loss rare: a
  member that rejects the writer's superblock is failed before a resync, and reservations preempt a
  host last on the members that the resync reads. A raid10 whose disks are no multiple of its copies
  has no such order.
* A write does not wait for a bitmap page that is already being written (md_bitmap_unplug).
* Since Linux 6.12, md sends a write without waiting for its preflush (md_flush_request).
* `--fail`, sync windows and, since Linux 6.7, `--add` wait for unanswered requests. md then
  retries a failed write sector by sector (narrow_write_error).
* md checks the suspended range before it takes its reference (md_handle_request).

Four work-arounds rest on the kernel's source, and their faults have not been reproduced: the full
sync after an aborted recovery, the resync of new space on every host, the read of a recovering
member after `bitmap_set_bits`, and the marking of local writes during a recovery.
"""
