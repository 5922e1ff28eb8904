"""Stock Debian kernels, downloaded and unpacked into a cache; nothing is installed.

>>> kernel = obtain("6.1")
>>> kernel.image
PosixPath('/var/cache/mdcluster-vm/linux-image-6.1.0-56-amd64/boot/vmlinuz-6.1.0-56-amd64')
"""

import fcntl
import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.vm.lab.errors import LabError

SERIES = ("6.1", "6.12")
"""Debian 12's default kernel, and the newer kernel in its security archive."""
NEWEST = "7"
"""The kernel series of Debian 13's backports. It is used only on request."""
PACKAGE_PATTERNS = {
    "6.1": re.compile(r"linux-image-6\.1\.\d+-\d+-amd64"),
    "6.12": re.compile(r"linux-image-6\.12\.\d+\+deb12-amd64"),
    NEWEST: re.compile(r"linux-image-7\.\d+\.\d+\+deb13-amd64"),
}
"""Package names of the signed standard kernels, which excludes -cloud, -rt, -unsigned and -dbg."""
SPLIT_PACKAGES = {NEWEST: ("linux-binary", "linux-modules", "linux-base")}
"""The packages that replace the single linux-image package in newer series."""
BACKPORTS = (
    "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg]"
    " http://deb.debian.org/debian trixie-backports main\n"
)
UML_PACKAGE = "user-mode-linux"
CLOUD_PACKAGE = "linux-image-cloud-amd64"
TOOLS_PATH = f"{os.environ.get('PATH', '')}:/usr/sbin:/sbin"
DOWNLOAD_LIMIT_S = 600.0
AS_ROOT = ("-o", "APT::Sandbox::User=root")


@dataclass(frozen=True, slots=True)
class Kernel:
    """An unpacked kernel package."""

    series: str
    root: Path

    @property
    def version(self) -> str:
        """The kernel release, as printed by `uname -r`."""
        return self.root.name.removeprefix("linux-image-")

    @property
    def image(self) -> Path:
        beside_modules = self.modules / "vmlinuz"
        if beside_modules.exists():
            return beside_modules
        return self.root / "boot" / f"vmlinuz-{self.version}"

    @property
    def modules(self) -> Path:
        return self.root / "lib" / "modules" / self.version


class UmlKernel(Kernel):
    """User-Mode Linux: Debian's kernel source built as an ordinary program."""

    @property
    def version(self) -> str:
        return next((self.root / "lib/modules").iterdir()).name

    @property
    def image(self) -> Path:
        return self.root / "usr/bin/linux.uml"


def obtain_uml(series: str) -> Kernel:
    """Return User-Mode Linux of this series, and download it if it is not cached."""
    with locked_cache() as cache:
        kernel = UmlKernel(series, cache / UML_PACKAGE)
        if not kernel.root.exists():
            building = Path(tempfile.mkdtemp(prefix=".building-", dir=cache))
            run_tool("apt-get", *AS_ROOT, "download", "-qq", UML_PACKAGE, cwd=building)
            unpacked = building / UML_PACKAGE
            run_tool("dpkg", "-x", str(next(building.glob("*.deb"))), str(unpacked))
            (unpacked / "usr/lib/uml").rename(unpacked / "lib")
            run_tool("depmod", "-b", str(unpacked), UmlKernel(series, unpacked).version)
            unpacked.rename(kernel.root)
            shutil.rmtree(building)
    if not kernel.version.startswith(f"{series}."):
        raise LabError(f"User-Mode Linux is {kernel.version} here; use QEMU for {series}")
    return kernel


def obtain_cloud() -> Kernel:
    """Return Debian's kernel for virtual machines, which boots fastest under emulation."""
    with locked_cache() as cache:
        if not (roots := sorted(cache.glob("linux-image-*-cloud-amd64"))):
            depends = run_tool("apt-cache", "depends", CLOUD_PACKAGE)
            package = re.findall(r"Depends: (linux-image-\S+)", depends)[0]
            _unpack(package, ("linux-image",), (), cache)
            roots = [cache / package]
    return Kernel("cloud", roots[-1])


def cache_dir() -> Path:
    """Return the folder that keeps kernels and initramfs archives between runs."""
    common = "/var/cache" if os.geteuid() == 0 else "~/.cache"
    return Path(os.environ.get("MDCLUSTER_VM_CACHE", f"{common}/mdcluster-vm")).expanduser()


@contextmanager
def locked_cache() -> Iterator[Path]:
    """Lock the cache folder and yield it, after removing the leftovers of interrupted builds."""
    cache = cache_dir()
    cache.mkdir(parents=True, exist_ok=True)
    with (cache / ".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        for leftover in cache.glob(".building-*"):
            shutil.rmtree(leftover, ignore_errors=True)
        yield cache


def obtain(series: str, *, newest: bool = False) -> Kernel:
    """Return a kernel of this series. `newest` checks the archive even if a kernel is cached."""
    if series not in PACKAGE_PATTERNS:
        raise LabError(f"no kernel series {series!r}; there are {', '.join(PACKAGE_PATTERNS)}")
    if not newest and (found := _cached(series)):
        return found

    with locked_cache() as cache:
        if not newest and (found := _cached(series)):
            return found  # Another process downloaded it while we waited for the lock.
        archive = _apt_options(series, cache)
        package = _package_name(series, archive)
        if not (cache / package).exists():
            _unpack(package, SPLIT_PACKAGES.get(series, ("linux-image",)), archive, cache)
        return Kernel(series, cache / package)


def _cached(series: str) -> Kernel | None:
    cache = cache_dir()
    names = [path.name for path in cache.glob("linux-image-*")] if cache.is_dir() else []
    matching = [name for name in names if PACKAGE_PATTERNS[series].fullmatch(name)]
    return Kernel(series, cache / max(matching, key=_version_key)) if matching else None


def _version_key(package: str) -> list[int]:
    return [int(part) for part in re.findall(r"\d+", package)]


def _apt_options(series: str, cache: Path) -> tuple[str, ...]:
    """Return the apt options that select Debian 13's backports for `NEWEST`, and none otherwise."""
    if series != NEWEST:
        return ()
    lists, sources = cache / "apt-lists", cache / "backports.list"
    (lists / "partial").mkdir(parents=True, exist_ok=True)
    sources.write_text(BACKPORTS)
    places = (
        f"Dir::Etc::sourcelist={sources}",
        "Dir::Etc::sourceparts=/nonexistent",
        f"Dir::State::lists={lists}",
        f"Dir::Cache::pkgcache={lists}/packages",
        f"Dir::Cache::srcpkgcache={lists}/sources",
    )
    return tuple(word for place in places for word in ("-o", place))


def _package_name(series: str, archive: tuple[str, ...]) -> str:
    """Return the name of the archive's newest package of this series."""
    for update_first in (False, True):
        if update_first:
            run_tool("apt-get", *archive, *AS_ROOT, "update", "-qq")
        listed = run_tool("apt-cache", *archive, "pkgnames", f"linux-image-{series}.").split()
        names = [name for name in listed if PACKAGE_PATTERNS[series].fullmatch(name)]
        for name in sorted(names, key=_version_key, reverse=True):
            if _is_available(name, archive):
                return name
    raise LabError(f"no package of a kernel {series} in the archives that apt knows")


def _is_available(package: str, archive: tuple[str, ...]) -> bool:
    """Return whether the package exists. apt also lists names that only dependencies mention."""
    policy = run_tool("apt-cache", *archive, "policy", package)
    return re.search(r"Candidate: (?!\(none\))\S", policy) is not None


def _unpack(package: str, parts: tuple[str, ...], archive: tuple[str, ...], cache: Path) -> None:
    """Download and unpack a kernel, then rename it into place so that it is never seen partial."""
    building = Path(tempfile.mkdtemp(prefix=".building-", dir=cache))
    version = package.removeprefix("linux-image-")
    names = [f"{part}-{version}" for part in parts]
    run_tool("apt-get", *archive, *AS_ROOT, "download", "-qq", *names, cwd=building)
    unpacked = building / package
    for file in building.glob("*.deb"):
        run_tool("dpkg", "-x", str(file), str(unpacked))
    if (unpacked / "usr/lib").is_dir():  # Newer packages keep the modules under /usr.
        (unpacked / "usr/lib").rename(unpacked / "lib")
    run_tool("depmod", "-b", str(unpacked), version)
    unpacked.chmod(0o755)
    unpacked.rename(cache / package)
    shutil.rmtree(building)


def run_tool(*command: str, cwd: Path | None = None) -> str:
    try:
        done = subprocess.run(
            command,
            cwd=cwd,
            env={**os.environ, "PATH": TOOLS_PATH, "LC_ALL": "C"},
            capture_output=True,
            text=True,
            timeout=DOWNLOAD_LIMIT_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise LabError(f"{' '.join(command)}: {error}") from error
    if done.returncode:
        raise LabError(f"{' '.join(command)}: {done.stderr.strip() or done.stdout.strip()}")
    return done.stdout
