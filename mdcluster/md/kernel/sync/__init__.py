"""Running a resync, recovery, check or repair on a kernel array, window by window."""
