"""Turns the kernel's mount table into the records from which another host repeats the mounts."""

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from mdcluster.core.model.failover import Bind
from mdcluster.failover.model import values
from mdcluster.failover.model.mount_options import chosen_options, own_options
from mdcluster.failover.model.restarts import is_within
from mdcluster.host.mounts import Mount


class DeviceMounts(NamedTuple):
    whole: list[Mount]  # one for the file system, or for each of its btrfs subvolumes
    binds: list[Bind]
    problems: list[str]


def sort_out(
    mounts: Sequence[Mount], table: Sequence[Mount], *, is_device_read_only: bool
) -> DeviceMounts:
    """Divide one device's `mounts` into whole file systems and bind mounts.

    `table` has all mounts of the host, in the same order. A bind mount of a directory onto itself
    with the same flags is left out. One whose source is visible nowhere is listed in `problems`.
    With `is_device_read_only`, `ro` is dropped from the options of the bind mounts.
    """
    found = DeviceMounts([], [], [])
    unique = {(one.point, _root(one)): one for one in mounts}.values()
    for one in unique:
        if _root(one) == _top(one) and _root(one) not in map(_root, found.whole):
            found.whole.append(one)
    for one in (one for one in unique if one not in found.whole):
        if any(_changes_nothing(one, holder) for holder in found.whole):
            continue
        if source := next(_sources(one, found.whole, table), None):
            options = (x for x in own_options(one) if x != "ro" or not is_device_read_only)
            found.binds.append(Bind(source, str(one.point), ",".join(options)))
        else:
            cause = f"{one.point} shows {_root(one)} of a file system, but no other mount does"
            found.problems.append(
                f"{cause}; also mount the whole file system, and leave it visible"
            )
    return found


def _changes_nothing(bind: Mount, holder: Mount) -> bool:
    """Return whether `bind` only mounts a directory of `holder` onto itself, with the same flags.

    Docker and others do that to control the propagation of mounts.
    """
    path = f"{holder.point}{bind.root.removeprefix(holder.root.rstrip('/'))}"
    return path == str(bind.point) and bind.flags == holder.flags


def _root(mount: Mount) -> str:
    """Return the path inside its file system that the mount shows, without the suffix //deleted.

    The kernel adds that suffix when an editor replaces a file that is the source of a bind mount.
    """
    return mount.root.removesuffix("//deleted")


def _top(mount: Mount) -> str:
    subvolumes = (one for one in mount.options if one.startswith("subvol="))
    return next(subvolumes, "/").removeprefix("subvol=")


def _sources(bind: Mount, whole: Iterable[Mount], table: Sequence[Mount]) -> Iterator[str]:
    """Yield each visible path that leads to the same file or directory as the bind mount `bind`.

    The paths lie in `whole`, the mounts of the entire file system or of its btrfs subvolumes.
    `table` has all mounts of the host, and shows whether another mount hides a path.
    """
    for holder in sorted(whole, key=lambda one: -len(one.root)):
        if not is_within(_root(bind), top := holder.root.rstrip("/")):
            continue
        path = f"{holder.point}{_root(bind).removeprefix(top)}".rstrip("/")
        above = [x for x in table if x.point != bind.point and is_within(path, str(x.point))]
        shown = max(reversed(above), key=lambda one: len(one.point.parts), default=holder)
        inner = shown.root.rstrip("/") + path.removeprefix(str(shown.point))
        if shown.number == bind.number and (inner or "/") == _root(bind):
            yield path


def options_of(mount: Mount, *, is_device_read_only: bool) -> tuple[str, list[str]]:
    """Return the options with which another host should repeat the mount, and a list of notes.

    The list has one note if some options had to be left out. `ro` is dropped without a note if the
    device is read-only.
    """
    chosen, own = (
        [one for one in options if one != "ro" or not is_device_read_only]
        for options in (chosen_options(mount), own_options(mount))
    )
    # FUSE lists options that its programs do not accept.
    if mount.kind != "fuseblk" and values.are_plain_options(",".join(chosen)):
        return ",".join(chosen), []
    cure = "give those that matter with --mount-options"
    return ",".join(own), [f"not all options of {mount.point} can be recorded; {cure}"]
