"""The exceptions of the codec."""

from mdcluster.errors import MdclusterError


class WireError(MdclusterError):
    """The bytes are not a valid message, or an object cannot be encoded.

    The error text begins with the path of the offending value, as in
    `Replicate.entry.members[3].state: expected one of 'active', 'spare', got 'x'`.
    """


class SchemaError(WireError):
    """A class has no wire encoding. This is a programming error, and is raised at import."""


class LevelError(WireError):
    """An object cannot be encoded at the codec's feature level."""
