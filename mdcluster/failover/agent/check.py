"""The check that this host can run a failover, and that nothing else starts its parts."""

import os
import re
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Final

from mdcluster.failover.host import systemd
from mdcluster.failover.host.cgroups import unified_hierarchy
from mdcluster.failover.host.host import Host
from mdcluster.failover.host.interpreters import interpreter_problems, is_executable
from mdcluster.failover.model.names import is_trigger, mount_unit_name, spec_problems
from mdcluster.failover.model.records import (
    MAPPER,
    Blocker,
    Hazard,
    HostSetup,
    Problem,
    Spec,
    VolumeSpec,
)
from mdcluster.failover.parts.address import FloatingAddress
from mdcluster.failover.parts.layer_check import layer_obstacles, layer_problems
from mdcluster.failover.parts.part import PartError
from mdcluster.host.blockdev import read_attribute
from mdcluster.host.mounts import unescape
from mdcluster.scheduling.workers import IoTimeoutError

_STARTERS: Final = ("WantedBy", "RequiredBy", "BoundBy", "UpheldBy", "TriggeredBy")
_BOOT_TARGETS: Final = {"default.target", "multi-user.target", "graphical.target", "basic.target"}
_FILES_DEADLINE_MS: Final = 20_000


async def host_problems(
    host: Host, setup: HostSetup, spec: Spec, running: Sequence[Spec], *, only_fatal: bool = False
) -> list[str]:
    """Return this host's problems with running the failover `spec`, each with advice on its cure.

    `running` has the failovers that run on this host. With `only_fatal`, return only the problems
    that would make a start fail. Only then does the check also cover the start program's
    interpreter, a missing Clevis for LUKS, and LVM's activation filter.
    """
    if invalid := [*spec_problems(spec, setup)]:
        return invalid

    async def in_thread(problems: Iterable[Problem]) -> list[Problem]:
        return await host.check_threads.run(spec.name, _FILES_DEADLINE_MS, lambda: [*problems])

    found: list[Problem] = []
    try:
        found += await in_thread(_file_problems(host, setup, spec, running))
        # `--failover` only warns of a missing interpreter, since other hosts may run the failover.
        # That of the stop program keeps nothing from starting, so it must not refuse a move.
        if only_fatal:
            found += await in_thread(map(Blocker, interpreter_problems(setup.start_program)))
            obstacles = await layer_obstacles(host.commands_of("agent").run, host.root, spec)
            found += map(Blocker, obstacles)
        if spec.address and not setup.is_embedded:
            found += await in_thread(_address_problems(host, spec, running))
        is_running = any(one.name == spec.name for one in running)
        found += [text async for text in layer_problems(host, setup, spec, is_running=is_running)]
        if setup.has_systemd and not only_fatal:  # Every move would wait for this slow search.
            found += [text async for text in _boot_hazards(host, setup, spec)]
        if setup.has_systemd:
            found += [text async for text in _systemd_problems(host, setup, spec)]
    except (systemd.SystemdError, OSError) as error:
        found.append(Blocker(f"the check has failed: {error}; try again"))
    except IoTimeoutError:
        found.append(Blocker("the check hangs on a mount point or program; see the kernel log"))
    return [one.text for one in found if isinstance(one, Blocker) or not only_fatal]


async def address_claims(host: Host, setup: HostSetup, spec: Spec) -> list[str]:
    """Return a finding for each of the failover's addresses for which another host answers."""
    if not spec.address or setup.is_embedded or any(spec_problems(spec, setup)):
        return []
    found = []
    for address in spec.addresses:
        probe = FloatingAddress(host.network, address, spec.interface).claimant
        with suppress(OSError, PartError, IoTimeoutError):
            if mac := await host.check_threads.run(spec.name, _FILES_DEADLINE_MS, probe):
                risk = "so clients may reach either host"
                found.append(f"the host {mac} already answers for {address}, {risk}")
    return found


def _file_problems(
    host: Host, setup: HostSetup, spec: Spec, running: Sequence[Spec]
) -> Iterator[Problem]:
    for path in sorted({setup.start_program, setup.stop_program} - {""}):
        if not is_executable(path):
            yield Blocker(f"{path} is not an executable file; install it, or correct [failover]")
    known = {x.mount_point for one in (spec, *running) if one.name == spec.name for x in one.mounts}
    for volume in () if setup.is_embedded else spec.volumes:
        yield from _fstab_problems(host, volume, host.device(volume.array, setup))
        if volume.mount_point:
            device = host.device(spec.holder(volume.array), setup)
            yield from _mount_problems(host, volume, device, known)


def _fstab_problems(host: Host, volume: VolumeSpec, device: str) -> Iterator[Problem]:
    for line in read_attribute(host.root, "etc/fstab").splitlines():
        source, point, _, options, *_ = *map(unescape, line.split()), "", "", "", ""
        is_ours = source in (device, _alias(volume)) and not volume.is_bind
        is_ours |= os.path.normpath(point) == volume.mount_point
        is_manual = "noauto" in options.split(",") and "x-systemd.automount" not in options
        if is_ours and not is_manual and not source.startswith("#"):
            yield Hazard(
                f"/etc/fstab mounts {point}; remove that line, and run systemctl daemon-reload"
            )


def _alias(volume: VolumeSpec) -> str:
    """Return the symbolic link by which /etc/fstab may name the volume's device: /dev/md/NAME for
    an array, or /dev/GROUP/VOLUME for a logical volume.

    For a partition (NAME/N) or a bind mount (its source path), return `volume.array` unchanged.
    """
    if volume.is_array:
        return f"/dev/md/{volume.array}"
    if not volume.is_mapped:
        return volume.array
    name = volume.array.removeprefix(MAPPER)
    return "/dev/" + "-".join(part.replace("-", "/") for part in name.split("--"))


def _mount_problems(
    host: Host, volume: VolumeSpec, device: str, known: set[str]
) -> Iterator[Problem]:
    """Yield this host's problems with mounting `device` on the volume's mount point.

    `known` has the failover's mount points, before and after the change that is being checked. If
    the device is mounted on one of those, then being mounted already is not a problem.
    """
    point, (own, others) = volume.mount_point, host.mount_points(device)
    path, unit_file = host.root / point[1:], f"etc/systemd/system/{mount_unit_name(point)}"
    if os.path.lexists(host.root / unit_file):
        yield Hazard(
            f"/{unit_file} also defines {point}; remove it, and run systemctl daemon-reload"
        )
    if point in others:
        yield Blocker(f"another file system is mounted on {point}; unmount it")
    elif point in own:
        return
    elif own and own.isdisjoint(known):
        yield Blocker(
            f"{volume.array} is mounted on {min(own)}; unmount it, or use that mount point"
        )
    elif os.path.realpath(path) != str(path):
        yield Blocker(f"{point} leads through a symbolic link; use {os.path.realpath(path)}")
    elif not (volume.is_bind or next(x for x in (path, *path.parents) if x.exists()).is_dir()):
        yield Blocker(f"{point} is not a directory; choose another mount point")


def _address_problems(host: Host, spec: Spec, running: Sequence[Spec]) -> Iterator[Problem]:
    floating = {text.partition("/")[0] for one in running for text in one.addresses}
    for text in spec.addresses:
        address = FloatingAddress(host.network, text, spec.interface)
        if address.present() and text.partition("/")[0] not in floating:
            yield Hazard(
                f"this host already has the address {text}; remove it, or choose a free one"
            )
        try:
            address.wanted()
        except PartError as error:
            yield Blocker(str(error))


async def _boot_hazards(host: Host, setup: HostSetup, spec: Spec) -> AsyncIterator[Problem]:
    units = spec.units if setup.runs_units else ()
    for unit in (*(f"mdcluster-activate@{array}.service" for array in spec.arrays), *units):
        if starter := await _boot_starter(host, unit):
            how = "" if starter == unit else f" through {starter}"
            cure = f"run systemctl disable {starter}"
            if starter != unit and starter.endswith(".mount"):
                cure = "remove that mount from /etc/fstab, and run systemctl daemon-reload"
            yield Hazard(f"{unit} starts at boot{how}; {cure}")


async def _systemd_problems(host: Host, setup: HostSetup, spec: Spec) -> AsyncIterator[Problem]:
    units = spec.units if setup.runs_units else ()
    if not units:
        return
    if unified_hierarchy(host) is None:
        yield Hazard("units cannot be frozen here; boot with systemd.unified_cgroup_hierarchy=1")
    has_array = not spec.name or (host.root / host.device(spec.name, setup)[1:]).exists()
    names = "LoadState", "ActiveState", "Type", "RemainAfterExit", "ExecStart", "ConsistsOf"
    for name, found in (await systemd.show_shared(host, units, *names, "After")).items():
        # The drop-ins of a failover's present settings have an order of their own.
        is_new = not systemd.has_drop_in(host, name)
        for later in units[units.index(name) + 1 :] if is_new else ():
            if later in found["After"].split() and not is_trigger(later):
                yield Hazard(f"{name} starts after {later}; name {later} first")
        for text in _unit_problems(name, found):
            yield text
        if found["ActiveState"] == "active" and not has_array:
            yield Hazard(f"{name} runs here without {spec.name}; run systemctl stop {name}")


def _unit_problems(name: str, unit: systemd.Properties) -> Iterator[Problem]:
    if unit["LoadState"] == "not-found":
        yield Blocker(f"there is no unit {name}; install it, or correct --unit")
    elif unit["LoadState"] != "loaded":
        yield Blocker(
            f"{name} cannot be started ({unit['LoadState']}); see systemctl status {name}"
        )
    elif unit["Id"] != name:
        yield Hazard(f"{name} is an alias; name {unit['Id']} instead")
    elif re.search(r"path=(\S*/)?true ", unit["ExecStart"]):
        parts = unit["ConsistsOf"] or "those"
        yield Hazard(
            f"{name} only groups other units, and hides their failures; name {parts} instead"
        )
    elif (unit["Type"], unit["RemainAfterExit"]) == ("oneshot", "no"):
        cure = "if a timer runs it, name the timer instead; otherwise give it RemainAfterExit=yes"
        yield Blocker(f"{name} ends at once, which counts as a failure; {cure}")


async def _boot_starter(host: Host, unit: str) -> str | None:
    """Return the unit whose start at boot also starts `unit`, or None if a boot does not start it.

    The result is `unit` itself if that is enabled. Dependencies from systemd's generators count
    too.
    """
    starters, seen = {unit: unit}, {unit}  # The values are the last units that are not targets.
    while starters:
        shown = await systemd.show_shared(host, [*starters], "UnitFileState", *_STARTERS)
        below, starters = starters, {}
        for name, found in shown.items():
            parents = systemd.related_units(found, _STARTERS)
            if parents & _BOOT_TARGETS or (name == unit and found["UnitFileState"] == "enabled"):
                return below[name]
            for parent in sorted(parents - seen):
                starters[parent] = below[name] if parent.endswith(".target") else parent
            seen |= parents
    return None
