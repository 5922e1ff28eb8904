"""The network layer's exception. Bad input from peers raises nothing, but is counted and logged."""

from mdcluster.errors import MdclusterError


class MeshError(MdclusterError):
    """The network layer cannot run as configured, for example because it cannot bind an address."""
