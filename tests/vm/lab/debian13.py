"""Debian 13's user space for guests, built once by debootstrap in the cache. That needs root."""

import hashlib
import subprocess
import tempfile
from pathlib import Path

from tests.vm.lab.kernels import cache_dir

# apt installs the packages, since debootstrap resolves no virtual ones. No service may start here.
BUILD = r"""
export PATH=/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive LC_ALL=C
debootstrap --variant=minbase trixie "$0" http://deb.debian.org/debian
printf '#!/bin/sh\nexit 101\n' | install /dev/stdin "$0/usr/sbin/policy-rc.d"
cp /etc/hosts "$0/etc/"
# With this file in place, mdadm's package does not scan the host's disks.
install -D -m 644 /dev/null "$0/etc/mdadm/mdadm.conf"; echo 'MAILADDR root' >"$_"
chroot "$0" apt-get install -y --no-install-recommends -o Dpkg::Options::=--force-unsafe-io \
    systemd-sysv dbus udev kmod procps iproute2 e2fsprogs openssh-server mdadm dmsetup \
    python3-{blinker,msgpack,prometheus-client,rich,tenacity,tomlkit,zmq}
"""


def obtain_root() -> Path:
    root = cache_dir() / f"debian13-{hashlib.sha256(BUILD.encode()).hexdigest()[:8]}"
    if not root.exists():
        with tempfile.TemporaryDirectory(prefix=".debian13-", dir=root.parent) as folder:
            building = Path(folder, "root")
            # debootstrap's mounts of /proc and /sys end with the namespace, even if it is killed.
            subprocess.run(["unshare", "--mount", "bash", "-ec", BUILD, building], check=True)
            building.rename(root)
    return root
