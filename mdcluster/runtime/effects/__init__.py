"""Execution of the core's slow effects on this host's arrays and disks.

Each part of `Executor` (`executor.py`) lists its effects in `handlers`, and owns their state.
"""
