"""Direct I/O to members: buffers, queues, threads and counters."""
