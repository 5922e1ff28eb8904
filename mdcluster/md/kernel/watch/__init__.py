"""Watching running kernel arrays for failed members, failed flushes and broken devices."""
