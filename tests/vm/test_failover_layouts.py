"""A failover has the same mounts and the same files on every host, also after it has changed.

`MDCLUSTER_VM_SEED` chooses the layouts.
"""

import json
import os
import random
import shlex

import pytest

from tests.vm.cluster import database, layouts
from tests.vm.cluster.installed import InstalledCluster, installed_lab_args
from tests.vm.cluster.recipes import LIMIT_S, shell
from tests.vm.lab.packages import add_packages

LAB = installed_lab_args(360, count=4) | {"append": database.LAB["append"]}
pytestmark = pytest.mark.kernel("6.12")
CREATE = "mdcadm --create /dev/md/{} -R -l1 -n2 --assume-clean --exclusive /dev/mapper/d{}"
UNITS = {
    "app.service": "[Service]\nWorkingDirectory=/srv/a\nExecStart=sleep infinity",
    "bad.service": "[Service]\nExecStart=sh -c 'sleep 1; echo no such setting; exit 3'",
    "job.service": "[Service]\nType=oneshot\nExecStart=sh -c 'hostname >>/srv/a/jobs'",
    "job.timer": "[Timer]\nOnCalendar=*:*:0/4\nAccuracySec=1",
    "mail.path": "[Path]\nPathChanged=/srv/a/mail\nUnit=job.service",
    "echo.socket": "[Socket]\nListenStream=127.0.0.1:7007\nAccept=yes",
    "echo@.service": "[Service]\nStandardInput=socket\nExecStart=cat /srv/a/file -",
}
VOLUMES = """
mdcadm --activate data; wipefs -qa /dev/md_data; vgcreate -qy vg /dev/md_data
for name in a b; do lvcreate -qy -n $name -L16M vg; mkfs.ext4 -qF /dev/vg/$name; done
mount -m /dev/vg/a /srv/a; echo hello >/srv/a/file
mdcadm --failover data --mount=auto --unit=app
"""
SNAPSHOT = "lvcreate -qy -s -n copy -L8M vg/a; mount -m /dev/vg/copy /srv/copy"


def contents(guest):
    return shell(guest, layouts.TABLE), shell(guest, layouts.FILES)


def notes(guest):
    """Return the forecast's notes on differences from the record, each with its commands."""
    found = json.loads(guest.run("mdcadm --what-if --json", check=False, timeout_s=LIMIT_S).out)
    return [one for one in found["notes"] if one["cause"] == "unrecorded"]


def cure(hosts, guest, about):
    hosts.until(lambda: notes(guest), "the difference is found")
    (note,) = notes(guest)
    assert about in note["reason"]
    (command,) = note["cures"][0]["commands"]
    shell(guest, shlex.join(command))
    hosts.until(lambda: not notes(guest), "the difference is gone")


def move_layout(hosts, first, second, layout, mount):
    shell(first, f"mdcadm --activate data\n{layout.script}")
    before = contents(first)
    assert len(before[0].splitlines()) >= len(layout.points)
    said = shell(second, f"mdcadm --failover data --mount='{mount}' --no-reboot")
    assert "does not move" not in said
    shell(first, f"mdcadm --failover-move data {second.name}")
    assert contents(second) == before
    assert not notes(second)
    shell(first, "mdcadm --failover-remove data")
    assert hosts.each(layouts.TABLE) == ["", ""]
    hosts.each(f"rm -rf {' '.join(layouts.TOPS)}")


def change_units(hosts, guest):
    shell(guest, "mdcadm --failover data --unit=app,job.timer,mail.path,echo.socket")
    hosts.wait_for(guest, "test $(wc -l </srv/a/jobs) -gt 1")
    said = shell(guest, "mdcadm --failover data --unit=app,bad", code=1)
    assert "is undone" in said and "bad.service" in said
    shell(guest, "systemctl is-active job.timer echo.socket")
    assert "job.timer" in hosts.detail().failover.units


def change_mounts(hosts, guest):
    shell(guest, f"{SNAPSHOT}; mount -m /dev/vg/b /srv/b; mount -o remount,nosuid /srv/a")
    cure(hosts, guest, "/srv/b")
    assert [one.mount_point for one in hosts.detail().failover.mapped] == ["/srv/a", "/srv/b"]
    shell(guest, "umount /srv/copy; lvremove -qy vg/copy")
    user = guest.spawn("user", "cd /srv/b; exec sleep infinity")
    assert "busy" in shell(guest, "mdcadm --failover data --drop-mount=/srv/b", code=1)
    user.kill()
    shell(guest, "mdcadm --failover data --drop-mount=/srv/b; ! mountpoint -q /srv/b")


def spread(hosts, guest, other):
    shell(guest, CREATE.format("more", "[34]"))
    shell(guest, "vgextend vg /dev/md_more; lvextend -L+8M vg/a /dev/md_more")
    hosts.until(lambda: notes(guest), "the difference is found")
    assert "array more" in shell(guest, f"mdcadm --failover-move data {other.name}", code=1)
    cure(hosts, guest, "the array more")


@pytest.fixture
def hosts(lab):
    hosts = InstalledCluster(lab)
    for guest in lab.guests:
        add_packages(guest, "lvm2", "xfsprogs", "btrfs-progs", "fdisk")
        for name, text in UNITS.items():
            guest.write_text(f"/etc/systemd/system/{name}", f"{text}\n")
    hosts.install()
    hosts.each("systemctl daemon-reload; systemctl start dm-event.socket")
    shell(lab["node1"], CREATE.format("data", "[12]"))
    return hosts


def test_the_next_host_has_what_the_first_had(lab, hosts):
    first, second = lab.guests
    print("seed", seed := os.environ.get("MDCLUSTER_VM_SEED") or random.randrange(10**6))
    rng = random.Random(f"layouts {seed}")
    for kind in (*layouts.KINDS, *rng.sample(layouts.KINDS, 1)):
        layout = layouts.draw(rng, kind)
        move_layout(hosts, first, second, layout, rng.choice(["auto", *layout.points]))


def test_a_running_failover_changes_and_then_moves(lab, hosts):
    first, second = lab.guests
    shell(first, VOLUMES)
    server = shell(first, "systemctl show -P MainPID app")
    change_units(hosts, first)
    change_mounts(hosts, first)
    spread(hosts, first, second)
    assert shell(first, "systemctl show -P MainPID app") == server

    options = "mdcadm --failover data --mount=/srv/a --mount-options="
    assert "restart" in shell(first, f"{options}nodev --dry-run")
    assert "cannot mount /srv/a" in shell(first, f"{options}no-such-option", code=1)
    shell(first, f"{options}nodev; systemctl is-active app")

    client = first.spawn("client", ["bash", "-c", "exec cat </dev/tcp/127.0.0.1/7007"])
    hosts.until(lambda: "hello" in client.output(), "the socket answers")
    shell(first, f"mdcadm --failover-move data {second.name}")
    shell(first, "systemctl is-active job.timer mail.path echo.socket", code=3)
    shell(first, "systemctl start job", code=1)
    shell(second, "head -1 </dev/tcp/127.0.0.1/7007 | grep hello; findmnt /srv/a | grep nodev")
    hosts.wait_for(second, f"grep {second.name} /srv/a/jobs")

    second.run("systemd-run sh -c 'sleep 1; systemctl poweroff'")
    second.wait_dead(LIMIT_S)
    assert "ordering cycle" not in second.machine.console.read_text(errors="replace")
    hosts.wait_for(first, "systemctl is-active job.timer")
    assert not hosts.fenced()
