"""The order in which a failover's file systems and bind mounts are mounted."""

from mdcluster.failover.model.records import Spec, VolumeSpec
from mdcluster.failover.model.restarts import is_within


def in_order(spec: Spec) -> list[VolumeSpec]:
    """Return the failover's mounts in the order of mounting, each after the mounts that it needs.

    As far as that order allows, file systems come before bind mounts.
    """
    waiting = sorted(spec.mounts, key=lambda one: (one.is_bind, one.mount_point.count("/")))
    ordered = list[VolumeSpec]()
    while waiting:
        free = (x for x in waiting if not any(_needs(spec, x, y) for y in waiting if y is not x))
        ordered.append(next(free, waiting[0]))
        waiting.remove(ordered[-1])
    return ordered


def _needs(spec: Spec, volume: VolumeSpec, other: VolumeSpec) -> bool:
    point = volume.mount_point
    if is_within(point, other.mount_point):
        return True
    if volume.is_bind and not other.is_bind and is_within(volume.array, other.mount_point):
        return True
    # The kernel repeats a mount inside a bind mount's source, but only if the bind mount is older.
    return copy_of(spec, point, other) is not None


def copy_of(spec: Spec, point: str, bind: VolumeSpec) -> str | None:
    """Return the path at which the bind mount `bind` shows the mount point `point` again.

    Return None unless `point` lies inside the source of `bind`, and that path is also one of the
    failover's mount points.
    """
    copy = bind.mount_point + point.removeprefix(bind.array)
    is_inside = bind.is_bind and is_within(point, bind.array) and point != bind.array
    return copy if is_inside and any(one.mount_point == copy for one in spec.mounts) else None
