"""The driver that runs md in user space."""

from mdcluster.aliases import forward_to

__getattr__ = forward_to("mdcluster.md.embedded.driver")
