"""Validation and escaping of a failover's names, which come from the network."""

import ipaddress
import os
import re
from collections.abc import Iterator
from itertools import filterfalse
from typing import Final

from mdcluster.core.model.failover import LayerKind
from mdcluster.failover.model.guests import is_guest_name
from mdcluster.failover.model.records import MAPPER, HostSetup, Spec, VolumeSpec
from mdcluster.failover.model.values import TRIGGER_SUFFIXES, are_plain_options

AGENT_UNIT: Final = "mdcluster-failover.service"
DAEMON_UNIT: Final = "mdclusterd.service"
EVACUATION_UNIT: Final = "mdcluster-evacuate.service"
_OWN_UNITS: Final = AGENT_UNIT, DAEMON_UNIT, EVACUATION_UNIT
_UNIT_TYPES: Final = "service|socket|timer|path|mount|target|automount|swap|device|slice|scope"
_UNIT_CHARS: Final = r"(?:[\w:.-]|\\x[0-9a-f]{2})"
_UNIT: Final = re.compile(
    rf"\w{_UNIT_CHARS}*(@{_UNIT_CHARS}+)?\.(service|timer|socket|path)", re.ASCII
)
"""The unit names that a failover may have. Units of other types start services that the agent would
not know, and so would not freeze."""
_UNIT_CHARS_MAX: Final = 250
_SYSTEM_DIRECTORY: Final = re.compile(
    r"/(|etc|usr|run|var|var/lib|(usr/)?(s?bin|lib|lib64))"
    r"|/(proc|sys|dev|run/systemd|(run|var/lib)/mdcluster)(/.*)?"
)


def full_unit_name(unit: str) -> str:
    return unit if re.search(rf"\.({_UNIT_TYPES})\Z", unit) else f"{unit}.service"


def mount_unit_name(point: str) -> str:
    return f"{_escaped(point.strip('/'))}.mount"


def is_trigger(unit: str) -> bool:
    return unit.endswith(TRIGGER_SUFFIXES)


def is_movable_service(unit: str) -> bool:
    return unit.endswith(".service") and unit not in _OWN_UNITS


def template_of(unit: str) -> str:
    """Return a@.service for a@1.service. Any other name stays as it is."""
    return re.sub(r"@.*\.", "@.", unit)


def options_of(volume: VolumeSpec) -> str:
    """Return the options for mount(8)."""
    return ",".join(filter(None, ("bind" if volume.is_bind else "", volume.mount_options)))


def luks_unit_name(name: str) -> str:
    return f"systemd-cryptsetup@{_escaped(name)}.service"


def luks_units(spec: Spec) -> list[str]:
    return [luks_unit_name(one.name) for one in spec.layers if one.kind is LayerKind.LUKS]


def _escaped(text: str) -> str:
    """Escape a part of a unit's name as `systemd-escape` does."""
    name = re.sub(rb"^\.|[^\w:./]", lambda x: rb"\x%02x" % x[0][0], os.fsencode(text))
    return name.decode().replace("/", "-")


def spec_problems(spec: Spec, setup: HostSetup) -> Iterator[str]:
    """Yield a problem for each invalid name in the failover, and for each service that this host's
    setup cannot run. A failover with such a problem must not reach a unit file or a command."""
    for volume in spec.volumes:
        yield from _volume_problems(volume)
        if volume.is_bind and not (
            _is_plain_path(volume.array) and spec.file_system_of(volume.array)
        ):
            yield f"{volume.array!r} cannot be bound; it must be a plain path on a file system"
    yield from _layer_problems(spec, setup)
    for unit in spec.units:
        if not _UNIT.fullmatch(unit) or len(unit) > _UNIT_CHARS_MAX:
            yield f"{unit!r} is not a service, timer, socket or path unit; name those instead"
        elif unit in _OWN_UNITS:
            yield f"{unit} must run on every node; leave it out"
    for address in filterfalse(_is_host_address, spec.addresses):
        yield f"{address!r} is not a host's address with a prefix; write it as 192.0.2.10/24"
    if not re.fullmatch(r"(\w[\w.-]{0,14})?", spec.interface, re.ASCII):
        yield f"{spec.interface!r} is not the name of an interface; see ip link"
    for guest in spec.guests:
        if not is_guest_name(guest):
            yield f"{guest!r} is not the name of a guest; see virsh list --all"
    if setup.start_program:
        return
    programs = "set [failover] start_program and stop_program"
    if spec.units and not setup.has_systemd:
        yield f"systemd does not run this daemon, so it cannot start units; {programs}"
    if setup.is_embedded and (spec.address or any(one.mount_point for one in spec.volumes)):
        yield f"mounts and addresses need the kernel driver; use it, or {programs}"


def _layer_problems(spec: Spec, setup: HostSetup) -> Iterator[str]:
    mapped = (one.array.removeprefix(MAPPER) for one in spec.volumes if one.is_mapped)
    for name in (*(layer.name for layer in spec.layers), *mapped):
        if not re.fullmatch(r"\w[\w.+-]{0,126}", name, re.ASCII):
            yield f"{name!r} cannot be a volume's name; use only letters, digits and . _ + -"
    if spec.layers and setup.is_embedded:
        yield "LVM and LUKS need the kernel driver; use it"
    elif luks_units(spec) and not setup.has_systemd:
        yield "systemd does not run this daemon, so it cannot open LUKS; use mdclusterd.service"


def _volume_problems(volume: VolumeSpec) -> Iterator[str]:
    array, point, options = volume
    if not (array.startswith("/") or re.fullmatch(r"\w[\w.:+-]{0,63}(/\d{1,3})?", array, re.ASCII)):
        yield f"{array!r} is not the name of an array; see mdcadm --detail --scan"
    if _SYSTEM_DIRECTORY.fullmatch(point):
        yield f"the host itself needs {point}; choose another mount point"
    elif point and not _is_plain_path(point):
        yield f"{point!r} cannot be a mount point; use a short absolute path, such as /srv/data"
    is_plain = are_plain_options(options)
    if not is_plain or {"bind", "rbind", "move", "remount", "loop"} & {*options.split(",")}:
        yield f"{options!r} are not a file system's options; write them as noatime,nodev"


def _is_plain_path(path: str) -> bool:
    return (
        path.isprintable()
        and re.fullmatch(r"""(/[^/\\"']+)+""", path) is not None
        and path == os.path.normpath(path).strip()
        and len(mount_unit_name(path)) <= _UNIT_CHARS_MAX
    )


def _is_host_address(text: str) -> bool:
    try:
        ip = ipaddress.ip_interface(text).ip
    except ValueError:
        return False
    is_special = ip.is_multicast or ip.is_unspecified or ip.is_loopback
    return "/" in text and "%" not in text and not is_special
