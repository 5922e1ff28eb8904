"""Debian 13's user space for guests, built once by debootstrap in the cache. That needs root."""

import hashlib
import subprocess
import tempfile
from pathlib import Path

from tests.vm.lab.kernels import cache_dir

SYSTEM = "systemd-sysv,dbus,udev,kmod,procps,iproute2,e2fsprogs,openssh-server,mdadm,dmsetup"
LIBRARIES = "blinker", "msgpack", "prometheus-client", "rich", "tenacity", "tomlkit", "zmq"
PACKAGES = ",".join((SYSTEM, *(f"python3-{name}" for name in LIBRARIES)))
MIRROR = "http://deb.debian.org/debian"


def obtain_root() -> Path:
    root = cache_dir() / f"debian13-{hashlib.sha256(PACKAGES.encode()).hexdigest()[:8]}"
    if not root.exists():
        with tempfile.TemporaryDirectory(prefix=".debian13-", dir=root.parent) as folder:
            building = Path(folder, "root")
            options = "--variant=minbase", f"--include={PACKAGES}", "trixie", building, MIRROR
            # Its mounts of /proc and /sys end with the namespace, even if it is killed.
            subprocess.run(["unshare", "--mount", "/usr/sbin/debootstrap", *options], check=True)
            building.rename(root)
    return root
