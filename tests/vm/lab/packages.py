"""Debian packages for guests only, which would start servers or scan disks on the host."""

import re
import shutil
import tempfile
from pathlib import Path

from tests.vm.lab.guest import Guest
from tests.vm.lab.kernels import AS_ROOT, locked_cache, run_tool

UNNEEDED = [f"--exclude=./usr/share/{name}" for name in ("doc", "locale", "man")]


def add_packages(guest: Guest, *names: str) -> None:
    """Give the guest the files of these packages. Their installation scripts do not run."""
    archive = _archive(names, guest.root)
    unpack = f"tar -C / --keep-directory-symlink --skip-old-files -xf {archive}"
    guest.run(f"{unpack} && udevadm control --reload", timeout_s=300)


def _apt(root: Path | None) -> tuple[str, ...]:
    """Return the apt-get that knows the sources and the installed packages of this system."""
    if root is None:
        return ("apt-get",)
    return "apt-get", "-o", f"Dir={root}", "-o", f"Dir::State::status={root}/var/lib/dpkg/status"


def _archive(names: tuple[str, ...], root: Path | None) -> Path:
    apt, prefix = _apt(root), f"{root.name}-" if root else ""
    with locked_cache() as cache:
        if not (archive := cache / f"{prefix}{'+'.join(names)}.tar").exists():
            building = Path(tempfile.mkdtemp(prefix=".building-", dir=cache))
            plan = run_tool(*apt, "--simulate", "--no-install-recommends", "install", *names)
            needed = {*names, *re.findall(r"^Inst (\S+)", plan, re.M)}
            run_tool(*apt, *AS_ROOT, "download", "-qq", *needed, cwd=building)
            for file in building.glob("*.deb"):
                run_tool("dpkg", "-x", file.name, "tree", cwd=building)
            run_tool("tar", "-C", "tree", *UNNEEDED, "-cf", "tar", ".", cwd=building)
            (building / "tar").rename(archive)
            shutil.rmtree(building)
        return archive
