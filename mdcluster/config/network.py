"""The `[network]` section of the settings, which says where a port may do without keys or TLS."""

import ipaddress
from contextlib import suppress
from dataclasses import dataclass

from mdcluster.config.address import AddressError, parse_address
from mdcluster.config.errors import InvalidValueError

PRIVATE_MAX = 256


@dataclass(frozen=True, slots=True)
class NetworkSettings:
    private: tuple[str, ...] = ()  # the addresses that, by the administrator's word, are safe

    def is_private(self, host: str) -> bool:
        return is_loopback(host) or host in self.private


def is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def export_without_tls(address: str) -> str:
    return (
        f"without --tls-creds, anyone who reaches {address} can read and write the array; add "
        "--tls-creds=DIRECTORY (EXPORT.md), or, if only trusted hosts can reach that address, add "
        f"{address} to [network] private in the settings"
    )


def parse_private(value: object) -> tuple[str, ...]:
    """Parse single addresses. A subnet is refused, since it would cover hosts that come later."""
    if isinstance(value, list) and len(value) <= PRIVATE_MAX:
        with suppress(AddressError):
            return tuple(map(_parse_host, value))
    raise InvalidValueError(
        f'up to {PRIVATE_MAX} single addresses without ports, like ["10.0.0.1", "fd00::1"]'
    )


def _parse_host(text: object) -> str:
    if not isinstance(text, str):
        raise AddressError("expected a string")
    return parse_address(f"[{text}]" if ":" in text else text).host
