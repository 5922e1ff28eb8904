"""The mesh's exception. Bad input from peers raises nothing, and is counted and logged instead."""

from mdcluster.errors import MdclusterError


class MeshError(MdclusterError):
    """The mesh cannot run as configured, for example because it cannot bind an address."""
