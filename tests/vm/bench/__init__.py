"""Benchmarks with real daemons and the kernel's md in guests: `python -m tests.vm.bench`.

Results are printed, never asserted. Alternatives are measured back to back in the same guests.
Each family of benchmarks has a module with two functions. `measure` yields the numbers of one
round at a time, and `table` turns the rounds into table rows without doing any I/O.
"""
