"""A watchdog's pretimeout, which is an interrupt some seconds before the reset.

HPE's driver has one of 9 s by default, and answers it with a panic (`hpwdt_pretimeout` in
drivers/watchdog/hpwdt.c). With a timeout of 10 s, one second without a feed would take the host
down. The driver also stops its timer then, so the host would not even be reset.
"""

import struct
from collections.abc import Callable
from contextlib import suppress
from typing import Final

WDIOC_SETPRETIMEOUT: Final = 0xC0045708  # _IOWR('W', 8, int)
WDIOC_GETPRETIMEOUT: Final = 0x80045709  # _IOR('W', 9, int)
_SECONDS: Final = struct.Struct("=i")


def clear_pretimeout(ioctl: Callable[[int, bytes], bytes]) -> int:
    """Switch the pretimeout off, and return the seconds that the device keeps nevertheless.

    This can feed the watchdog. `WDIOF_PRETIMEOUT` is no guide, because IPMI's driver has a
    pretimeout without that flag.
    """
    kept_s = 0
    with suppress(OSError):  # A driver that does not know the first call has no pretimeout.
        (kept_s,) = _SECONDS.unpack(ioctl(WDIOC_GETPRETIMEOUT, _SECONDS.pack(0)))
        if kept_s:
            ioctl(WDIOC_SETPRETIMEOUT, _SECONDS.pack(0))
            (kept_s,) = _SECONDS.unpack(ioctl(WDIOC_GETPRETIMEOUT, _SECONDS.pack(0)))
    return kept_s


def kept_pretimeout_text(kept_s: int) -> str:
    return (
        f"the watchdog keeps a pretimeout of {kept_s} s, so a short stall or a crash of the daemon "
        f"can panic this host {kept_s} s before watchdog_ms ends; load its driver with "
        "pretimeout=0, or use another watchdog"
    )
