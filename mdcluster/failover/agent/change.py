"""The change of a running failover's services, and its undoing.

* `Progress.job.spec` always lists every part that may exist, so a pause or a stop misses none.
  A change first stops the parts that leave, then replaces that list, and then starts the new parts.
* Every step can be repeated, and `Progress.change` is saved first. So the next agent goes on.
* If a part does not stop or start, the same steps lead back to the former services. The mounts that
  were there before the change stay, because somebody may be using them.
"""

import asyncio
from collections.abc import Sequence
from itertools import product
from typing import Final, Protocol

from mdcluster.errors import MdclusterError
from mdcluster.failover.agent.parts import PoolKeeper, Selection, parts_of, require_valid
from mdcluster.failover.host.commands import Commands
from mdcluster.failover.host.host import Host
from mdcluster.failover.host.systemd import SystemdError, stopped_with
from mdcluster.failover.model import restarts
from mdcluster.failover.model.mount_options import chosen_options
from mdcluster.failover.model.mount_order import copy_of
from mdcluster.failover.model.records import Change, Job, Spec
from mdcluster.failover.parts.layers import Layers
from mdcluster.failover.parts.part import PartError, ServicePart
from mdcluster.failover.parts.programs import described
from mdcluster.failover.parts.units import Units
from mdcluster.host.mounts import mounts_of

POLL_S: Final = 0.25
WATCH_S: Final = 5.0
PROBATION_POLLS: Final = 12
"""New units must pass more than this many checks in a row before a change counts as done.

systemd calls a simple unit active before its program has read its configuration.
"""


class Running(PoolKeeper, Protocol):
    def note_own_mounts(self) -> None: ...

    async def report_failure(self, detail: str) -> None: ...

    async def start_parts(self, selection: Selection | None = None) -> list[ServicePart]: ...


class Changer:
    def __init__(self, host: Host, commands: Commands, run: Running) -> None:
        self._host, self._commands, self._run = host, commands, run

    async def change(self, wanted: Job) -> None:
        """Change the running services to those of `wanted`, or finish a change that has begun.

        A change that fails is undone, and its error is recorded. If the new parts do not stop then,
        this raises an error, because the former services cannot be restored.
        """
        if (change := self._run.progress.change) is None:
            try:
                require_valid(self._host, self._run.progress.setup, wanted.spec)
                change = self._planned(wanted)
                leaving = _only_in(change.former, change.target, change.adopted)
                _require_independent_mounts(change.former, leaving.points)
                await self._require_independent_units(change.former, {*leaving.units})
            except PartError as error:
                job = self._run.progress.job._replace(revision=wanted.revision)
                self._run.record(job=job, change_error=str(error))
                return
            self._run.record(change=change)
        steps = asyncio.create_task(self._carry_out(change))
        try:
            await self._watch(self._parts(_staying(change)), until=steps)
        finally:
            steps.cancel()
        steps.result()

    async def _watch(self, parts: Sequence[ServicePart], until: asyncio.Task[None]) -> None:
        """Check `parts` regularly until the task `until` ends, and report their failures.

        A change can take long, as with fsck, and must not hide a fault of the parts that stay.
        """
        while not (await asyncio.wait([until], timeout=WATCH_S))[0]:
            try:
                for part in parts:
                    await part.is_up()
            except SystemdError:
                continue
            except (PartError, OSError) as error:
                await self._run.report_failure(str(error))

    async def _carry_out(self, change: Change) -> None:
        if not change.error:
            try:
                await self._apply(change)
            except (MdclusterError, OSError) as error:
                change = change._replace(error=str(error))
                self._run.record(change=change)
        start_error = await self._undo(change) if change.error else None
        self._run.note_own_mounts()  # Once the command has returned, a new mount is not theirs.
        self._run.record(
            job=self._run.progress.job._replace(revision=change.revision),
            change=None,
            change_error=change.error,
            start_error=start_error or self._run.progress.start_error,
        )

    def _planned(self, wanted: Job) -> Change:
        progress, table = self._run.progress, mounts_of(self._host.root / "proc/self").values()
        # The dry run predicts from the same form of the options.
        options = {str(one.point): chosen_options(one) for one in table}
        present = {
            one.mount_point: options[one.mount_point]
            for one in wanted.spec.mounts
            if one.mount_point in self._host.mount_points(self._device(wanted.spec, one.array))[0]
        }
        adopted = restarts.adopted(_table(progress.job.spec), _table(wanted.spec), present)
        return Change(wanted.revision, progress.job.spec, wanted.spec, tuple(sorted(adopted)))

    async def _require_independent_units(self, spec: Spec, leaving: set[str]) -> None:
        """Raise `PartError` if a stop of the `leaving` units would also stop a unit that stays.

        systemd passes a stop on to the units that require the stopped one.
        """
        staying = {*spec.units} - leaving
        if not (leaving and staying and self._run.progress.setup.runs_units):
            return
        if affected := await stopped_with(self._commands, leaving) & staying:
            cause = f"{min(affected)} would stop, because it requires a unit that is to be dropped"
            raise PartError(f"{cause}; keep that unit, or {_stop_first(spec)}")

    def _device(self, spec: Spec, source: str) -> str:
        return self._host.device(spec.holder(source), self._run.progress.setup)

    async def _apply(self, change: Change) -> None:
        former, target = change.former, change.target
        if self._run.progress.job.spec != target:
            await self._drop(_only_in(former, target, change.adopted))
            await self._close_layers(former, target)
            self._switch_to(target)
        selection = _only_in(target, former, change.adopted)
        await self._await_up(await self._run.start_parts(selection))

    async def _undo(self, change: Change) -> str | None:
        """Stop the parts that the change has added, and start the former ones again.

        Return why the former parts did not start, or None.
        """
        former, target = change.former, change.target
        if self._run.progress.job.spec != former:
            await self._drop(_only_in(target, former, change.adopted))
            self._switch_to(former)
        try:
            await self._run.start_parts(_only_in(former, target, change.adopted))
        except (MdclusterError, OSError) as error:
            return str(error)
        return None

    def _parts(self, selection: Selection) -> list[ServicePart]:
        return parts_of(self._host, self._commands, self._run, selection)

    async def _drop(self, selection: Selection) -> None:
        try:
            async with asyncio.timeout(self._run.progress.setup.timeout_ms / 1000):
                for part in reversed(self._parts(selection._replace(has_layers=False))):
                    await part.drop()
        except TimeoutError:
            raise PartError("the stop has exceeded [failover] timeout_ms") from None

    async def _close_layers(self, former: Spec, target: Spec) -> None:
        """Close the LUKS devices and volume groups on the arrays that the change drops."""
        arrays = tuple(x for x in former.volumes if x.is_array and x.array not in target.arrays)
        if arrays and (layers := tuple(x for x in former.layers if x not in target.layers)):
            spec = Spec(arrays, layers=layers)
            await Layers(self._host, self._commands, self._run.progress.setup, spec).stop()

    def _switch_to(self, spec: Spec) -> None:
        progress = self._run.progress
        devices = tuple(self._host.device(one.array, progress.setup) for one in spec.volumes)
        self._run.record(job=progress.job._replace(spec=spec), devices=devices)

    async def _await_up(self, parts: Sequence[ServicePart]) -> None:
        needed = PROBATION_POLLS if any(isinstance(part, Units) for part in parts) else 0
        passed = 0
        while True:
            passed = passed + 1 if all([await part.is_up() for part in parts]) else 0
            if passed > needed:
                return
            await asyncio.sleep(POLL_S)


def _require_independent_mounts(spec: Spec, leaving: frozenset[str]) -> None:
    """Raise `PartError` if an unmount of the `leaving` points would also unmount one that stays.

    The kernel passes an unmount inside a bind mount on to the same place in the bind mount's
    source.
    """
    staying = sorted({one.mount_point for one in spec.mounts} - leaving)
    for point, bind in product(staying, spec.mounts):
        if (copy := copy_of(spec, point, bind)) in leaving:
            cause = f"unmounting {copy} would also unmount {point}"
            raise PartError(f"{cause}; {_stop_first(spec)}")


def _stop_first(spec: Spec) -> str:
    consequence = ", which shuts down the guests" if spec.runs_guests else ""
    return f"run --failover-stop first{consequence}"


def _table(spec: Spec) -> restarts.Table:
    return {
        x.mount_point: restarts.Source(x.array, x.mount_options, x.is_bind) for x in spec.mounts
    }


def _staying(change: Change) -> Selection:
    """Return the mounts, units and guests that the change leaves alone."""
    former = change.former
    leaving = _only_in(former, change.target, change.adopted)
    points = frozenset(one.mount_point for one in former.mounts) - leaving.points
    units = tuple(unit for unit in former.units if unit not in leaving.units)
    return Selection(False, points, (), units, False, not leaving.has_guests)


def _only_in(spec: Spec, other: Spec, adopted: Sequence[str]) -> Selection:
    """Return the parts of `spec` that cannot keep running through a change to or from `other`.

    These are the parts that `other` lacks or defines differently, and the mounts and units that
    must restart with them. `adopted` has the mount points that are already mounted as the change
    wants them, which therefore count as unchanged.
    """
    ours, theirs = _table(spec), _table(other)
    again = restarts.remounted(ours, theirs, adopted)
    units = spec.units
    if not (restarts_all := restarts.restarts_units(ours, theirs, adopted)):
        units = tuple(unit for unit in units if unit not in other.units)
    kept = other.addresses if spec.interface == other.interface else ()
    mapped = [{one.array for one in x.volumes if one.is_mapped} for x in (spec, other)]
    return Selection(
        has_layers=spec.layers != other.layers or not mapped[0] <= mapped[1],
        points=frozenset(again | (ours.keys() - theirs.keys() - {*adopted})),
        addresses=tuple(address for address in spec.addresses if address not in kept),
        units=units,
        has_guests=(spec.guests, spec.libvirt) != (other.guests, other.libvirt),
        has_programs=restarts_all or described(spec) != described(other),
    )
