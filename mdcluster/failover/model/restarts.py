"""Which mounts and units a change of a running failover must restart.

The owner's agent acts by these rules, and the dry run predicts by them.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple


class Source(NamedTuple):
    name: str  # of a device, or the path that a bind mount shows
    options: str
    is_bind: bool = False


Table = Mapping[str, Source]
"""A failover's mounts, by their mount points."""


def is_within(path: str, directory: str) -> bool:
    return f"{path}/".startswith(f"{directory}/")


def adopted(old: Table, new: Table, present: Mapping[str, Sequence[str]]) -> set[str]:
    """Return the mount points that `new` adds or changes, but that need no mounting.

    `present` has the kernel's options for each point on which the source from `new` is mounted
    already. An added point counts whatever its options are. A changed point counts only if it keeps
    its source, and the kernel's options show the change.
    """

    def has_options(point: str) -> bool:
        before, after = ({*filter(None, x[point].options.split(","))} for x in (old, new))
        dropped = before - after
        return after - before <= {*present[point]} and dropped.isdisjoint(present[point])

    changed = (point for point in present if point in new and old.get(point) != new[point])
    return {x for x in changed if x not in old or (old[x].name == new[x].name and has_options(x))}


def remounted(old: Table, new: Table, adopted: Collection[str]) -> set[str]:
    """Return the mount points that both tables have, but that must be unmounted for the change.

    These are the changed mounts, and those that lie in, or bind a path from, a mount that comes,
    goes or is remounted. `adopted` has the points at which the change is in effect already.
    """
    common = old.keys() & new.keys()
    moving = {x for x in {*old, *new} if old.get(x) != new.get(x) and x not in adopted}

    def depends_on(point: str, other: str) -> bool:
        source = old[point]
        return is_within(point, other) or (source.is_bind and is_within(source.name, other))

    while more := {x for x in common - moving if any(depends_on(x, one) for one in moving)}:
        moving |= more
    return moving & common


def restarts_units(old: Table, new: Table, adopted: Collection[str]) -> bool:
    """Return whether the change from `old` to `new` must restart the failover's units.

    It must if a file system that stays in the failover is unmounted for a moment, or changes its
    mount point. `adopted` has the mount points at which the change is in effect already.
    """
    left = {old[point].name for point in old if point not in new and point not in adopted}
    joined = {new[point].name for point in new if point not in old and point not in adopted}
    return bool(remounted(old, new, adopted) or left & joined)
