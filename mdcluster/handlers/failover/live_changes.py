"""The steps and the predictions of `--failover` for a failover that is running."""

from collections.abc import Iterator
from dataclasses import replace

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import StartArray
from mdcluster.core.model.failover import Failover, Services
from mdcluster.core.rules.failover.lifecycle import join_epoch_of
from mdcluster.failover.model import layout, restarts
from mdcluster.failover.model.stacks import StorageStack


def activations(
    failover: Failover, services: Services, states: list[ArrayState]
) -> list[StartArray]:
    """Return a request to start, on the failover's owner, each array that `services` adds to the
    failover and that the owner does not run yet."""
    assert failover.ownership is not None
    owner, new = failover.ownership.owner, {*services.arrays} - {*failover.arrays}
    missing = (x for x in states if x.uuid in new and not join_epoch_of(x, owner))
    return [StartArray(one.uuid, node=owner.node, exclusive=True) for one in missing]


def interruptions(
    old: Services, new: Services, found: StorageStack, names: layout.ArrayNames
) -> Iterator[str]:
    """Yield sentences that say what the change would stop, restart, unmount or remove."""
    before, after = layout.table_of(old, names), layout.table_of(new, names)
    there = layout.table_of(found.services({x: names[x] for x in new.arrays}), names)
    present = {
        point: source.options.split(",")
        for point, source in there.items()
        if point in after and after[point].name == source.name
    }
    adopted = restarts.adopted(before, after, present)
    kept = [unit for unit in old.units if unit in new.units]
    if found.has_programs and replace(old, guests=new.guests, libvirt=new.libvirt) != new:
        yield "stop_program and start_program run again, so all services restart"
    elif kept and restarts.restarts_units(before, after, adopted):
        yield f"{', '.join(kept)} restart{'' if kept[1:] else 's'}"
    if again := restarts.remounted(before, after, adopted):
        yield f"these are unmounted, and mounted again: {', '.join(sorted(again))}"
    staying = new.addresses if old.interface == new.interface else ()
    yield from (f"{unit} stops" for unit in old.units if unit not in kept)
    yield from (f"the address {one} is removed" for one in old.addresses if one not in staying)
    yield from (f"{point} is unmounted" for point in before if point not in after)
