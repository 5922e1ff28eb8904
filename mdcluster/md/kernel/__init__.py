"""The driver for the kernel's md."""

from mdcluster.aliases import forward_to

__getattr__ = forward_to("mdcluster.md.kernel.driver")
