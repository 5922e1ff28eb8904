"""This host's watchdog, which is fed only for as long as the core allows.

Other nodes count this host as fenced a fixed time after its I/O lease ends (see `passive.py`).
These rules make sure that the host has been reset by then:

* Opening, configuring and closing a watchdog each feed it. The device is therefore opened only when
  the core first allows feeding, so that a daemon in a crash loop feeds nothing.
* The clock is read immediately before each feed, and the kernel kills a daemon that stalls in
  between (`watchdog/kill_timer.py`). Feeds run in the event loop, so a hung loop causes a reset.
* A device that would not reset the host, or that stops when its process dies, is refused.
* A pretimeout, which could panic the host long before the reset, is switched off. A device that
  keeps one still fences, so it only draws a warning.
* The magic close, which stops the watchdog, is used only if the incarnation can do no more I/O.
  After any other exit, the host is reset unless a new daemon takes over in time.

The references are Linux's include/uapi/linux/watchdog.h and drivers/watchdog/watchdog_dev.c
(`watchdog_open`, `watchdog_release`).
"""

import asyncio
import errno
import fcntl
import logging
import os
import stat
import struct
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from typing import Protocol

from mdcluster.core.effects import ALWAYS
from mdcluster.core.timing import Timing
from mdcluster.errors import MdclusterError
from mdcluster.fence.watchdog.kill_timer import KillTimer
from mdcluster.fence.watchdog.pretimeout import clear_pretimeout, kept_pretimeout_text
from mdcluster.scheduling.clock import boottime_ms
from mdcluster.scheduling.timers import aligned_delay_s

log = logging.getLogger(__name__)

WATCHDOG_INFO = struct.Struct("=II32s")
TIMEOUT_ARGUMENT = struct.Struct("=i")

WDIOC_GETSUPPORT = 0x80285700  # _IOR('W', 0, struct watchdog_info)
WDIOC_KEEPALIVE = 0x80045705  # _IOR('W', 5, int)
WDIOC_SETTIMEOUT = 0xC0045706  # _IOWR('W', 6, int)
WDIOC_GETTIMEOUT = 0x80045707  # _IOR('W', 7, int)
WDIOF_SETTIMEOUT = 0x0080
WDIOF_MAGICCLOSE = 0x0100
WDIOF_ALARMONLY = 0x0400
WDIOF_KEEPALIVEPING = 0x8000
MAGIC_CLOSE = b"V"
IPMI_ACTION = Path("/sys/module/ipmi_watchdog/parameters/action")

Ioctl = Callable[[int, int, bytes], bytes]


class WatchdogError(MdclusterError):
    """The watchdog device cannot be used."""


class WatchdogPort(Protocol):
    """An open watchdog device. Opening the device starts its timer."""

    def set_up(self) -> None:
        """Set the timeout. Raise `WatchdogError` if the device is unfit for fencing."""

    def feed(self) -> None:
        """Restart the watchdog's timer, or raise `OSError`."""

    def extend(self, timeout_s: int) -> None:
        """Lengthen the timeout to at most `timeout_s`. Raise `OSError` if the device refuses."""

    def close(self, *, stop: bool) -> None:
        """Close the device. `stop` also disarms the watchdog, if its driver allows that."""


class WatchdogDevice:
    """A Linux watchdog device. After `set_up`, its timeout is exactly `timeout_s`."""

    def __init__(self, path: Path, timeout_s: int, ioctl: Ioctl = fcntl.ioctl) -> None:
        self._path = path
        self._timeout_s = timeout_s
        self._ioctl = ioctl
        self.pretimeout_s = 0  # the pretimeout that could not be switched off
        try:
            self._fd = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
        except OSError as error:
            raise WatchdogError(
                f"watchdog {path} cannot be opened: {error.strerror}; check whether another "
                "program (fuser -v) or systemd (RuntimeWatchdogSec) is using it"
            ) from None

    def set_up(self) -> None:
        timeout_s = self._timeout_s
        try:
            reply = self._ioctl(self._fd, WDIOC_GETSUPPORT, bytes(WATCHDOG_INFO.size))
            options, _, name = WATCHDOG_INFO.unpack(reply)
            identity = name.split(b"\0")[0].decode("ascii", "replace")
            if identity == "IPMI":
                options |= _ipmi_options()
            self._check_capabilities(options, identity)
            # This comes first, because the old pretimeout may leave no time of the new timeout.
            clear_pretimeout(partial(self._ioctl, self._fd))
            if options & WDIOF_SETTIMEOUT:
                self._ioctl(self._fd, WDIOC_SETTIMEOUT, TIMEOUT_ARGUMENT.pack(timeout_s))
            (got_s,) = TIMEOUT_ARGUMENT.unpack(
                self._ioctl(self._fd, WDIOC_GETTIMEOUT, bytes(TIMEOUT_ARGUMENT.size))
            )
        except OSError as error:
            raise WatchdogError(
                f"watchdog {self._path}: {error.strerror}; it is not a watchdog, or does not "
                f"support a timeout of {timeout_s} s; change [timing] watchdog_ms"
            ) from None
        if got_s != timeout_s:
            raise WatchdogError(
                f"watchdog {self._path} ({identity}) has a timeout of {got_s} s, not of "
                f"{timeout_s} s: set [timing] watchdog_ms = {got_s * 1000} on all nodes, or use "
                "another watchdog"
            )
        self._keep_pretimeout_off()

    def _keep_pretimeout_off(self) -> None:
        """Call this after each change of the timeout, from which a driver may derive a new one."""
        before_s = self.pretimeout_s
        self.pretimeout_s = clear_pretimeout(partial(self._ioctl, self._fd))
        if self.pretimeout_s and not before_s:
            log.error("%s", kept_pretimeout_text(self.pretimeout_s))

    def _check_capabilities(self, options: int, identity: str) -> None:
        why = ""
        if options & WDIOF_ALARMONLY:
            why = "only raises an alarm and does not reset the host"
        elif not options & WDIOF_MAGICCLOSE:
            why = "stops when the process that feeds it dies (no magic close)"
        elif not options & WDIOF_KEEPALIVEPING:
            why = "cannot be fed by ioctl"
        if why:
            raise WatchdogError(
                f"watchdog {self._path} ({identity}) {why}; use another one, e.g. softdog"
            )

    def feed(self) -> None:
        self._ioctl(self._fd, WDIOC_KEEPALIVE, bytes(TIMEOUT_ARGUMENT.size))

    def extend(self, timeout_s: int) -> None:
        if timeout_s <= self._timeout_s:
            return
        reply = self._ioctl(self._fd, WDIOC_SETTIMEOUT, TIMEOUT_ARGUMENT.pack(timeout_s))
        # Undo the change if the watchdog's driver rounded the timeout up.
        if is_too_long := TIMEOUT_ARGUMENT.unpack(reply)[0] > timeout_s:
            self._ioctl(self._fd, WDIOC_SETTIMEOUT, TIMEOUT_ARGUMENT.pack(self._timeout_s))
        self._keep_pretimeout_off()
        if is_too_long:
            raise OSError(errno.ERANGE, os.strerror(errno.ERANGE))

    def close(self, *, stop: bool) -> None:
        try:
            if stop:
                os.write(self._fd, MAGIC_CLOSE)
        finally:
            os.close(self._fd)


def _ipmi_options() -> int:
    """Return the flags that drivers/char/ipmi/ipmi_watchdog.c implements without advertising."""
    options = WDIOF_SETTIMEOUT | WDIOF_MAGICCLOSE | WDIOF_KEEPALIVEPING
    resets = IPMI_ACTION.read_text().strip() in ("reset", "power_cycle", "power_off")
    return options if resets else options | WDIOF_ALARMONLY


class NoWatchdog:
    may_disarm = True
    pretimeout_s = 0

    def allow(self, until_ms: int) -> None:
        """Do nothing."""

    def extend(self, timeout_ms: int) -> None:
        """Do nothing."""

    def close(self, *, stop: bool) -> None:
        """Do nothing."""


class Watchdog:
    """Feeds a watchdog device from the event loop, until the deadline last given to `allow`."""

    def __init__(
        self,
        open_device: Callable[[], WatchdogPort],
        feed_ms: int,
        clock_ms: Callable[[], int] = boottime_ms,
    ) -> None:
        self._open_device = open_device
        self._feed_interval_s = feed_ms / 1000
        self._clock_ms = clock_ms
        self._device: WatchdogPort | None = None
        self._feed_until_ms = 0
        self._feeding_stopped = False
        self._timer: asyncio.TimerHandle | None = None
        self._kill_timer: KillTimer | None = None

    @property
    def may_disarm(self) -> bool:
        """Whether the watchdog may be stopped, because the core says that no disk I/O can occur."""
        return self._feed_until_ms == ALWAYS

    @property
    def pretimeout_s(self) -> int:
        """The pretimeout that the open device has kept, or 0."""
        return self._device.pretimeout_s if isinstance(self._device, WatchdogDevice) else 0

    def allow(self, until_ms: int) -> None:
        """Allow feeding the watchdog until `until_ms` (`boottime_ms`).
        The first call with a future time opens the device, or raises `WatchdogError`."""
        self._feed_until_ms = until_ms
        if self._device is None and self._clock_ms() < until_ms:
            self._start()
        elif self._feeding_stopped:
            self._feed()

    def extend(self, timeout_ms: int) -> None:
        """Lengthen the watchdog's timeout, but only while feeding is allowed, as this feeds it."""
        if self._device is None:
            return
        try:
            with self._permission() as may_feed:
                if may_feed:
                    self._device.extend(timeout_ms // 1000)
        except OSError as error:
            log.warning(
                "the watchdog takes no timeout of %d s (%s), so the next daemon has only "
                "watchdog_ms to start",
                *(timeout_ms // 1000, error.strerror),
            )

    def _permission(self) -> AbstractContextManager[bool]:
        """Return the context for a call that feeds the device. It tells whether that is allowed."""
        if self._kill_timer is None:
            try:
                self._kill_timer = KillTimer(self._clock_ms)
            except OSError as error:
                raise WatchdogError(
                    f"the watchdog needs a kernel timer: {error.strerror}; raise the daemon's "
                    "limit of pending signals (LimitSIGPENDING)"
                ) from None
        return self._kill_timer.before(self._feed_until_ms)

    def _start(self) -> None:
        with self._permission() as may_feed:
            if not may_feed:
                return
            port = self._open_device()
            try:
                port.set_up()
            except WatchdogError:
                port.close(stop=self.may_disarm)
                raise
        self._device = port
        self._feed_periodically()

    def _feed_periodically(self) -> None:
        loop = asyncio.get_running_loop()
        delay_s = aligned_delay_s(loop.time(), self._feed_interval_s)
        self._timer = loop.call_later(delay_s, self._feed_periodically)
        self._feed()

    def _feed(self) -> None:
        if self._device is None:
            return
        try:
            with self._permission() as may_feed:
                if may_feed:
                    self._device.feed()
        except OSError as error:
            log.error("the watchdog cannot be fed: %s", error.strerror or error)
            return
        self._log_feeding_change(starved=not may_feed)

    def _log_feeding_change(self, *, starved: bool) -> None:
        if starved != self._feeding_stopped:
            self._feeding_stopped = starved
            if starved:
                log.critical(
                    "stopped feeding the watchdog: the I/O lease has expired; this host will be "
                    "reset unless the lease is renewed in time"
                )
            else:
                log.warning("the watchdog is fed again")

    def close(self, *, stop: bool) -> None:
        """Stop feeding. Unless `stop` disarms the watchdog, the host is reset if none resumes."""
        if self._timer is not None:
            self._timer.cancel()
        if self._kill_timer is not None:
            self._kill_timer.close()
            self._kill_timer = None
        if self._device is not None:
            self._device.close(stop=stop)
            self._device = None


def configured_watchdog(path: Path | None, timing: Timing) -> Watchdog | NoWatchdog:
    """Return the configured watchdog, unopened. Raise `WatchdogError` if the device is missing."""
    if path is None:
        return NoWatchdog()
    try:
        is_device = stat.S_ISCHR(path.stat().st_mode)
    except OSError as error:
        raise WatchdogError(
            f"watchdog {path}: {error.strerror}; load its driver (softdog will do; name it in "
            "/etc/modules-load.d), or correct [fence] watchdog"
        ) from None
    if not is_device:
        raise WatchdogError(f"watchdog {path} is not a character device; correct [fence] watchdog")
    timeout_s = timing.watchdog_ms // 1000
    return Watchdog(lambda: WatchdogDevice(path, timeout_s), timing.watchdog_feed_ms)
