"""Syncs that keep thin members thin, for both drivers (docs/adr/resync.md)."""
