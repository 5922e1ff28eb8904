"""`KernelDriver` and its parts, which run on the event loop and own the state of their jobs."""
