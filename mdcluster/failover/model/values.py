"""Validation of a failover's settings. Each function returns the canonical form; '' stays ''."""

import ipaddress
import re
from typing import Final

from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.errors import RequestError
from mdcluster.formatting import excerpt

NFS_UNIT: Final = "nfs-server.service"
TRIGGER_SUFFIXES: Final = (".timer", ".socket", ".path")
"""The suffixes of the unit types that start a service."""
_VALUE_MAX_BYTES: Final = 200
_SYSTEM_TREES: Final = ("/dev/", "/proc/", "/sys/", "/run/mdcluster/", "/var/lib/mdcluster/")
_SYSTEM_DIRECTORIES: Final = (
    "/",
    "/bin",
    "/boot",
    "/etc",
    "/lib",
    "/run",
    "/sbin",
    "/usr",
    "/var",
    "/var/lib",
)
_UNIT_TYPES: Final = (
    "service",
    "socket",
    "target",
    "timer",
    "path",
    "mount",
    "automount",
    "swap",
    "slice",
)


def _invalid(what: str, text: str, hint: str) -> RequestError:
    return RequestError(Refusal(Code.INVALID, f"invalid {what} '{excerpt(text)}'", hint))


def _check_text(what: str, text: str) -> None:
    if not text.isprintable():
        raise _invalid(what, text, "leave out the control characters")
    if len(text.encode()) > _VALUE_MAX_BYTES:
        raise _invalid(what, text, f"give at most {_VALUE_MAX_BYTES} bytes")


def mount_point(text: str) -> str:
    if not text:
        return ""
    _check_text("mount point", text)
    parts = [part for part in text.split("/") if part not in ("", ".")]
    if not text.startswith("/") or ".." in parts:
        raise _invalid("mount point", text, "give an absolute path without '..', such as /srv/data")
    path = "/" + "/".join(parts)
    if path in _SYSTEM_DIRECTORIES or f"{path}/".startswith(_SYSTEM_TREES):
        raise _invalid("mount point", text, "the host needs it; choose one such as /srv/data")
    return path


def mount_options(text: str) -> str:
    _check_text("mount options", text)
    if " " in text or text.startswith("-"):
        raise _invalid("mount options", text, "write them as in fstab, such as noatime,nodev")
    return text


def are_plain_options(text: str) -> bool:
    """Return whether these mount options can be stored, and are safe in a unit file."""
    is_plain = re.fullmatch(r'[\w=,.:/@+%"-]*', text, re.ASCII) is not None
    return is_plain and len(text) <= _VALUE_MAX_BYTES


def unit(text: str) -> str:
    _check_text("unit", text)
    name = text if "." in text and text.rpartition(".")[2] in _UNIT_TYPES else f"{text}.service"
    if not re.fullmatch(r"\w[\w:.@\\-]*", name, re.ASCII):
        raise _invalid("unit", text, "give the name of a systemd unit, such as nginx.service")
    if not name.endswith((".service", *TRIGGER_SUFFIXES)):
        hint = "only services, timers, sockets and path units can move; name those that it starts"
        raise _invalid("unit", text, hint)
    if name.rpartition(".")[0].endswith("@"):
        raise _invalid("unit", text, "name an instance, such as postgresql@15-main")
    if name == "mdclusterd.service" or name.startswith("mdcluster-activate@"):
        raise _invalid("unit", text, "name only the units that use the array")
    return name


def addresses(text: str) -> tuple[str, ...]:
    """Return each IP address of a comma-separated list once, in canonical form. Raise
    `RequestError` if one is invalid, or lacks its prefix length."""
    return tuple(dict.fromkeys(address(one.strip()) for one in text.split(",") if one.strip()))


def address(text: str) -> str:
    if not text:
        return ""
    try:
        found = ipaddress.ip_interface(text)
    except ValueError:
        raise _invalid("address", text, "give one such as 192.0.2.10/24") from None
    host, network = found.ip, found.network
    if "%" in text:
        raise _invalid("address", text, "name the interface with --interface")
    if "/" not in text or not network.prefixlen:
        example = f"{host}/{24 if host.version == 4 else 64}"
        raise _invalid("address", text, f"add its network's prefix length, as in {example}")
    is_edge = network.num_addresses > 2 and host in (network[0], network[-1])
    if is_edge or host.is_multicast or host.is_unspecified or host.is_loopback:
        raise _invalid("address", text, "give a free host address that clients can reach")
    return found.with_prefixlen


def interface(text: str) -> str:
    if text and not re.fullmatch(r"\w[\w.-]{0,14}", text, re.ASCII):
        raise _invalid("interface", text, "give a name from ip link, such as eth0")
    return text
