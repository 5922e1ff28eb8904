"""The layers and file systems that `--failover` takes from the node where they are mounted.

It takes them only if the command names one of their mount points, or says `--mount=auto`. Without
that, the group's own units may be the ones that open them.
"""

from dataclasses import replace
from typing import Final, NamedTuple

from mdcluster.control.verbs import FailoverArgs
from mdcluster.core.model._failover import FileSystem, Layer, Services, Volume
from mdcluster.core.model.reasons import Code, Reason
from mdcluster.requests._failover import values
from mdcluster.requests.errors import RequestError

AUTO: Final = "auto"
MOUNT_FIRST: Final = "activate the arrays on one node, mount every volume, and give --mount=auto"


class Stack(NamedTuple):
    """Everything that is open on a group's arrays on one node."""

    layers: tuple[Layer, ...] = ()
    mapped: tuple[FileSystem, ...] = ()
    direct: tuple[FileSystem, ...] = ()  # those directly on an array, with the array's name
    problems: tuple[str, ...] = ()


def with_stack(
    new: Services, old: Services, args: FailoverArgs, found: Stack, names: list[str]
) -> Services:
    """Complete `new`, whose arrays have these names, with the stack that is found or stored."""
    named = {volume.mount_point for volume in new.volumes}
    is_auto = args.mount == AUTO
    if is_auto or any(one.mount_point in named for one in found.mapped):
        new = _take(new, old, found, names if is_auto else [])
    elif old.layers:
        if args.mount == "" or {x.array for x in old.volumes} - {x.array for x in new.volumes}:
            cause = f"the failover has the {old.layers[0]}, so its volumes must be found anew"
            raise RequestError(Reason(Code.CONFLICT, cause, MOUNT_FIRST))
        new = replace(new, layers=old.layers, mapped=old.mapped)
    mapped = {one.mount_point: one for one in new.mapped}
    if args.mount_options is not None and args.mount and not is_auto:
        point, options = values.mount_point(args.mount), values.mount_options(args.mount_options)
        if point in mapped:
            mapped[point] = replace(mapped[point], mount_options=options)
    volumes = (Volume(x.array) if x.mount_point in mapped else x for x in new.volumes)
    return replace(new, volumes=tuple(volumes), mapped=tuple(mapped.values()))


def _take(new: Services, old: Services, found: Stack, names: list[str]) -> Services:
    """The arrays in `names` also take their own mounts. A known mount keeps its options."""
    if found.problems:
        raise RequestError(Reason(Code.CONFLICT, "; ".join(found.problems)))
    if not (found.layers or found.direct):
        raise RequestError(Reason(Code.CONFLICT, "nothing is mounted on the array", MOUNT_FIRST))
    known = {one.mount_point: one.mount_options for one in old.mounts}

    def checked(one: FileSystem) -> FileSystem:
        options = values.mount_options(known.get(one.mount_point, one.mount_options))
        return FileSystem(one.name, values.mount_point(one.mount_point), options)

    volumes, points = [*new.volumes], [one.mount_point for one in (*found.mapped, *found.direct)]
    if twice := [point for point in points if points.count(point) > 1]:
        raise RequestError(f"two file systems are mounted on {twice[0]}; unmount one")
    for one in (checked(one) for one in found.direct if one.name in names):
        at = names.index(one.name)
        volumes[at] = Volume(volumes[at].array, one.mount_point, one.mount_options)
    mapped = tuple(map(checked, found.mapped))
    return replace(new, volumes=tuple(volumes), layers=found.layers, mapped=mapped)
