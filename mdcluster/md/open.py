"""Which md this host uses, and which life it gives the node: by `[driver] kind` of the settings."""

import uuid
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from mdcluster.config.errors import ConfigError
from mdcluster.config.settings import Settings
from mdcluster.core.model import Life
from mdcluster.md.driver import DriverError, GateCheck, Identity, MdDriver
from mdcluster.md.embedded.driver import EmbeddedDriver
from mdcluster.md.kernel.driver import KernelDriver
from mdcluster.md.kernel.failure import GatePolicy
from mdcluster.md.kernel.gates import Gates, has_multipath

BOOT_ID_FILE = Path("/proc/sys/kernel/random/boot_id")
"""Drawn by the kernel at each boot (random(4))."""
_VERSION_AT = 14
"""Where the text of a UUID has its version."""


@dataclass(frozen=True, slots=True)
class Md:
    """A driver, and the boot id of the life its arrays belong to."""

    driver: MdDriver
    boot_id: str
    gated: bool = False  # whether members get error gates


def open_md(
    settings: Settings,
    gate_check: GateCheck,
    alone: Callable[[], bool] = lambda: True,
    before_write: Callable[[str, Identity], None] | None = None,
) -> Md:
    """The driver that the settings ask for; nothing is assembled, or taken over, yet.

    alone: whether no other daemon runs on this host. before_write: for the embedded driver.

    Arrays of the embedded driver live and die with this process, so each process is a life of
    its own. Those of the kernel live until it is booted again, and so does the life.

    Raises:
        ConfigError: a directory cannot be made.
        DriverError: this host cannot have that driver.
    """
    if settings.driver.kind == "kernel":
        return _open_kernel(settings, gate_check)
    driver = EmbeddedDriver(
        _private(settings.paths.nbd_dir, "nbd_dir"),
        gate_check,
        write_deadline_ms=settings.timing.write_deadline_ms,
        alone=alone,
        before_write=before_write,
    )
    return Md(driver, _embedded_boot_id())


def _embedded_boot_id() -> str:
    """A random UUID of version 8. Those of a kernel have version 4."""
    text = str(uuid.uuid4())
    return f"{text[:_VERSION_AT]}8{text[_VERSION_AT + 1 :]}"


def may_lose_bits(life: Life) -> bool:
    """Whether the life may have used the kernel driver, where writes overtake their bitmap bits.

    Its boot id tells, because a writer has to know this of a host that it never heard from.
    """
    return life.boot_id[_VERSION_AT : _VERSION_AT + 1] != "8"


def _open_kernel(settings: Settings, gate_check: GateCheck) -> Md:
    policy = GatePolicy(settings.policy.path_retry_ms, settings.policy.no_path == "queue")
    gated = settings.driver.error_gate and has_multipath()
    driver = KernelDriver(
        gate_check,
        write_deadline_ms=settings.timing.write_deadline_ms,
        hold_deadline_ms=settings.timing.hold_deadline_ms,
        notes_dir=settings.paths.run_dir,
        gates=Gates(policy, enabled=gated),
    )
    return Md(driver, kernel_boot_id(), gated)


def kernel_boot_id(path: Path = BOOT_ID_FILE) -> str:
    """The boot id of the running kernel, a UUID in lower case. DriverError if there is none."""
    try:
        return str(uuid.UUID(path.read_text(encoding="ascii").strip()))
    except (OSError, ValueError) as error:
        raise DriverError(f"{path}: the boot id of this kernel cannot be read: {error}") from None


def _private(path: Path, key: str) -> Path:
    """Made if need be, for root only: whoever reaches the sockets in it reads the arrays."""
    try:
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise ConfigError(
            f"cannot create directory {path}: {error.strerror}; check [paths] {key}"
        ) from None
    return path
