"""The `[metrics]` section of the settings."""

import ipaddress
import re
from contextlib import suppress
from dataclasses import dataclass

from mdcluster.config.address import Address
from mdcluster.config.errors import InvalidValueError


@dataclass(frozen=True, slots=True)
class MetricsSettings:
    listen: Address | None = None


def parse_listen(value: object) -> Address | None:
    """Parse `[metrics] listen`, which needs a port and may be a wildcard such as 0.0.0.0."""
    if value == "":
        return None
    pattern = r"(\[[0-9a-fA-F:]+\]|[0-9.]+|localhost):([0-9]{1,5})"
    found = re.fullmatch(pattern, value) if isinstance(value, str) else None
    if found and 0 < int(found[2]) <= 65535:
        host = "127.0.0.1" if found[1] == "localhost" else found[1].strip("[]")
        with suppress(ValueError):
            return Address(str(ipaddress.ip_address(host)), int(found[2]))
    raise InvalidValueError('an IP address and a port, like "127.0.0.1:17947" or "[::1]:17947"')
