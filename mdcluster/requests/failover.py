"""The change for each failover verb."""

import difflib
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final

from mdcluster.control.verbs import ArrayModeArgs, FailoverArgs, FailoverMoveArgs, NodeArgs, Verb
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import (
    ClearFailures,
    FailoverChange,
    MoveFailover,
    MoveGuests,
    SetDrained,
    SetFailover,
    SetFailoverMode,
)
from mdcluster.core.model.failover import FailoverConfig, Mode, Services, Volume
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.failover import guests as guest_records
from mdcluster.core.rules.failover.lifecycle import failover_of, settings_refusal
from mdcluster.core.view import NodeView
from mdcluster.errors import RequestError
from mdcluster.failover.model import values
from mdcluster.failover.model.guests import guest_names
from mdcluster.failover.model.stacks import AUTO, StorageStack, with_stack
from mdcluster.formatting import excerpt
from mdcluster.requests.names import find_array, find_nodes
from mdcluster.status.views import array_states, connected_nodes, node_names

MODE_BY_VERB: Final = {
    Verb.FAILOVER_SUSPEND: Mode.SUSPENDED,
    Verb.FAILOVER_RESUME: Mode.AUTOMATIC,
    Verb.FAILOVER_STOP: Mode.STOPPED,
    Verb.FAILOVER_REMOVE: Mode.REMOVED,
}
FAILOVER_VERBS: Final = (Verb.FAILOVER, Verb.FAILOVER_MOVE, *MODE_BY_VERB, Verb.DRAIN, Verb.UNDRAIN)
AnyFailoverArgs = FailoverArgs | FailoverMoveArgs | ArrayModeArgs | NodeArgs


def failover_change(verb: Verb, args: AnyFailoverArgs, view: NodeView) -> FailoverChange:
    if isinstance(args, FailoverArgs):
        return SetFailover(new_config(args, view))
    if isinstance(args, NodeArgs):
        is_drain = verb is Verb.DRAIN
        return SetDrained(node_name(args.node, view), is_drain, is_drain and args.cold)
    state = find_array(array_states(view), args.array)
    if verb in (Verb.FAILOVER_RESUME, Verb.FAILOVER_MOVE):
        _require_convertible(view, state)
    if isinstance(args, ArrayModeArgs):
        return SetFailoverMode(state.uuid, MODE_BY_VERB[verb])
    return _move(args, state, view)


def _require_convertible(view: NodeView, state: ArrayState) -> None:
    """Refuse to start guests that are still in sets while a voter of release 0.10 is connected.

    Only that voter could start them, and it cannot fetch newer files from the upgraded hosts.
    """
    failover = failover_of(view.cluster, state.uuid)
    if not (failover and failover.definitions) or failover.ownership:
        return
    versions = dict(view.versions)
    for voter in view.cluster.voters:
        if voter.node in view.up and versions.get(voter.node, "").startswith("0.10."):
            cause = f"the guests of {state.name} could start from outdated files on {voter.name}"
            raise RequestError(Refusal(Code.NEEDS_UPGRADE, cause, f"upgrade {voter.name} first"))


def _move(args: FailoverMoveArgs, state: ArrayState, view: NodeView) -> MoveFailover | MoveGuests:
    guests = None if args.guests is None else tuple(dict.fromkeys(args.guests))
    if guests == ():
        raise RequestError("name at least one guest, or leave out the list to move all")
    if args.owner_only and (guests or args.cold):
        raise RequestError("a move of only the owner's role takes no guest, and is never cold")
    if guests:
        require_guests(view, state, guests)
    voter = view.cluster.voter_named(name := node_name(args.node, view))
    if voter and voter.node not in connected_nodes(view):
        cause = (
            f"cannot move {', '.join(guests or (state.name,))} to {name}, which is not connected"
        )
        raise RequestError(Refusal(Code.PREPARE_FAILED, cause, "see mdcadm --cluster"))
    if guests:
        return MoveGuests(state.uuid, guests, name, args.cold)
    return MoveFailover(state.uuid, name, args.cold, args.owner_only)


def require_guests(view: NodeView, state: ArrayState, names: Iterable[str]) -> None:
    """Refuse a name that is not a guest of the array's failover."""
    failover = failover_of(view.cluster, state.uuid)
    known = guest_records.guest_names(failover) if failover else ()
    for name in (one for one in names if one not in known):
        close = difflib.get_close_matches(name, known, n=1)
        hint = f"did you mean {close[0]}?" if close else "see mdcadm --cluster"
        raise RequestError(
            Refusal(Code.NOT_FOUND, f"{state.name} has no guest {excerpt(name)}", hint)
        )


def clearing_change(args: NodeArgs, view: NodeView) -> ClearFailures:
    return ClearFailures(node_name(args.node, view))


def node_name(text: str, view: NodeView) -> str:
    names = node_names(view)
    return text if view.cluster.voter_named(text) else names[find_nodes(names, text)[0]]


def _present_config(args: FailoverArgs, view: NodeView) -> FailoverConfig:
    array = find_array(array_states(view), args.array).uuid
    failover = failover_of(view.cluster, array)
    return failover.config if failover else FailoverConfig(Services((Volume(array),)))


def names_a_mount(args: FailoverArgs) -> bool:
    return bool(args.mount) or any(":/" in word for word in args.with_arrays or ())


def _names_guests(args: FailoverArgs) -> bool:
    return bool(args.guests or args.libvirt)


def arrays_to_search(args: FailoverArgs, view: NodeView) -> list[ArrayState]:
    """Return the arrays to search for open layers and mounts.

    These are all the arrays that the failover will have after the command, if the command has
    `--mount=auto`, or names a mount point or a guest. Otherwise the list is empty.
    """
    return future_arrays(args, view) if names_a_mount(args) or _names_guests(args) else []


def future_arrays(args: FailoverArgs, view: NodeView) -> list[ArrayState]:
    old, states = _present_config(args, view).services.volumes, array_states(view)
    return [find_array(states, volume.array) for volume in _volumes(args, old, states)]


def new_config(
    args: FailoverArgs, view: NodeView, found: StorageStack | None = None
) -> FailoverConfig:
    """Return the failover's present settings, changed by the options in `args`.

    `found` has the layers and mounts that are on the arrays now. Raise `RequestError` if the result
    is invalid.
    """
    found = found or StorageStack()
    try:
        return _config(args, view, found)
    except RequestError as error:
        # The mounts that the command has found by itself are no reason to refuse it.
        if args.mount == AUTO or found == found.without_plain_mounts():
            raise
        try:
            return _config(args, view, found.without_plain_mounts())
        except RequestError:
            raise error from None


def _config(args: FailoverArgs, view: NodeView, found: StorageStack) -> FailoverConfig:
    old, states = _present_config(args, view), array_states(view)
    addresses = old.services.addresses if args.address is None else values.addresses(args.address)
    interface = values.interface(
        _given(args.interface, old.services.interface if addresses else "")
    )
    if interface and not addresses:
        raise RequestError("--interface needs --address")
    units = tuple(dict.fromkeys(map(values.unit, _given(args.units, old.services.units))))
    # A node may have been removed since. An empty list of candidates would admit every voter.
    candidates = tuple(filter(view.cluster.voter_named, old.nodes)) or old.nodes
    preferred = tuple(filter(view.cluster.voter_named, old.preferred))
    guests = guest_names(_given(args.guests, old.services.guests))
    volumes = _volumes(args, old.services.volumes, states)
    services = Services(
        volumes,
        "".join(addresses[:1]),
        interface,
        units,
        more_addresses=addresses[1:],
        guests=guests,
        # The guests stay protected when their order is cleared.
        libvirt=old.services.libvirt or (not guests and bool(args.libvirt or old.services.guests)),
    )
    names = {volume.array: find_array(states, volume.array).name for volume in volumes}
    named = args._replace(array=find_array(states, args.array).uuid)
    if _takes_stack_for_guests(args, old.services, found):
        named = named._replace(mount=AUTO)
    config = FailoverConfig(
        with_stack(services, old.services, named, found, names),
        _node_names(_given(args.candidates, candidates), view),
        _node_names(_given(args.prefer, preferred), view),
        _given(args.reboot, old.reboots),
    )
    _refuse_lists(config.services, old.services, found.services(names))
    # The writer checks this too, but only after the candidates have been asked.
    if refusal := settings_refusal(view.cluster, config, {one.uuid: one for one in states}):
        raise RequestError(refusal)
    return config


def _refuse_lists(services: Services, stored: Services, mounted: Services) -> None:
    """Refuse a mount point with a comma, unless it is in use, because a list was probably meant."""
    in_use = (*stored.mount_points, *mounted.mount_points)
    for point in services.mount_points:
        if "," in point and point not in in_use:
            cause = f"{point} is a list, but a mount point is one directory"
            hint = "repeat --with-array for each array; if the comma is meant, mount it there first"
            raise RequestError(Refusal(Code.INVALID, cause, hint))


def _takes_stack_for_guests(args: FailoverArgs, old: Services, found: StorageStack) -> bool:
    """Return whether a command with `--guest` or `--libvirt` implies `--mount=auto`.

    It does if layers or mounts are open on the arrays, the failover records none, and the command
    has no `--mount`. A guest's volume group has no mount point that the command could name.
    """
    is_open = bool(found.layers or found.direct or found.array_parts)
    is_bare = not (old.layers or old.mounts)
    return _names_guests(args) and args.mount is None and is_open and is_bare


def _given[T](new: T | None, old: T) -> T:
    return old if new is None else new


def _node_names(words: Iterable[str], view: NodeView) -> tuple[str, ...]:
    return tuple(dict.fromkeys(node_name(word, view) for word in words))


def _volumes(
    args: FailoverArgs, old: tuple[Volume, ...], states: Sequence[ArrayState]
) -> tuple[Volume, ...]:
    known, array = {volume.array: volume for volume in old}, find_array(states, args.array).uuid
    mount = "" if args.mount == AUTO else args.mount
    known[array] = _with_mount(known[array], mount, args.mount_options)
    volumes = list(known.values())
    if args.with_arrays is not None:
        if array != old[0].array:
            first = find_array(states, old[0].array).name
            raise RequestError(f"this array moves with {first}; give --with-array for {first}")
        del volumes[1:]
        for word in args.with_arrays:
            name, slash, path = word.partition(":/")  # A name or a UUID may contain colons too.
            if "," in name:
                raise RequestError("--with-array takes one array; repeat it for each")
            other = find_array(states, name).uuid
            volumes.append(
                _with_mount(known.get(other, Volume(other)), f"/{path}" if slash else None, None)
            )
    paths = [volume.mount_point for volume in volumes if volume.mount_point]
    # The agent mounts by depth, so any order of the mounts that `--mount=auto` has found works.
    for at, path in enumerate(paths if tuple(volumes) != old else ()):
        if hidden := [earlier for earlier in paths[:at] if earlier.startswith(f"{path}/")]:
            raise RequestError(f"mounting {path} would hide {hidden[0]}; name its array first")
    return tuple(volumes)


def _with_mount(volume: Volume, path: str | None, options: str | None) -> Volume:
    path = values.mount_point(_given(path, volume.mount_point))
    options = values.mount_options(_given(options, volume.mount_options if path else ""))
    if options and not path:
        raise RequestError("--mount-options needs --mount=DIRECTORY")
    return replace(volume, mount_point=path, mount_options=options)
