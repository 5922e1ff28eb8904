"""Threads for blocking work, the order in which they run, background tasks and timers."""
