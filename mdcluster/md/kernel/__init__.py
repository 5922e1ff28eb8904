"""The driver for the kernel's md. Most synchronous functions in this package can block."""

from mdcluster.aliases import forward_to

__getattr__ = forward_to("mdcluster.md.kernel.driver")
