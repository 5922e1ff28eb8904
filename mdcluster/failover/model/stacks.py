"""The layers and mounts that `--failover` takes from the node where they are mounted.

It takes an array's mounts only if the command names one of their mount points, or says
`--mount=auto`. Without that, the failover's own units may be the ones that mount them.
"""

from dataclasses import replace
from typing import Final, NamedTuple

from mdcluster.control.verbs import FailoverArgs
from mdcluster.core.model.failover import (
    AnyMount,
    ArrayPart,
    Bind,
    FileSystem,
    Layer,
    Services,
    Volume,
)
from mdcluster.core.model.ids import ArrayId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.errors import RequestError
from mdcluster.failover.model import layout, values
from mdcluster.failover.model.layout import ArrayNames
from mdcluster.failover.model.mount_options import flags

AUTO: Final = "auto"
MOUNT_FIRST: Final = "activate the arrays on one node, mount every volume, and give --mount=auto"


class Outsider(NamedTuple):
    """An array that is not the failover's, although the failover's files depend on it."""

    device: str  # its name in the kernel
    mount_point: str = ""  # where it is mounted inside the failover's mounts; '' if a layer uses it


class StorageStack(NamedTuple):
    """The layers (LUKS devices and volume groups) and mounts on a failover's arrays on one node.
    Arrays are given by their names."""

    layers: tuple[Layer, ...] = ()
    mapped: tuple[FileSystem, ...] = ()
    direct: tuple[FileSystem, ...] = ()  # those directly on an array
    problems: tuple[str, ...] = ()  # why another node could not set up some of it
    array_parts: tuple[ArrayPart, ...] = ()
    binds: tuple[Bind, ...] = ()
    inactive: tuple[str, ...] = ()  # a problem for each array that the node does not run
    notes: tuple[str, ...] = ()  # about things that do not move, and need not
    outsiders: tuple[Outsider, ...] = ()
    has_programs: bool = False  # the node runs the services with a start program

    def services(self, names: ArrayNames) -> Services:
        """Return a `Services` that has only this stack's LVM and LUKS layers and its mounts, on the
        arrays in `names`."""
        ids, direct = {name: x for x, name in names.items()}, {x.name: x for x in self.direct}
        volumes = tuple(
            Volume(array, one.mount_point, one.mount_options)
            for array, name in names.items()
            for one in [direct.get(name, FileSystem(name, ""))]
        )
        parts = tuple(replace(x, array=ids[x.array]) for x in self.array_parts if x.array in ids)
        return Services(volumes, "", "", (), self.layers, self.mapped, parts, self.binds)

    def without_plain_mounts(self) -> StorageStack:
        """Return the stack without the mounts that lie directly on an array or its partitions,
        which release 0.8 recorded only for `--mount=auto`.

        All bind mounts stay if any file system is mounted from LVM or LUKS, and none stays
        otherwise.
        """
        return self._replace(direct=(), array_parts=(), binds=self.binds if self.mapped else ())


def with_stack(
    new: Services, old: Services, args: FailoverArgs, found: StorageStack, names: ArrayNames
) -> Services:
    """Return `new` completed with the failover's LVM and LUKS layers and its other mounts.

    `new` has only the mounts of whole arrays. The rest comes from `found` if the command has
    `--mount=auto` or names a point that is mounted there, and otherwise from the stored `old`.
    `args.array` must be a UUID.
    """
    there, named = found.services(names), {x.mount_point for x in new.volumes} - {""}
    is_auto = args.mount == AUTO
    takes_layers = is_auto or any(
        one.mount_point in named and isinstance(_file_system(one, there), FileSystem)
        for one in there.mounts
    )
    if takes_layers:
        _require_movable(found)
    elif old.layers and (args.mount == "" or {*old.arrays} - {*new.arrays}):
        cause = f"the failover has the {old.layers[0]}, so its volumes must be found anew"
        raise RequestError(Refusal(Code.CONFLICT, cause, MOUNT_FIRST))
    arrays = {*new.arrays} if is_auto else _newly_named_arrays(new, old, there)
    cleared = {ArrayId(args.array)} if args.mount == "" else set()
    merged = _merged(new, old, there, arrays, cleared, takes_layers=takes_layers)
    merged = _with_known_options(merged, new, old, is_auto=is_auto)
    if args.mount_options is not None and args.mount and not is_auto:
        point, options = values.mount_point(args.mount), values.mount_options(args.mount_options)
        merged = layout.with_options(
            merged, lambda one: options if one.mount_point == point else one.mount_options
        )
    return _checked(_without_dropped(merged, old, args))


def _require_movable(found: StorageStack) -> None:
    if problems := (*found.inactive, *found.problems):
        raise RequestError(Refusal(Code.CONFLICT, "; ".join(problems)))
    if not (found.layers or found.direct or found.array_parts):
        raise RequestError(Refusal(Code.CONFLICT, "nothing is mounted on the array", MOUNT_FIRST))


def _file_system(mount: AnyMount, services: Services) -> AnyMount | None:
    return layout.holder_of(mount, services) if isinstance(mount, Bind) else mount


def _array_of(mount: AnyMount, services: Services) -> ArrayId | None:
    """Return the array that stores the mount's files, or None if they are on LVM or LUKS."""
    found = _file_system(mount, services)
    return found.array if isinstance(found, Volume | ArrayPart) else None


def _newly_named_arrays(new: Services, old: Services, there: Services) -> set[ArrayId]:
    """Return the arrays that are mounted at present (`there`) on the point which the command's
    settings (`new`) give for them.

    A point in the stored settings (`old`) does not count, so a repeated command changes nothing.
    """
    mounted = {(_array_of(one, there), one.mount_point) for one in there.mounts}
    named = (one for one in new.volumes if one.mount_point not in old.mount_points)
    return {one.array for one in named if (one.array, one.mount_point) in mounted}


def _merged(
    new: Services,
    old: Services,
    there: Services,
    arrays: set[ArrayId],
    cleared: set[ArrayId],
    *,
    takes_layers: bool,
) -> Services:
    """Return `new` with the present mounts (`there`) of `arrays`, and the stored mounts (`old`) of
    the other arrays, except for the `cleared` ones, which the command gives an empty `--mount`.

    The LVM and LUKS layers and their mounts come from `there` if `takes_layers`, else from `old`.
    """
    lower, kept = there if takes_layers else old, {*new.arrays} - arrays - cleared
    parts = [one for one in there.array_parts if one.array in arrays]
    parts += [one for one in old.array_parts if one.array in kept]

    def is_taken(bind: Bind, services: Services) -> bool:
        array = _array_of(bind, services)
        return takes_layers if array is None else array in arrays

    binds = [one for one in there.binds if is_taken(one, there)]
    stored = [one for one in old.binds if not is_taken(one, old)]
    others: list[AnyMount] = [*lower.mapped, *parts, *binds, *stored]
    elsewhere = {one.mount_point for one in others}
    before = {one.array: one for one in old.volumes if one.mount_point not in elsewhere}
    owners = {one.mount_point: _array_of(one, old) for one in old.mounts}
    volumes, mounted = [], {one.array: one for one in there.volumes if one.mount_point}
    for named in new.volumes:
        if named.array in arrays and named.array in mounted:
            volumes.append(mounted[named.array])
        elif named.mount_point not in elsewhere:
            volumes.append(named)
        elif owners.get(named.mount_point) not in (None, named.array):
            cause = f"{named.mount_point} shows the files of another array of the failover"
            raise RequestError(Refusal(Code.CONFLICT, cause, "choose another mount point"))
        else:
            # The command names a further mount. That replaces the array's own mount only if the
            # array may have been given to a layer since.
            bare, stays = Volume(named.array), named.mount_point in owners or named.array in mounted
            volumes.append(before.get(named.array, bare) if stays else bare)
    merged = replace(new, volumes=tuple(volumes), layers=lower.layers, mapped=lower.mapped)
    merged = replace(merged, array_parts=tuple(parts))
    binds += filter(None, (_following(one, old, merged) for one in stored))
    return replace(merged, binds=tuple(binds))


def _following(bind: Bind, old: Services, new: Services) -> Bind | None:
    """Return the bind mount with its source adjusted to the mount point that the source's file
    system has in `new`. Return None if `new` no longer mounts that file system."""
    if (before := layout.holder_of(bind, old)) is None:
        return None
    same = [x for x in new.mounts if layout.source_of(x, {}) == layout.source_of(before, {})]
    if not same or before.mount_point in (one.mount_point for one in same):
        return bind if same else None
    return replace(bind, source=same[0].mount_point + bind.source.removeprefix(before.mount_point))


def _with_known_options(
    merged: Services, new: Services, old: Services, *, is_auto: bool
) -> Services:
    """Return `merged`, the failover's complete new services, with the stored options for each mount
    point that `old` has already.

    With `--mount=auto` (`is_auto`), a mount also gets the flags that it has gained since it was
    recorded. Otherwise, a mount that the command's settings (`new`) have keeps its options from
    there.
    """
    known = {one.mount_point: one.mount_options for one in old.mounts}

    def options_of(mount: AnyMount) -> str:
        if (mount in new.volumes and not is_auto) or mount.mount_point not in known:
            return mount.mount_options
        stored = [*filter(None, known[mount.mount_point].split(","))]
        gained = [x for x in flags(mount.mount_options.split(",")) if x not in flags(stored)]
        return ",".join((*stored, *(gained if is_auto else ())))

    return layout.with_options(merged, options_of)


def _without_dropped(services: Services, old: Services, args: FailoverArgs) -> Services:
    points = {*map(values.mount_point, args.drop_mounts)}
    if unknown := sorted(points - {*services.mount_points, *old.mount_points}):
        hint = f"it has {', '.join(old.mount_points) or 'none'}"
        raise RequestError(Refusal(Code.NOT_FOUND, f"the failover has no mount {unknown[0]}", hint))
    return layout.without_mounts(services, points) if points else services


def _checked(services: Services) -> Services:
    points = [*services.mount_points]
    if twice := [point for point in points if points.count(point) > 1]:
        raise RequestError(f"two file systems are mounted on {twice[0]}; unmount one")
    for one in services.mounts:
        values.mount_point(one.mount_point)
        values.mount_options(one.mount_options)
    return services
