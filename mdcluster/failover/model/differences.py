"""The comparison of what is mounted on a failover's arrays with what the cluster has recorded."""

from collections.abc import Iterator, Mapping

from mdcluster.core.model.failover import Services
from mdcluster.core.model.ids import ArrayId
from mdcluster.core.rules.failover.lifecycle import clipped
from mdcluster.core.rules.forecast.facts import Difference, Remedy
from mdcluster.failover.model import layout
from mdcluster.failover.model.mount_options import flags
from mdcluster.failover.model.stacks import StorageStack
from mdcluster.host.devnames import kernel_names


def unrecorded(services: Services, there: Services, names: layout.ArrayNames) -> Iterator[str]:
    """Yield a sentence for each mount, mount flag or layer (LUKS device or volume group) that is
    present (`there`), but missing from the stored `services`, and for each bind mount whose source
    differs. Layers are compared only if `services` has any."""
    recorded = layout.table_of(services, names)
    for point, source in layout.table_of(there, names).items():
        if (known := recorded.get(point)) is None:
            yield f"the mount on {point} is not recorded"
        elif source.is_bind and known.is_bind and source.name != known.name:
            yield f"{point} shows {source.name}, but is recorded as {known.name}"
        elif lost := {*flags(source.options.split(","))} - {*flags(known.options.split(","))}:
            yield f"{point} is mounted with {','.join(sorted(lost))}, which is not recorded"
    for layer in there.layers if services.layers else ():
        if layer not in services.layers:
            yield f"the {layer} is not recorded"


def difference(
    services: Services, found: StorageStack, names: Mapping[ArrayId, str], taken: set[ArrayId]
) -> Difference | None:
    """Return the most serious difference between the recorded `services` and the LVM, LUKS and
    mounts that were `found` on the owner, or None.

    A problem that must be fixed by hand comes first, then a needed array outside the failover, then
    anything else that is not recorded. `names` has all arrays of the cluster, and `taken` those
    that belong to any failover.
    """
    key = services.arrays[0]
    outsiders = {
        one: array
        for one in sorted(found.outsiders, key=lambda one: one.mount_point)
        for array, name in names.items()
        if one.device in kernel_names(name) and array not in taken
    }
    missing = tuple(dict.fromkeys(outsiders.values()))
    if found.problems and all(one.mount_point for one in outsiders):
        is_fatal = not all(one.mount_point for one in found.outsiders)
        return Difference(key, clipped(found.problems[0]), Remedy.BY_HAND, prevents_start=is_fatal)
    for one, array in outsiders.items():
        where = f"is mounted on {one.mount_point}" if one.mount_point else "has some of its volumes"
        detail = clipped(f"the array {names[array]} {where}, but does not move with it")
        return Difference(key, detail, Remedy.RECORD, missing, prevents_start=not one.mount_point)
    there = found.services({array: names[array] for array in services.arrays})
    texts = [*unrecorded(services, there, names)]
    return Difference(key, clipped(", and ".join(texts)), Remedy.RECORD) if texts else None
