"""Debian packages for guests only, which would start servers or scan disks on the host."""

import re
import shutil
import tempfile
from pathlib import Path

from tests.vm.lab.guest import Guest
from tests.vm.lab.kernels import AS_ROOT, locked_cache, run_tool


def add_packages(guest: Guest, *names: str) -> None:
    """Give the guest the files of these packages. Their installation scripts do not run."""
    unpack = f"tar -C / --keep-directory-symlink --skip-old-files -xf {_archive(names)}"
    guest.run(f"{unpack} && udevadm control --reload", timeout_s=300)


def _archive(names: tuple[str, ...]) -> Path:
    with locked_cache() as cache:
        if not (archive := cache / f"{'+'.join(names)}.tar").exists():
            building = Path(tempfile.mkdtemp(prefix=".building-", dir=cache))
            plan = run_tool("apt-get", "--simulate", "--no-install-recommends", "install", *names)
            needed = {*names, *re.findall(r"^Inst (\S+)", plan, re.M)}
            run_tool("apt-get", *AS_ROOT, "download", "-qq", *needed, cwd=building)
            for file in building.glob("*.deb"):
                run_tool("dpkg", "-x", file.name, "tree", cwd=building)
            run_tool("tar", "-C", "tree", "--exclude=./usr/share", "-cf", "tar", ".", cwd=building)
            (building / "tar").rename(archive)
            shutil.rmtree(building)
        return archive
