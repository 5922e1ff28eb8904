"""The parts of `KernelDriver`. They run on the event loop, and own the state of their jobs."""
