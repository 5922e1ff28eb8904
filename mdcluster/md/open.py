"""Construction of the driver that `[driver] kind` selects, and of the node's boot ID."""

import uuid
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from mdcluster.config.errors import ConfigError
from mdcluster.config.settings import Settings
from mdcluster.core.model.ids import Incarnation
from mdcluster.host.blockdev import DiskIdentity
from mdcluster.host.boot import BOOT_ID_FILE
from mdcluster.md.driver import Driver
from mdcluster.md.embedded.driver import EmbeddedDriver
from mdcluster.md.kernel.driver.driver import KernelDriver
from mdcluster.md.kernel.error_gates.gates import ErrorGates
from mdcluster.md.kernel.error_gates.state import GatePolicy
from mdcluster.md.results import DriverError
from mdcluster.write_gate import GateCheck

_UUID_VERSION_INDEX = 14


@dataclass(frozen=True, slots=True)
class OpenedDriver:
    driver: Driver
    boot_id: str
    has_error_gates: bool = False


def open_driver(
    settings: Settings,
    gate_check: GateCheck,
    is_only_daemon: Callable[[], bool],
    before_write: Callable[[str, DiskIdentity], None],
) -> OpenedDriver:
    """Create the configured driver, without starting or taking over any array.

    Only `EmbeddedDriver` uses `is_only_daemon` and `before_write`. Its arrays end with the process,
    so each process is a new incarnation. With the kernel driver, an incarnation lasts until reboot.
    Raise ConfigError if a directory cannot be created, or DriverError if the driver is unavailable.
    """
    if settings.driver.kind == "kernel":
        return _open_kernel(settings, gate_check)
    driver = EmbeddedDriver(
        _make_private_dir(settings.paths.nbd_dir, "nbd_dir"),
        gate_check,
        write_deadline_ms=settings.timing.write_deadline_ms,
        is_only_daemon=is_only_daemon,
        before_write=before_write,
    )
    return OpenedDriver(driver, _embedded_boot_id())


def _embedded_boot_id() -> str:
    """Return a random version 8 UUID, which can be told from a kernel boot ID (version 4)."""
    text = str(uuid.uuid4())
    return f"{text[:_UUID_VERSION_INDEX]}8{text[_UUID_VERSION_INDEX + 1 :]}"


def may_lose_bits(incarnation: Incarnation) -> bool:  # whether its bitmap can miss a write
    """Whether this incarnation may have used the kernel driver, whose bitmap can miss a write.

    The UUID version of the boot ID shows the driver, even for a host that was never heard from.
    """
    return incarnation.boot_id[_UUID_VERSION_INDEX : _UUID_VERSION_INDEX + 1] != "8"


def _open_kernel(settings: Settings, gate_check: GateCheck) -> OpenedDriver:
    policy = GatePolicy(settings.policy.path_retry_ms, settings.policy.no_path == "queue")
    driver = KernelDriver(
        gate_check,
        write_deadline_ms=settings.timing.write_deadline_ms,
        suspend_deadline_ms=settings.timing.hold_deadline_ms,
        takeover_dir=settings.paths.run_dir,
        gates=ErrorGates(policy),
    )
    return OpenedDriver(driver, kernel_boot_id(), has_error_gates=True)


def kernel_boot_id(path: Path = BOOT_ID_FILE) -> str:
    try:
        return str(uuid.UUID(path.read_text(encoding="ascii").strip()))
    except (OSError, ValueError) as error:
        raise DriverError(f"{path}: the boot id of this kernel cannot be read: {error}") from None


def _make_private_dir(path: Path, key: str) -> Path:
    """Create a directory with mode 0700, since the NBD sockets in it give access to the arrays."""
    try:
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise ConfigError(
            f"cannot create directory {path}: {error.strerror}; check [paths] {key}"
        ) from None
    return path
