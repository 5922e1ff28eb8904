"""The JSON keys of `mdcinspect` for renamed fields, which keep their released names there."""

STATE_KEYS = {
    "version_at_re_add": "returned_after",
    "version_at_failure": "left_at",
    "bitmap_covered": "by_bitmap",
    "incarnation": "life",
    "join_epoch": "stay",
    "suspect_ranges": "suspect",
    "old_size_sectors": "former_sectors",
    "paused_since_s": "paused_s",
    "last_sync_serial": "last_serial",
    "last_join_epoch": "stays",
    "deferred_fences": "unfenced",
    "next_dev_number": "next_number",
    "reserved_slots": "kept_slots",
    "version": "stamp",
    "start_number": "start",
    "tombstones": "gone",
}
