"""Exceptions for encoding and decoding messages."""

from mdcluster.errors import MdclusterError


class WireError(MdclusterError):
    """The bytes are not a valid message, or an object cannot be encoded.

    The error text begins with the path of the offending value, as in
    `Replicate.entry.members[3].state: expected one of 'active', 'spare', got 'x'`.
    """


class SchemaError(WireError):
    """A class has no wire encoding. This is a programming error, and is raised at import."""


class FeatureLevelError(WireError):
    """An object needs a higher feature level than the one for which it is being encoded."""
