"""The NBD server that exports the arrays of the embedded driver."""

from mdcluster.aliases import forward_to

__getattr__ = forward_to("mdcluster.md.nbd.server")
