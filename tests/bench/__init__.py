"""Benchmarks for docs/reference/PERFORMANCE.md: `python -m tests.bench`.

Real daemons run on loopback with default settings. Results are printed, never asserted.
Alternatives are measured in the same run and on the same file system.
"""
