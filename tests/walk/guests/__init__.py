"""The walks' back end for the kernel driver: daemons in the guests of `tests/vm/lab`."""
