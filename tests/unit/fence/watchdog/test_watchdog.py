"""Opening, feeding and stopping the watchdog. It is fed only while the core permits that."""

import asyncio
import errno
import os
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest

from mdcluster.core.effects import ALWAYS
from mdcluster.core.timing import Timing
from mdcluster.daemon.frontend import Frontend
from mdcluster.fence.watchdog import device as wd
from mdcluster.fence.watchdog.device import NoWatchdog, Watchdog, WatchdogDevice, WatchdogError
from mdcluster.fence.watchdog.kill_timer import KillTimer, TimerSpec
from mdcluster.fence.watchdog.pretimeout import WDIOC_GETPRETIMEOUT, WDIOC_SETPRETIMEOUT
from tests.unit.limits import LIMIT_S

FEED_MS = 5


class Clock:
    def __init__(self) -> None:
        self.now_ms = 1000

    def __call__(self) -> int:
        return self.now_ms


class FakeDevice:
    """A watchdog device that logs each open, feed and close."""

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self.log: list[str] = []
        self.fed = asyncio.Event()
        self.feed_error: OSError | None = None
        self.fails_set_up = False

    def open(self) -> FakeDevice:
        self.log.append("open")
        return self

    def set_up(self) -> None:
        if self.fails_set_up:
            raise WatchdogError("it is of no use")

    def feed(self) -> None:
        if self.feed_error is not None:
            raise self.feed_error
        self.log.append(f"feed {self.clock.now_ms}")
        self.fed.set()

    def close(self, *, stop: bool) -> None:
        self.log.append("stop" if stop else "leave")

    async def next_feed(self) -> None:
        self.fed.clear()
        await asyncio.wait_for(self.fed.wait(), LIMIT_S)

    async def assert_no_feed(self, ticks: int = 5) -> None:
        """Wait for `ticks` feed intervals of the event loop, and assert that nothing was logged."""
        before = list(self.log)
        for _ in range(ticks):
            done = asyncio.Event()
            asyncio.get_running_loop().call_later(FEED_MS / 1000, done.set)
            await done.wait()
        assert self.log == before


@pytest.fixture
def clock(monkeypatch) -> Clock:
    """A stall of the machine must not make the kill timer end the tests."""
    monkeypatch.setattr("mdcluster.fence.watchdog.kill_timer.FEED_SLACK_MS", 3_600_000)
    return Clock()


@pytest.fixture
async def device(clock: Clock) -> FakeDevice:
    return FakeDevice(clock)


@pytest.fixture
async def watchdog(clock: Clock, device: FakeDevice) -> Watchdog:
    return Watchdog(device.open, FEED_MS, clock)


async def test_it_is_opened_at_the_first_permission_and_fed(
    watchdog: Watchdog, device: FakeDevice
) -> None:
    watchdog.allow(0)
    watchdog.allow(1000)  # the permission expires at the current time
    await device.assert_no_feed()
    assert device.log == []
    watchdog.allow(1001)
    assert device.log == ["open", "feed 1000"]
    await device.next_feed()
    watchdog.close(stop=False)
    assert device.log[-1] == "leave"


async def test_it_is_not_fed_when_the_time_is_over(
    watchdog: Watchdog, device: FakeDevice, clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    watchdog.allow(1500)
    clock.now_ms = 1499
    await device.next_feed()
    clock.now_ms = 1500
    await device.assert_no_feed()
    assert "stopped feeding" in caplog.text
    watchdog.close(stop=False)
    await device.assert_no_feed()


async def test_it_is_fed_at_once_when_the_lease_comes_back(
    watchdog: Watchdog, device: FakeDevice, clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    watchdog.allow(1500)
    clock.now_ms = 1700
    await device.assert_no_feed()
    watchdog.allow(1690)  # an expired permission has no effect
    assert "feed 1700" not in device.log
    watchdog.allow(2000)
    assert device.log[-1] == "feed 1700"
    assert "is fed again" in caplog.text
    watchdog.close(stop=False)


async def test_permission_may_shrink(watchdog: Watchdog, device: FakeDevice) -> None:
    said = []
    for until_ms in (ALWAYS, 900):
        watchdog.allow(until_ms)
        said.append(watchdog.may_disarm)
    assert said == [True, False]
    await device.assert_no_feed()
    watchdog.close(stop=False)


async def test_a_failed_feed_is_logged_and_retried(
    watchdog: Watchdog, device: FakeDevice, caplog: pytest.LogCaptureFixture
) -> None:
    watchdog.allow(ALWAYS)
    device.feed_error = OSError(errno.EIO, "Input/output error")
    await device.assert_no_feed()
    assert "cannot be fed: Input/output error" in caplog.text
    device.feed_error = None
    await device.next_feed()
    watchdog.close(stop=True)
    assert device.log[-1] == "stop"


@pytest.mark.parametrize(("until_ms", "end"), [(ALWAYS, "stop"), (5000, "leave")])
async def test_a_useless_device_is_stopped_only_if_nothing_depends_on_it(
    watchdog: Watchdog, device: FakeDevice, until_ms: int, end: str
) -> None:
    device.fails_set_up = True
    with pytest.raises(WatchdogError):
        watchdog.allow(until_ms)
    assert device.log == ["open", end]
    watchdog.close(stop=False)
    assert device.log == ["open", end]


def test_the_kill_timer_is_armed_only_during_a_feed(clock: Clock) -> None:
    timer = KillTimer(clock)

    def is_armed() -> bool:
        spec = TimerSpec()
        timer._call("timer_gettime", timer._id, spec)
        return any(spec)

    with pytest.raises(InterruptedError), timer.before(clock.now_ms + 3_600_000) as may_feed:
        assert may_feed and is_armed()
        raise InterruptedError
    assert not is_armed()
    with timer.before(clock.now_ms) as may_feed:
        assert not may_feed and not is_armed()
    timer.close()


def test_without_a_watchdog_nothing_happens() -> None:
    nothing = wd.configured_watchdog(None, Timing())
    assert isinstance(nothing, NoWatchdog)
    nothing.allow(ALWAYS)
    nothing.close(stop=True)


def test_a_missing_device_is_reported(tmp_path: Path) -> None:
    with pytest.raises(WatchdogError, match=r"watchdog .*/none: No such file.*softdog"):
        wd.configured_watchdog(tmp_path / "none", Timing(watchdog_ms=10_000))
    with pytest.raises(WatchdogError, match="not a character device"):
        wd.configured_watchdog(tmp_path, Timing(watchdog_ms=10_000))


# --- the watchdog device's ioctls --------------------------------------------------------------

USABLE_OPTIONS = wd.WDIOF_SETTIMEOUT | wd.WDIOF_MAGICCLOSE | wd.WDIOF_KEEPALIVEPING


def fake_ioctl(
    asked: list[int], options: int = USABLE_OPTIONS, timeout_s: int | None = None
) -> Callable[[int, int, bytes], bytes]:
    """Return a fake watchdog `ioctl`. If `timeout_s` is given, the timeout cannot be changed."""
    state = {"timeout_s": timeout_s if timeout_s is not None else 60}

    def ioctl(fd: int, request: int, argument: bytes) -> bytes:
        if request == WDIOC_GETPRETIMEOUT:
            raise OSError(errno.ENOTTY, "Inappropriate ioctl for device")
        asked.append(request)
        if request == wd.WDIOC_GETSUPPORT:
            assert len(argument) == wd.WATCHDOG_INFO.size == 40
            return wd.WATCHDOG_INFO.pack(options, 1, b"Test Watchdog")
        if request == wd.WDIOC_SETTIMEOUT and timeout_s is None:
            (state["timeout_s"],) = wd.TIMEOUT_ARGUMENT.unpack(argument)
        if request == wd.WDIOC_KEEPALIVE:
            return argument
        return wd.TIMEOUT_ARGUMENT.pack(state["timeout_s"])

    return ioctl


def opened(tmp_path: Path, ioctl: Callable[[int, int, bytes], bytes]) -> WatchdogDevice:
    path = tmp_path / "watchdog"
    path.touch()
    return WatchdogDevice(path, 10, ioctl)


def test_the_timeout_is_set_and_read_back(tmp_path: Path) -> None:
    asked: list[int] = []
    device = opened(tmp_path, fake_ioctl(asked))
    assert asked == []
    device.set_up()
    device.feed()
    assert asked == [
        wd.WDIOC_GETSUPPORT,
        wd.WDIOC_SETTIMEOUT,
        wd.WDIOC_GETTIMEOUT,
        wd.WDIOC_KEEPALIVE,
    ]
    device.close(stop=True)
    assert (tmp_path / "watchdog").read_bytes() == b"V"


class PretimeoutDriver:
    """The ioctls of a driver that begins like hpwdt, with 30 s and a pretimeout of 9 s."""

    def __init__(self, *, derives: bool = False, on_clear: str = "obeys") -> None:
        self.timeout_s, self.pretimeout_s = 30, 9
        self.derives, self.on_clear = derives, on_clear
        self.least_until_panic_s = 21

    def __call__(self, fd: int, request: int, argument: bytes) -> bytes:
        if request == wd.WDIOC_GETSUPPORT:
            return wd.WATCHDOG_INFO.pack(USABLE_OPTIONS, 1, b"Test Watchdog")
        (value,) = wd.TIMEOUT_ARGUMENT.unpack(argument)
        if request == wd.WDIOC_SETTIMEOUT:
            self.timeout_s = value
            self.pretimeout_s = value // 2 if self.derives else self.pretimeout_s
        if request == WDIOC_SETPRETIMEOUT and self.on_clear == "refuses":
            raise OSError(errno.EOPNOTSUPP, "Operation not supported")
        if request == WDIOC_SETPRETIMEOUT and self.on_clear == "obeys":
            self.pretimeout_s = value
        self.least_until_panic_s = min(self.least_until_panic_s, self.timeout_s - self.pretimeout_s)
        is_pretimeout = request == WDIOC_GETPRETIMEOUT
        return wd.TIMEOUT_ARGUMENT.pack(self.pretimeout_s if is_pretimeout else self.timeout_s)


def test_the_pretimeout_is_cleared_before_the_timeout_shrinks(tmp_path, caplog) -> None:
    driver = PretimeoutDriver()
    opened(tmp_path, driver).set_up()
    assert (driver.pretimeout_s, driver.least_until_panic_s, caplog.text) == (0, 10, "")


def test_a_pretimeout_that_follows_the_timeout_is_cleared_each_time(tmp_path) -> None:
    driver = PretimeoutDriver(derives=True)
    device = opened(tmp_path, driver)
    device.set_up()
    assert (driver.timeout_s, driver.pretimeout_s) == (10, 0)
    device.extend(60)
    assert (driver.timeout_s, driver.pretimeout_s) == (60, 0)


@pytest.mark.parametrize(("on_clear", "reports"), [("refuses", 1), ("ignores", 1), ("obeys", 0)])
async def test_a_device_that_keeps_its_pretimeout_is_used_and_reported(
    tmp_path, clock, caplog, on_clear, reports
) -> None:
    driver = PretimeoutDriver(on_clear=on_clear)
    watchdog = Watchdog(lambda: opened(tmp_path, driver), FEED_MS, clock)
    watchdog.allow(ALWAYS)
    watchdog.extend(60_000)
    frontend = SimpleNamespace(_core=SimpleNamespace(watchdog=watchdog))
    advice = "".join(one.text for one in await Frontend._watchdog_advice(frontend))
    watchdog.close(stop=False)
    assert driver.timeout_s == 60
    assert caplog.text.count("pretimeout of 9 s") == advice.count("pretimeout of 9 s") == reports


def test_a_watchdog_left_running_gets_no_magic_close(tmp_path: Path) -> None:
    device = opened(tmp_path, fake_ioctl([]))
    device.set_up()
    device.close(stop=False)
    assert (tmp_path / "watchdog").read_bytes() == b""


def test_a_matching_fixed_timeout_is_accepted(tmp_path: Path) -> None:
    asked: list[int] = []
    opened(tmp_path, fake_ioctl(asked, USABLE_OPTIONS & ~wd.WDIOF_SETTIMEOUT, 10)).set_up()
    assert wd.WDIOC_SETTIMEOUT not in asked


@pytest.mark.parametrize(
    ("options", "timeout_s", "why"),
    [
        (
            USABLE_OPTIONS,
            16,
            r"\(Test Watchdog\) has a timeout of 16 s, not of 10 s: set .*= 16000",
        ),
        (USABLE_OPTIONS & ~wd.WDIOF_MAGICCLOSE, None, "stops when the process that feeds it dies"),
        (USABLE_OPTIONS | wd.WDIOF_ALARMONLY, None, "does not reset the host"),
        (USABLE_OPTIONS & ~wd.WDIOF_KEEPALIVEPING, None, "cannot be fed"),
    ],
)
def test_an_unsuitable_watchdog_is_refused(
    tmp_path: Path, options: int, timeout_s: int | None, why: str
) -> None:
    with pytest.raises(WatchdogError, match=why):
        opened(tmp_path, fake_ioctl([], options, timeout_s)).set_up()


def test_a_device_that_is_not_a_watchdog_is_refused(tmp_path: Path) -> None:
    device = WatchdogDevice(Path("/dev/null"), 10)
    with pytest.raises(WatchdogError, match="it is not a watchdog"):
        device.set_up()
    device.close(stop=False)
    with pytest.raises(WatchdogError, match="cannot be opened: No such file"):
        WatchdogDevice(tmp_path / "none", 10)


def test_the_numbers_are_those_of_the_kernel() -> None:
    """`ioc` follows `_IOC` in asm-generic/ioctl.h, which packs direction, size, type and number."""

    def ioc(direction: int, number: int, size: int) -> int:
        return direction << 30 | size << 16 | ord("W") << 8 | number

    assert ioc(2, 0, 40) == wd.WDIOC_GETSUPPORT
    assert ioc(2, 5, 4) == wd.WDIOC_KEEPALIVE
    assert ioc(3, 6, 4) == wd.WDIOC_SETTIMEOUT
    assert ioc(2, 7, 4) == wd.WDIOC_GETTIMEOUT
    assert ioc(3, 8, 4) == WDIOC_SETPRETIMEOUT
    assert ioc(2, 9, 4) == WDIOC_GETPRETIMEOUT


def test_the_descriptor_is_not_inheritable(tmp_path: Path) -> None:
    """Child processes must not inherit the descriptor, so the daemon's exit closes the device."""
    device = opened(tmp_path, fake_ioctl([]))
    (fd,) = [
        int(x) for x in os.listdir("/proc/self/fd") if _refers_to(int(x), tmp_path / "watchdog")
    ]
    assert not os.get_inheritable(fd)
    device.close(stop=False)


def _refers_to(fd: int, path: Path) -> bool:
    try:
        return os.path.samestat(os.fstat(fd), path.stat())
    except OSError:
        return False


def test_ipmi_watchdog_advertises_nothing_and_works(tmp_path, monkeypatch):
    timeout = [wd.TIMEOUT_ARGUMENT.pack(60)]

    def ioctl(fd, request, data):
        if request == wd.WDIOC_SETTIMEOUT:
            timeout[0] = data
        return (
            wd.WATCHDOG_INFO.pack(0, 1, b"IPMI") if request == wd.WDIOC_GETSUPPORT else timeout[0]
        )

    monkeypatch.setattr(wd, "IPMI_ACTION", tmp_path / "action")
    (tmp_path / "device").touch()
    device = WatchdogDevice(tmp_path / "device", 10, ioctl)
    wd.IPMI_ACTION.write_text("reset\n")
    device.set_up()
    assert timeout == [wd.TIMEOUT_ARGUMENT.pack(10)]
    wd.IPMI_ACTION.write_text("none\n")
    with pytest.raises(WatchdogError, match="does not reset the host"):
        device.set_up()
    device.close(stop=False)
