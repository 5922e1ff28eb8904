"""The driver for the kernel's md. Most synchronous functions in this package can block."""
