"""The kernel's iSCSI target in one guest, and a cluster on its LUNs that fences by reservations."""

from tests.vm.cluster.caches import SET_CACHE
from tests.vm.cluster.harness import SLOW_RESYNC, TIMEOUT_S, VmCluster
from tests.vm.lab import Guest, Lab

IQN = "iqn.2026-01.test.lab"
CONFIG = "/sys/kernel/config/target"
EXPORT = f"""{SET_CACHE}
modprobe -a configfs target_core_mod target_core_iblock iscsi_target_mod
mountpoint -q /sys/kernel/config || mount -t configfs none /sys/kernel/config
group={CONFIG}/iscsi/{IQN}:disks/tpgt_1
mkdir -p /etc/target/pr /var/target/pr $group/np/0.0.0.0:3260
lun=0
for disk; do
    store={CONFIG}/core/iblock_0/$disk
    mkdir -p $store $group/lun/lun_$lun
    set_cache 'write through' /dev/mapper/$disk
    echo udev_path=/dev/mapper/$disk >$store/control
    echo 1 >$store/enable
    echo abc$lun >$store/wwn/vpd_unit_serial
    if [ "$BRAND" ]; then
        echo $BRAND | tee $store/wwn/vendor_id >$store/wwn/product_id
        echo 0xabc >$store/wwn/company_id
    fi
    ln -s $store $group/lun/lun_$lun/disk
    for node in $0; do
        acl=$group/acls/{IQN}:$node
        mkdir -p $acl/lun_$lun
        ln -s $group/lun/lun_$lun $acl/lun_$lun/disk
    done
    lun=$((lun + 1))
done
echo 0 >$group/attrib/authentication
echo 1 >$group/enable
"""
LOG_IN = f"""
modprobe -a iscsi_tcp sd_mod
iscsistart -i {IQN}:$LAB_GUEST -t {IQN}:disks -g 1 -a $0
mkdir -p /dev/mapper
lun=0
for disk; do
    until name=$(ls /sys/class/scsi_disk/*:$lun/device/block); do sleep 0.5; done
    ln -s /dev/$name /dev/mapper/$disk
    lun=$((lun + 1))
done
"""


class IscsiCluster(VmCluster):
    """A cluster of all guests but the last, which is the target. The disk `quorum` is a witness."""

    def __init__(self, lab: Lab, brand: str = "") -> None:
        """`brand` replaces the target's names, as in an appliance."""
        self.target = lab.guests[-1]
        settings = f'{SLOW_RESYNC}[quorum]\ndisk = "/dev/mapper/quorum"\n'
        super().__init__(lab.without(self.target.name), settings)
        nodes = " ".join(guest.name for guest in self.lab.guests)
        export = ["sh", "-ec", EXPORT, nodes, *self.target.disks]
        self.target.run(export, timeout_s=TIMEOUT_S, env={"BRAND": brand})

    def _fencing(self) -> str:
        return '[fence]\nreservations = ["/dev/mapper/d?"]\n'

    def log_in(self, guest: Guest) -> None:
        guest.run(
            ["sh", "-ec", LOG_IN, self.target.address, *self.target.disks], timeout_s=TIMEOUT_S
        )

    def reconnect(self, guest: Guest) -> None:
        """Start iscsid, which restores dropped sessions and resends their commands."""
        guest.write_text("/etc/iscsi/initiatorname.iscsi", f"InitiatorName={IQN}:{guest.name}\n")
        guest.spawn("iscsid", "mkdir -p /run/lock/iscsi; exec iscsid --foreground")

    def registered(self, disk: str) -> list[str]:
        """Return the nodes that have a key registered on this disk, according to the target."""
        keys = self._state(disk, "res_pr_registered_i_pts")
        return [guest.name for guest in self.lab.guests if f"{IQN}:{guest.name}" in keys]

    def is_reserved(self, disk: str) -> bool:
        return "Type: Exclusive Access, All Registrants" in self._state(disk, "res_pr_type")

    def _state(self, disk: str, attribute: str) -> str:
        return self.target.read_text(f"{CONFIG}/core/iblock_0/{disk}/pr/{attribute}")
