"""The mounts of a failover in one form, whatever kind of record each of them has."""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final, assert_never

from mdcluster.core.model.failover import AnyMount, ArrayPart, Bind, FileSystem, Services, Volume
from mdcluster.core.model.ids import ArrayId
from mdcluster.failover.model.restarts import Source, Table, is_within

MAPPER: Final = "/dev/mapper/"
ArrayNames = Mapping[ArrayId, str]


def source_of(mount: AnyMount, names: ArrayNames) -> str:
    """Return the name of what is mounted: the name of an array, "ARRAY/PARTITION", a path in
    /dev/mapper, or a bind mount's source path. An array that `names` lacks is named by its UUID."""
    match mount:
        case Volume(array):
            return names.get(array, array)
        case ArrayPart(array, partition):
            return f"{names.get(array, array)}/{partition}"
        case FileSystem(name):
            return MAPPER + name
        case Bind(source):
            return source
        case _:
            assert_never(mount)


def table_of(services: Services, names: ArrayNames) -> Table:
    return {
        one.mount_point: Source(source_of(one, names), one.mount_options, isinstance(one, Bind))
        for one in services.mounts
    }


def holder_of(bind: Bind, services: Services) -> AnyMount | None:
    """Return the innermost mounted file system of `services` that contains the bind mount's source
    path, or None. Other bind mounts do not count."""
    systems = (one for one in services.mounts if not isinstance(one, Bind))
    above = (one for one in systems if is_within(bind.source, one.mount_point))
    return max(above, key=lambda one: len(one.mount_point), default=None)


def with_options(services: Services, options_of: Callable[[AnyMount], str]) -> Services:
    def changed[Mount: AnyMount](mounts: tuple[Mount, ...]) -> tuple[Mount, ...]:
        return tuple(
            replace(one, mount_options=options_of(one)) if one.mount_point else one
            for one in mounts
        )

    return replace(
        services,
        volumes=changed(services.volumes),
        mapped=changed(services.mapped),
        array_parts=changed(services.array_parts),
        binds=changed(services.binds),
    )


def without_mounts(services: Services, points: set[str]) -> Services:
    """Return the services without the mounts on `points`, and without the bind mounts whose source
    lies in one of those."""

    def kept[Mount: AnyMount](mounts: tuple[Mount, ...]) -> tuple[Mount, ...]:
        return tuple(one for one in mounts if one.mount_point not in points)

    holders = {bind: holder_of(bind, services) for bind in kept(services.binds)}
    return replace(
        services,
        volumes=tuple(Volume(x.array) if x.mount_point in points else x for x in services.volumes),
        mapped=kept(services.mapped),
        array_parts=kept(services.array_parts),
        binds=tuple(x for x, on in holders.items() if on and on.mount_point not in points),
    )
