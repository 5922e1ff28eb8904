"""Debian 13's user space for guests, built once by debootstrap in the cache. That needs root."""

import hashlib
import os
import subprocess
import tempfile
from pathlib import Path

from tests.vm.lab.errors import LabError
from tests.vm.lab.kernels import cache_dir

# apt installs the packages, since debootstrap resolves no virtual ones. No service may start here.
BUILD = r"""
export PATH=/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive LC_ALL=C
debootstrap --variant=minbase trixie "$0" http://deb.debian.org/debian
printf '#!/bin/sh\nexit 101\n' | install /dev/stdin "$0/usr/sbin/policy-rc.d"
cp /etc/hosts "$0/etc/"
# With this file in place, mdadm's package does not scan the host's disks.
install -D -m 644 /dev/null "$0/etc/mdadm/mdadm.conf"; echo 'MAILADDR root' >"$_"
install -D -m 644 /dev/null "$0/etc/postgresql-common/createcluster.conf"
echo 'create_main_cluster = false' >"$_"
chroot "$0" apt-get install -y --no-install-recommends -o Dpkg::Options::=--force-unsafe-io \
    systemd-sysv dbus udev kmod procps iproute2 e2fsprogs openssh-server mdadm dmsetup \
    open-iscsi sg3-utils postgresql netbase fdisk xfsprogs systemd-cryptsetup \
    python-is-python3 python3-pexpect
"""


def is_chosen() -> bool:
    """Return whether `MDCLUSTER_VM_DEBIAN` asks for Debian 13 in every lab."""
    if (release := os.environ.get("MDCLUSTER_VM_DEBIAN", "")) not in ("", "13"):
        raise LabError(f"no Debian {release} for guests; choose 13, or nothing for the host's")
    return bool(release)


def obtain_root() -> Path:
    root = cache_dir() / f"debian13-{hashlib.sha256(BUILD.encode()).hexdigest()[:8]}"
    if not root.exists():
        with tempfile.TemporaryDirectory(prefix=".debian13-", dir=root.parent) as folder:
            building = Path(folder, "root")
            # debootstrap's mounts of /proc and /sys end with the namespace, even if it is killed.
            subprocess.run(["unshare", "--mount", "bash", "-ec", BUILD, building], check=True)
            building.rename(root)
    return root
