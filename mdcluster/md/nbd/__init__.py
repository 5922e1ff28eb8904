"""The NBD server in front of embedded arrays."""

from mdcluster.aliases import forward_to

__getattr__ = forward_to("mdcluster.md.nbd.server")
