"""The ID by which a file shows that it was written since the kernel's last boot."""

from pathlib import Path
from typing import Final

BOOT_ID_FILE: Final = Path("/proc/sys/kernel/random/boot_id")
"""A UUID that the kernel generates at each boot; see random(4)."""


def read_boot_id() -> str:
    return BOOT_ID_FILE.read_text().strip()
