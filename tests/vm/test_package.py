"""The Debian package under systemd: install, mount, reinstall under load, reboot, purge."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from mdcluster import hostfiles
from tests.vm.cluster.host_files import FSTAB
from tests.vm.lab import Disk

LAB = {"nodes": 1, "disks": (Disk("d1", 24), Disk("d2", 24)), "memory_mib": 1024, "systemd": True}
pytestmark = pytest.mark.kernel("6.1")

UNITS = "mdclusterd mdcluster-monitor mdcluster-check.timer"
MAIN_PID = "systemctl show --value -p MainPID mdclusterd"
AGENT = "OCF_RESKEY_array=data /usr/lib/ocf/resource.d/mdcluster/array"
PLAIN_HOST = (
    "rm -f /etc/clusterips /etc/mdcluster.toml /usr/sbin/policy-rc.d /var/lib/man-db/auto-update"
)
LOAD = """
set -e; n=0
until [ -e /run/enough ]; do
    n=$((n + 1)); echo $n >>/srv/data/log; sync /srv/data/log; sleep 0.5
done
seq $n >/persist/acknowledged
"""
# A guest's root file system is in memory, so an archive saves the installed files for the reboot.
SAVE_ROOT = """
{
    dpkg -L mdcluster | while read -r path; do [ ! -f "$path" ] || echo "$path"; done
    find /etc/systemd/system /var/lib/systemd /etc/rc?.d -name '*mdcluster*'
    ls /etc/libvirt/hooks/qemu.d/mdcluster
    ls /etc/clusterips /etc/fstab /var/lib/dpkg/status /var/lib/dpkg/info/mdcluster.*
} | tar -cPf /persist/root.tar -T -
"""


class Host:
    """A guest's shell, without the checkout and its virtual environment."""

    def __init__(self, guest):
        self.guest = guest

    def __call__(self, command, code=0, timeout_s=180):
        done = self.guest.run(
            f"set -e; cd /; PATH=/usr/sbin:/usr/bin; {command}", timeout_s=timeout_s, check=False
        )
        print(f"{done.took_s:.0f} s: {command}\n{done.out}{done.err}")
        assert done.rc == code, self.guest.run("journalctl -n 60 --no-pager").out
        return done.out + done.err

    def wait_healthy(self):
        self("until mdcadm --cluster --test >/dev/null; do sleep 1; done", timeout_s=90)


def test_lintian_and_the_links_of_the_manual(package, tmp_path, kernel):
    subprocess.run(["lintian", "--allow-root", "--fail-on=error", package], check=True)
    subprocess.run(["dpkg-deb", "--extract", package, tmp_path], check=True)
    links = [
        page.parent / link
        for page in tmp_path.rglob("*.md")
        for link in re.findall(r"\]\((?!https?:)([^)#]+)", page.read_text())
    ]
    assert links and [link for link in links if not link.exists()] == []


def test_life_cycle(package, lab):
    host = Host(lab["node1"])
    host.guest.write_bytes("/tmp/mdcluster.deb", package.read_bytes())
    install(host)
    use_shipped_files(host)
    reinstall_under_load(host)
    reboot(host)
    purge(host)


def install(host):
    python = Path(sys.executable).resolve()
    hidden = f"unshare -m sh -c 'mount --bind /dev/null {python}; dpkg -i /tmp/mdcluster.deb'"
    assert f" at {python}, as on" in host(f"{PLAIN_HOST}; {hidden}", code=1)
    host("test ! -e /usr/lib/mdcluster; dpkg -i /tmp/mdcluster.deb")
    host("PYTHONVERBOSE=1 mdcadm --version 2>&1 | grep 'tools/.*/mdcadm.*pyc matches'")
    listed = host.guest.run("dpkg -L mdcluster").out.split()
    names = {Path(path).name.removesuffix(".gz") for path in listed}
    assert {target.name for _, target in hostfiles.files_to_install(Path("/"))} <= names
    host(f"test -x /{hostfiles.HOOK}")
    host("systemctl is-active mdclusterd", code=3)
    host(f"echo {host.guest.address} node1 $(mdclusterd --keygen) >/etc/clusterips")
    host("sed -i 's/^#listen/listen/; s/^#members/members/; s/mpath/d/' /etc/mdcluster.toml")
    host(f"mdclusterd --check >/dev/null; systemctl enable --now {UNITS}")
    host.wait_healthy()
    host("mdcadm --create /dev/md/data --level=1 --raid-devices=2 /dev/mapper/d1 /dev/mapper/d2")


def use_shipped_files(host):
    host("systemctl start mdcluster-check.service")
    assert "no mismatches" in host("mdcadm --detail /dev/md/data")
    host("/run/lab/bin/wget -qO- http://127.0.0.1:17947/metrics | grep '^mdcluster_array_last'")
    host(f"{AGENT} stop; {AGENT} monitor", code=7)
    host(f"{AGENT} start; {AGENT} monitor")
    host("DESTDIR=/tmp/initrd verbose=n /usr/share/initramfs-tools/hooks/mdcluster")
    host("test -f /tmp/initrd/lib/udev/rules.d/63-mdcluster.rules -a -x /tmp/initrd/usr/bin/od")


def reinstall_under_load(host):
    host.guest.write_text("/etc/fstab", FSTAB)
    host("mkfs.ext4 -q /dev/md/data; systemctl daemon-reload; systemctl start srv-data.mount")
    pid, load = host(MAIN_PID), host.guest.spawn("load", LOAD)
    assert "restart mdclusterd" in host("dpkg -i /tmp/mdcluster.deb")
    assert "unmount the arrays" in host("dpkg --remove mdcluster", code=1)
    assert host(MAIN_PID) == pid
    host("systemctl stop mdclusterd")
    host(f"OCF_RESKEY_CRM_meta_timeout=1 {AGENT} stop", code=1)  # The array outlives its daemon.
    host("systemctl start mdclusterd")
    host.wait_healthy()
    host("systemctl is-active mdcluster-monitor; touch /run/enough")
    assert load.wait(60) == 0


def reboot(host):
    host(SAVE_ROOT)
    host("sync; echo unsynced >/srv/data/last; systemd-run sh -c 'sleep 1; systemctl reboot'")
    host.guest.wait_dead(150)
    host.guest.restart()
    host(f"{PLAIN_HOST}; tar -xPf /persist/root.tar; udevadm control --reload")
    host(f"systemctl daemon-reload; systemctl start {UNITS} srv-data.mount")
    host("cmp /srv/data/log /persist/acknowledged; wc -l /srv/data/log; grep . /srv/data/last")
    assert "checked within" in host("mdcadm --scheduled-check")


def purge(host):
    host("umount /srv/data; systemctl stop mdclusterd")
    state = "find /etc/clusterips /var/lib/mdcluster -type f -exec md5sum {} +"
    before = host(state)
    host("dpkg --purge mdcluster")
    assert host(state) == before and "journal" in before
    host(f"test ! -e /{hostfiles.HOOK}")
    host("test ! -e /usr/bin/mdcadm -a ! -e /usr/lib/mdcluster")
    assert "active" not in host(f"systemctl is-active {UNITS} || true").split()
    assert host("find /etc/systemd /etc/rc?.d -name '*mdcluster*'") == ""
