"""The programs that the suites need, as `COMMAND:DEBIAN-PACKAGE`."""

import subprocess
from pathlib import Path

QUICK = "mdadm:mdadm nbdinfo:libnbd-bin strace:strace man:man-db cpio:cpio"
EXTENDED = f"""{QUICK} qemu-io:qemu-utils fence_dummy:fence-agents etcd:etcd-server
    etcdctl:etcd-client openssl:openssl promtool:prometheus ocf-tester:resource-agents
    xmllint:libxml2-utils"""
PACKAGING = "dh:debhelper g++:build-essential"
UML = """busybox:busybox-static depmod:kmod dmsetup:dmsetup mke2fs:e2fsprogs setpriv:util-linux
    mdadm:mdadm udevadm:udev fence_dummy:fence-agents cc:gcc gencat:libc6-dev"""
QEMU = f"""{UML} qemu-system-x86_64:qemu-system-x86 systemctl:systemd mkfs.ocfs2:ocfs2-tools
    /usr/lib/ocf/resource.d/heartbeat/Raid1:resource-agents iscsistart:open-iscsi tgtd:tgt"""
MD_CLUSTER = "corosync:corosync dlm_controld:dlm-controld"
NEIGHBOURS = f"""{MD_CLUSTER} multipathd:multipath-tools lvm:lvm2 lvmlockd:lvm2-lockd
    mkfs.gfs2:gfs2-utils cryptsetup:cryptsetup-bin pacemakerd:pacemaker pcs:pcs
    crm_resource:pacemaker-cli-utils /lib/systemd/system/libvirtd.service:libvirt-daemon-system
    virsh:libvirt-clients sshd:openssh-server lintian:lintian sg_persist:sg3-utils
    debootstrap:debootstrap pg_createcluster:postgresql mkinitramfs:initramfs-tools-core"""

_LIBRARIES = "blinker msgpack prometheus_client rich setuptools tenacity tomlkit wheel zmq"
_DIST_PACKAGES = "/usr/lib/python3/dist-packages"
EARLIER_PACKAGES = f"{_DIST_PACKAGES}/installer:pybuild-plugin-pyproject " + " ".join(
    f"{_DIST_PACKAGES}/{name}:python3-{name.replace('_', '-')}" for name in _LIBRARIES.split()
)
"""The upgrade tests build and install the packages of releases that use Debian's Python."""


def install(tools):
    """Install the missing tools, or name them and exit."""
    script = Path(__file__).with_name("need-tools.sh")
    if subprocess.call([script, *dict.fromkeys(tools.split())]):
        raise SystemExit(1)
