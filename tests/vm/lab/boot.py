"""The settings that `init.sh` reads from `boot.env` in the guest's folder."""

import compileall
import re
import shlex
import sys
import sysconfig
from collections.abc import Mapping
from pathlib import Path

from tests.vm.lab.kernels import Kernel, cache_dir

CHECKOUT = Path(__file__).resolve().parents[3]
AGENT = CHECKOUT / "tests" / "vm" / "standalone" / "agent.py"


PACKAGES = ("mdcluster", "daemon", "tools", "tests")
UNUSED_IN_GUESTS = re.compile(r"-packages/(mypyc?|pip|setuptools|pygments/lexers)/")


def compile_checkout() -> None:
    """Compile the sources and their libraries to byte code, as an installation does.

    Otherwise an emulated CPU would spend half a minute compiling at every start of a program.
    """
    for package in PACKAGES:
        compileall.compile_dir(CHECKOUT / package, quiet=2)
    compileall.compile_dir(sysconfig.get_path("purelib"), rx=UNUSED_IN_GUESTS, quiet=2)


def address_of(number: int) -> str:
    """Return the fixed IPv4 address of the guest with this number (1 for node1)."""
    return f"10.77.0.{number}"


def mac_of(number: int) -> str:
    return f"52:54:00:4d:44:{number:02x}"


def boot_env(
    number: int,
    nodes: int,
    kernel: Kernel,
    folder: Path,
    disk_names: Mapping[str, str],
    userland: str,
    root: Path | None = None,
) -> str:
    """Return quoted shell assignments. `userland` is "bare", "udev", "systemd" or "installed"."""
    hosts = ["127.0.0.1 localhost"]
    hosts += [f"{address_of(one)} node{one}" for one in range(1, nodes + 1)]
    caches = [cache_dir()] if root else []  # `add_packages` keeps its archives there.
    python, prefix = Path(sys.executable), Path(sys.base_prefix)
    needed = (CHECKOUT, python.parent, prefix.resolve(), folder, *caches)
    aliases = (prefix, Path(sys._base_executable))
    values = {
        "lab_name": f"node{number}",
        "lab_address": address_of(number),
        "lab_hosts": "\n".join(hosts),
        "lab_paths": " ".join(str(path) for path in needed),
        "lab_links": " ".join(f"{path}:{path.resolve()}" for path in aliases),
        "lab_modules": str(kernel.modules),
        "lab_disks": " ".join(f"{disk}:{name}" for disk, name in disk_names.items()),
        "lab_root": str(root or ""),
        "lab_userland": userland,
        "lab_checkout": str(CHECKOUT),
        "lab_path": f"{python.parent}:/usr/sbin:/usr/bin:/sbin:/bin:/run/lab/bin",
        "lab_agent": f"{python} -I -S {AGENT}",
    }
    return "".join(f"{name}={shlex.quote(value)}\n" for name, value in values.items())
