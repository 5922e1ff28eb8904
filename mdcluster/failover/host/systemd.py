"""Queries to systemd, and the runtime unit files that tie a failover's units to its owner."""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from mdcluster.errors import MdclusterError
from mdcluster.failover.host.commands import Commands
from mdcluster.failover.host.directory_watch import DirectoryWatch
from mdcluster.failover.host.host import Host
from mdcluster.failover.model.names import (
    DAEMON_UNIT,
    EVACUATION_UNIT,
    is_movable_service,
    is_trigger,
    luks_units,
    mount_unit_name,
    options_of,
    spec_problems,
)
from mdcluster.failover.model.records import HostSetup, Spec, Trigger
from mdcluster.host.files import Sync, replace_file

_HEADER: Final = "# Written by mdclusterd --run-failover.\n[Unit]\n"
_DROP_IN: Final = "mdcluster-failover.conf"

Properties = dict[str, str]


class SystemdError(MdclusterError):
    """A call of systemctl has failed. That does not mean that any unit has failed or stopped."""


async def show(commands: Commands, units: Sequence[str], *names: str) -> dict[str, Properties]:
    done = await commands.run("systemctl", "show", f"--property=Id,{','.join(names)}", "--", *units)
    blocks = done.output.strip().split("\n\n")
    if done.code or len(blocks) != len(units):
        raise SystemdError(f"systemctl show has failed: {done.summary}")
    return {
        unit: dict.fromkeys(names, "") | dict(x.partition("=")[::2] for x in block.splitlines())
        for unit, block in zip(units, blocks, strict=True)
    }


async def show_shared(host: Host, units: Sequence[str], *names: str) -> dict[str, Properties]:
    """Return the properties `names` of each unit. Failovers that ask for the same properties share
    one call of `systemctl show`."""
    commands = host.commands_of("agent")
    return await host.unit_queries.ask(names, units, lambda many: show(commands, many, *names))


async def stopped_with(commands: Commands, units: set[str]) -> set[str]:
    """Return these units, and all to which systemd passes on their stop."""
    found, kinds = set[str](), ("RequiredBy", "RequisiteOf", "BoundBy", "ConsistsOf")
    while new := units - found:
        found |= new
        shown = await show(commands, sorted(new), *kinds)
        units = {name for unit in shown.values() for name in related_units(unit, kinds)}
    return found


async def triggers_of(host: Host, units: Iterable[str]) -> tuple[Trigger, ...]:
    """Return the services that the timer, socket and path units among `units` start."""
    if not (triggers := sorted({*filter(is_trigger, units)})):
        return ()
    found = []
    for name, unit in (await show_shared(host, triggers, "Triggers", "Accept")).items():
        services = related_units(unit, ["Triggers"])
        if unit["Accept"] == "yes":
            services = {f"{name.rpartition('.')[0].partition('@')[0]}@.service"}
        found += [Trigger(name, one) for one in sorted(services) if is_movable_service(one)]
    return tuple(found)


def related_units(unit: Properties, kinds: Iterable[str]) -> set[str]:
    # systemctl quotes a name that has a backslash.
    words = " ".join(unit[kind] for kind in kinds).replace("\\\\", "\\").split()
    return {word.strip('"') for word in words}


def has_ended(unit: Properties) -> bool:
    """Return whether the unit is inactive or failed, and systemd has no job for it.

    A unit in the middle of a restart has not ended: it has a job, or counts as activating.
    """
    return unit["ActiveState"] in ("inactive", "failed") and unit["Job"] in ("", "0")


def has_drop_in(host: Host, unit: str) -> bool:
    return (host.root / f"run/systemd/system/{unit}.d" / _DROP_IN).exists()


async def is_stopping(commands: Commands) -> bool:
    """Return whether the host has been told to reboot or power off."""
    return (await commands.run("systemctl", "is-system-running")).output.strip() == "stopping"


async def is_shutting_down(commands: Commands) -> bool:
    """Return whether a shutdown of the host has reached the failovers' units and guests.

    They keep running until the evacuation of the guests has ended.
    """
    if not await is_stopping(commands):
        return False
    try:
        shown = await show(commands, [EVACUATION_UNIT], "ActiveState")
    except SystemdError:
        return True
    return shown[EVACUATION_UNIT]["ActiveState"] not in ("active", "deactivating")


def watch_units(root: Path, on_change: Callable[[], None]) -> None:
    """Call back when any unit starts or ends. systemd does not promise this, so also poll."""
    DirectoryWatch(on_change).add([root / "run/systemd/units"])


class UnitFiles:
    """Writes the failovers' mount units and drop-ins to /run/systemd/system.

    Every candidate installs them in advance, so that a move need not wait for systemd's slow
    reload.
    """

    def __init__(self, host: Host) -> None:
        self._host = host
        self._directory = host.root / "run/systemd/system"
        self._reload_due = host.mailbox.directory / "reload-due"
        self._lock = asyncio.Lock()

    async def install(self, specs: Iterable[Spec], setup: HostSetup) -> None:
        """Write the unit files of the failovers in `specs`, remove those of all others, and reload
        systemd if needed. A failover that is invalid with this host's settings (`setup`) loses its
        files too."""
        async with self._lock:
            wanted, present = await self._wanted(specs, setup), self._present()
            if present != wanted:
                only_adds = present.items() <= wanted.items() and not self._reload_due.exists()
                self._reload_due.touch()
                for path in present.keys() - wanted.keys():
                    path.unlink()
                for path, text in wanted.items() - present.items():
                    path.parent.mkdir(exist_ok=True)
                    replace_file(path, text.encode(), Sync.NOTHING, staged_name=".mdcluster.new")
                if only_adds and await self._are_loaded(wanted.keys() - present.keys()):
                    self._reload_due.unlink()
            if self._reload_due.exists():
                done = await self._host.commands_of("agent").run("systemctl", "daemon-reload")
                if done.code:
                    raise SystemdError(f"systemctl daemon-reload has failed: {done.summary}")
                self._reload_due.unlink()

    async def has_installed(self, spec: Spec, setup: HostSetup) -> bool:
        """Return whether systemd has this failover's files, without looking at those of others."""
        async with self._lock:
            try:
                wanted = (await self._wanted([spec], setup)).items()
                is_written = all(path.read_text(errors="replace") == text for path, text in wanted)
            except OSError:
                return False
            return is_written and not self._reload_due.exists()

    async def _are_loaded(self, paths: Iterable[Path]) -> bool:
        """Return whether systemd already uses these new files, so that no reload is needed.

        systemd reads a unit's files when the unit is first needed. So only a unit that was loaded
        before needs a reload, whose time grows with all units and devices of the host.
        """
        units = {x: x.parent.stem if x.name == _DROP_IN else x.name for x in paths}
        kinds, commands = ("FragmentPath", "DropInPaths"), self._host.commands_of("agent")
        try:
            shown = await show(commands, sorted(units.values()), *kinds, "NeedDaemonReload")
        except SystemdError:
            return False
        return all(
            str(path) in related_units(shown[unit], kinds)
            and shown[unit]["NeedDaemonReload"] == "no"
            for path, unit in units.items()
        )

    async def _wanted(self, specs: Iterable[Spec], setup: HostSetup) -> dict[Path, str]:
        valid = [spec for spec in specs if spec.volumes and not any(spec_problems(spec, setup))]
        units = (unit for spec in valid if setup.runs_units for unit in spec.units)
        triggers = await triggers_of(self._host, units)
        return {
            self._directory / name: _HEADER + "".join(f"{x}\n" for x in lines).replace("%", "%%")
            for spec in valid
            for name, lines in self._files(spec, setup, triggers)
        }

    def _present(self) -> dict[Path, str]:
        found = {}
        for path in (*self._directory.glob("*.mount"), *self._directory.glob(f"*.d/{_DROP_IN}")):
            with suppress(OSError):
                found[path] = path.read_text(errors="replace")
        return {path: text for path, text in found.items() if text.startswith(_HEADER)}

    def _files(
        self, spec: Spec, setup: HostSetup, triggers: Sequence[Trigger]
    ) -> Iterator[tuple[str, list[str]]]:
        permit = f"AssertPathExists={self._host.permit(spec)}"
        # With Requires=, a restart of the daemon would stop the units.
        common_order = [f"After={DAEMON_UNIT}", f"Before={EVACUATION_UNIT}"]
        order, asserts = [*common_order], [permit]
        for unit in luks_units(spec):
            # `Layers` closes the device. The timeout ends a question for the passphrase.
            yield f"{unit}.d/{_DROP_IN}", [permit, "[Service]", "ExecStop=", "TimeoutStartSec=90"]
        for volume in () if setup.is_embedded else spec.mounts:
            point, what = volume.mount_point, self._host.device(volume.array, setup)
            kind = "bind mount of" if volume.is_bind else "array"
            lines = [f"Description=mdcluster: {kind} {volume.array}", permit, *common_order]
            lines += ["StartLimitIntervalSec=0"]  # The writer limits the tries.
            # By default a local mount comes before the daemon, which would make a cycle.
            lines += ["DefaultDependencies=no", "Conflicts=umount.target"]
            lines += ["Before=umount.target", "[Mount]"]
            # The recovery of a log can take longer than any timeout.
            lines += ["TimeoutSec=infinity", f"Where={point}", f"Options={options_of(volume)}"]
            yield mount_unit_name(point), [*lines, f"What={what}"]
            order.append(f"After={mount_unit_name(point)}")
            asserts.append(f"AssertPathIsMountPoint={point}")
        if setup.runs_units:
            for unit, lines in _unit_orders(spec.units, triggers):
                yield f"{unit}.d/{_DROP_IN}", [*asserts, *order, *lines]


def _unit_orders(
    units: Sequence[str], triggers: Sequence[Trigger]
) -> Iterator[tuple[str, list[str]]]:
    """Yield each of `units`, and each service that they trigger, with its lines for a drop-in.

    The lines start a unit after those before it in `units`. Sockets, triggers of a listed service,
    and services that are not in `units` get no such order.
    """
    for at, unit in enumerate(units):
        services = {one.service for one in triggers if one.unit == unit}
        # A trigger comes before its own service, and a socket often before its clients too.
        is_early = unit.endswith(".socket") or not services.isdisjoint(units)
        lines = [f"After={earlier}" for earlier in (() if is_early else units[:at])]
        if is_trigger(unit):  # By default it comes before the daemon, as a local mount does.
            lines += ["DefaultDependencies=no", "Conflicts=shutdown.target"]
            lines += ["Before=shutdown.target", "After=time-sync.target"]
        yield unit, lines
        yield from ((service, []) for service in sorted(services.difference(units)))
