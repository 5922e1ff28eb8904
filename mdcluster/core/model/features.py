"""Feature levels, which let messages and stored records gain fields in a running cluster.

One number is the protocol version, the journal format and the feature level. A record grows by
fields declared with `added`, and a new message or change class declares `SINCE`. The cluster
commits a higher level once every node supports it, and uses nothing of that level before. A record
is encoded under its class name, so a renamed class declares `TAG` to keep its released tag.

A daemon connects only to peers that have at least the floor, which is the previous release's level.
So a cluster that is stored below the floor may use everything up to the floor.
"""

from dataclasses import field, fields, is_dataclass

FIRST_FEATURE_LEVEL = 2
"""The feature level of the first release, whose records every later release can read."""
FLOOR_FEATURE_LEVEL = 10
"""The feature level of the previous release, and the lowest that this program offers to a peer."""
MAX_FEATURE_LEVEL = 11
"""The highest feature level that this program supports."""


def added[T](default: T, *, since: int = 3, optional: bool = False) -> T:
    """Declare a field that was appended to its record at feature level `since`.

    The field must keep its default until the cluster may use that level. An `optional` field may be
    set earlier, and is left out of messages to older peers.
    """
    return field(default=default, metadata={"since": since, "optional": optional})


def tag_of(cls: type) -> str:
    """Return a record's name on the wire, in the journal and in JSON: its `TAG` or class name."""
    return str(vars(cls).get("TAG", cls.__name__))


def required_level(value: object) -> int:
    """Return the lowest feature level that can express a record or a tuple of records."""
    if isinstance(value, tuple):
        return max(map(required_level, value), default=FIRST_FEATURE_LEVEL)
    if not is_dataclass(value):
        return FIRST_FEATURE_LEVEL
    level: int = getattr(value, "SINCE", FIRST_FEATURE_LEVEL)
    for one in fields(value):
        item = getattr(value, one.name)
        if item != one.default and not one.metadata.get("optional"):
            level = max(level, one.metadata.get("since", FIRST_FEATURE_LEVEL), required_level(item))
    return level
