"""An administrator's work on a failover of Linux guests, between three takeovers and a drain.

The guests come from `virt-install`, and AppArmor confines them and libvirtd. The guest efi boots
with UEFI and has a TPM. After each step, no acknowledged write of any disk may be missing.
"""

import shlex
import time
from contextlib import closing

import pytest

from tests.vm.cluster import linux_guests
from tests.vm.cluster.linux_guests import LinuxHypervisors, add_volume, inside, virt_install
from tests.vm.cluster.machines import disk_of
from tests.vm.cluster.recipes import LIMIT_S, shell

LAB = linux_guests.LAB
pytestmark = pytest.mark.kernel("6.1")
RENAMED = "büro (2)"
DISKS = ("web", "efi", "new", "plugged")
STORE_S = 5
"""The time within which a change of a guest must be on the array."""
IMAGES = "/var/lib/libvirt/images"
VARIABLE = "/sys/firmware/efi/efivars/Probe-12345678-1234-1234-1234-123456789abc"
# TPM2_NV_DefineSpace of eight bytes at the index 0x1500016, and TPM2_NV_ReadPublic of that index.
DEFINE_INDEX = (
    "8002 0000002d 0000012a 40000001 00000009 40000009 0000 00 0000"
    "0000 000e 01500016 000b 00020002 0000 0008"
)
READ_INDEX = "8001 0000000e 00000169 01500016"
BEGIN_OVERLAY = f"""
rm -f {IMAGES}/web.overlay
virsh snapshot-create-as web --disk-only --atomic --no-metadata \
    --diskspec vda,file={IMAGES}/web.overlay --diskspec vdb,snapshot=no --diskspec sda,snapshot=no
"""
BACKUP = f"""<domainbackup mode='pull'>
<server name='127.0.0.1' port='10809'/>
<disks><disk name='vda' type='file'><scratch file='{IMAGES}/efi.scratch'/></disk></disks>
</domainbackup>"""


def states(hosts, host):
    return {one.name: one.state for one in hosts.detail("pool", host.name).failover.guests}


def until_states(hosts, host, **wanted):
    hosts.until(lambda: wanted.items() <= states(hosts, host).items(), f"guests are {wanted}")


def defined(host):
    return set(filter(None, shell(host, "virsh list --all --name").splitlines()))


def tpm_succeeds(host, command):
    script = (
        f"echo {command} | xxd -r -p >/request; exec 3<>/dev/tpm0; dd if=/request >&3 2>/dev/null;"
        "dd bs=4096 count=1 <&3 2>/dev/null | xxd -p"
    )
    return inside(host, "efi", script)[12:20] == "00000000"  # the response code


def assert_identity_is_kept(host):
    assert "kept" in inside(host, "efi", f"cat {VARIABLE}") and tpm_succeeds(host, READ_INDEX)


def until_healthy(hosts, host):
    hosts.until(lambda: host.run("mdcadm --cluster --test", check=False).ok, "it is healthy")


def power_cut(hosts, owner):
    """The host's own files are synced, so only the failover's copies depend on `STORE_S`."""
    assert not hosts.denials()
    time.sleep(STORE_S)
    shell(owner, "sync -f /")
    owner.power_cut()


def recover(hosts):
    hosts.power_on()
    hosts.until_in_sync("pool")


def protect(hosts, owner):
    """The guest old is there from the start, although the command does not name it."""
    for name in ("web", "old"):
        virt_install(owner, name)
    hosts.verify(owner, ["web", "old"])
    since_s = time.monotonic()
    shell(owner, "mdcadm --failover pool --guest=web")
    until_states(hosts, owner, web="running", old="running")
    hosts.verify(owner, ["web", "old"])
    assert not hosts.boots_since(since_s)


def delete_a_guest(hosts, owner):
    shell(owner, "virsh destroy old; virsh undefine old")
    hosts.until(lambda: "old" not in states(hosts, owner), "old has left the pool")


def install_more_guests(hosts, owner):
    virt_install(owner, "efi", "--tpm=emulator", uefi=True)
    virt_install(owner, "new", "--noreboot")
    until_states(hosts, owner, new="off")
    shell(owner, f"virsh domrename new {shlex.quote(RENAMED)}; virsh start {shlex.quote(RENAMED)}")
    hosts.verify(owner, ["web", "efi", "new"])
    assert states(hosts, owner) == dict.fromkeys(("web", "efi", RENAMED), "running")


def change_the_running_guests(hosts, owner):
    add_volume(owner, "plugged")
    shell(owner, f"virsh attach-disk web {disk_of('plugged')} vdb --cache none --live")
    hosts.verify(owner, DISKS)
    assert not tpm_succeeds(owner, READ_INDEX) and tpm_succeeds(owner, DEFINE_INDEX)
    inside(owner, "efi", f"printf '\\7\\0\\0\\0kept' >/value; dd if=/value of={VARIABLE}")
    until_healthy(hosts, owner)
    assert "no problems found" in shell(owner, "mdcadm --doctor")


def take_over(hosts, owner, survivor):
    power_cut(hosts, owner)
    hosts.verify(survivor, DISKS)
    assert defined(survivor) == {"web", "efi", RENAMED}
    assert "vdb" not in shell(survivor, "virsh domblklist --inactive web")
    assert_identity_is_kept(survivor)
    recover(hosts)


def terminate_a_qemu(hosts, owner):
    """SIGTERM, as from earlyoom, is no order to leave the guest off."""
    since_s = time.monotonic()
    shell(owner, f"kill $(cat {shlex.quote(f'/run/libvirt/qemu/{RENAMED}.pid')})")
    hosts.until(lambda: hosts.boots_since(since_s), "it is restarted", LIMIT_S)
    hosts.verify(owner, DISKS)
    assert hosts.boots_since(since_s) == {("new", owner.name)}


def assert_move_is_refused(hosts, source, target, cause):
    time.sleep(STORE_S)
    assert cause in shell(source, f"mdcadm --failover-move efi {target.name}", 1)
    assert not shell(target, "virsh list --name").split()
    hosts.verify(source, DISKS)


def refuse_a_local_cd(hosts, source, target):
    image = f"{IMAGES}/tools.iso"
    shell(source, f"truncate -s 2M {image}; virsh change-media efi sda {image} --insert --live")
    assert_move_is_refused(hosts, source, target, image)
    shell(source, "virsh change-media efi sda --eject --live --force")


def refuse_a_backup(hosts, source, target):
    source.write_text("/root/backup.xml", BACKUP)
    shell(source, "virsh backup-begin efi /root/backup.xml")
    assert_move_is_refused(hosts, source, target, "backup")
    assert "Backup" in shell(source, "virsh domjobinfo efi; virsh domjobabort efi")


def leave_an_overlay(hosts, owner):
    """libvirt does not delete the overlay of a finished backup."""
    shell(owner, BEGIN_OVERLAY)
    hosts.verify(owner, DISKS)
    shell(owner, "virsh blockcommit web vda --active --pivot --wait; sync -f /")


def drain(hosts, source, target):
    since_s = time.monotonic()
    hosts.avoid_dirty_tracking(source)
    shell(source, f"mdcadm --drain {source.name}", limit_s=2 * LIMIT_S)
    hosts.verify(target, DISKS)
    assert not hosts.boots_since(since_s)
    assert_identity_is_kept(target)
    shell(source, f"mdcadm --undrain {source.name}")
    until_healthy(hosts, target)


def take_over_during_a_backup(hosts, owner, survivor):
    """The survivor has an older overlay of the same name, and must not start web on it."""
    shell(owner, BEGIN_OVERLAY)
    hosts.verify(owner, DISKS)
    since_s = time.monotonic()
    power_cut(hosts, owner)
    hosts.verify(survivor, ["efi", "new"])
    assert "web.overlay" in shell(survivor, "mdcadm --cluster")
    assert "web.overlay" in shell(survivor, "virsh start web || mdcadm --detail pool")
    assert ("web", survivor.name) not in hosts.boots_since(since_s)

    recover(hosts)
    shell(survivor, f"mdcadm --failover-move pool {owner.name} --cold", limit_s=2 * LIMIT_S)
    hosts.verify(owner, DISKS)


def take_over_after_an_absence(hosts, owner, standby):
    """The standby boots alone, and has missed an edit and the move of a disk to another volume.

    That move also ends web's overlay. AppArmor forbids a commit, since web has started on it.
    """
    assert not hosts.denials()
    shell(standby, "systemd-run sh -c 'sleep 1; systemctl poweroff'")
    standby.wait_dead(LIMIT_S)
    shell(owner, "virsh desc efi --config edited alone; lvcreate -qy -n copy -L4M guests")
    options = "--blockdev --reuse-external --format raw --transient-job --wait --pivot"
    shell(owner, f"virsh blockcopy web vda {disk_of('copy')} {options}")
    hosts.verify(owner, DISKS)
    power_cut(hosts, owner)
    standby.boot()
    hosts.verify(standby, DISKS)
    assert "edited alone" in shell(standby, "virsh desc efi --config")
    assert disk_of("copy") in shell(standby, "virsh domblklist web")
    assert_identity_is_kept(standby)
    recover(hosts)


def test_the_pool_follows_libvirt(lab):
    first, second = lab.guests
    with closing(LinuxHypervisors(lab)) as hosts:
        hosts.install()
        protect(hosts, first)
        delete_a_guest(hosts, first)
        install_more_guests(hosts, first)
        change_the_running_guests(hosts, first)
        take_over(hosts, first, second)

        terminate_a_qemu(hosts, second)
        refuse_a_local_cd(hosts, second, first)
        refuse_a_backup(hosts, second, first)
        leave_an_overlay(hosts, second)
        drain(hosts, second, first)

        take_over_during_a_backup(hosts, first, second)
        take_over_after_an_absence(hosts, first, second)
        assert not hosts.denials()
        hosts.shut_down()
