"""Disk images of the guests: sparse raw files in the lab's folder."""

import os
import subprocess
from dataclasses import dataclass
from pathlib import Path

from tests.vm.lab.errors import LabError
from tests.vm.lab.kernels import TOOLS_PATH

MIB = 1 << 20
PERSIST_MIB = 256


@dataclass(frozen=True, slots=True)
class Disk:
    """A disk that several guests share. The `attach` argument of `Lab` can rename it per guest."""

    name: str
    size_mib: int = 64
    throttle: str = ""

    def __post_init__(self) -> None:
        if not self.name.isalnum() or len(self.name) > 16:
            raise LabError(f"{self.name!r} is no name for a disk: letters and digits, 16 at most")


def make_image(path: Path, size_mib: int) -> None:
    """Create a sparse image of zeros, discarding any previous content."""
    with path.open("wb") as file:
        file.truncate(size_mib * MIB)


def make_persist_image(path: Path) -> None:
    """Create a guest's private ext4 disk, for the files that must survive a power cut."""
    make_image(path, PERSIST_MIB)
    done = subprocess.run(
        ["mke2fs", "-q", "-t", "ext4", "-m", "0", path],
        env={**os.environ, "PATH": TOOLS_PATH},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    if done.returncode:
        raise LabError(f"mke2fs: {done.stderr.strip()}")


def can_bypass_cache(folder: Path) -> bool:
    """Return whether this folder supports O_DIRECT. A tmpfs does not before Linux 6.6."""
    probe = folder / ".direct"
    try:
        os.close(os.open(probe, os.O_CREAT | os.O_RDWR | os.O_DIRECT))
    except OSError:
        return False
    finally:
        probe.unlink(missing_ok=True)
    return True
