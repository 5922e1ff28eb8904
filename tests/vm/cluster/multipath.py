"""Two storage boxes with two iSCSI portals each, and nodes that run iscsid and multipathd."""

from collections.abc import Mapping
from itertools import pairwise

from tests.vm.cluster.caches import SET_CACHE
from tests.vm.cluster.gates import GATE_PREFIX
from tests.vm.cluster.harness import TIMEOUT_S, VmCluster
from tests.vm.cluster.iscsi import CONFIG, IQN
from tests.vm.lab import Guest, Lab
from tests.vm.lab.accelerator import uses_uml

PORTALS = {"d1": ("10.77.0.111", "10.77.0.112"), "d2": ("10.77.0.121", "10.77.0.122")}
EXPORT = f"""{SET_CACHE}
modprobe -a configfs target_core_mod target_core_iblock iscsi_target_mod
mountpoint -q /sys/kernel/config || mount -t configfs none /sys/kernel/config
store={CONFIG}/core/iblock_0/$0
group={CONFIG}/iscsi/{IQN}:$0/tpgt_1
mkdir -p $store $group/lun/lun_0 /etc/target/pr /var/target/pr
set_cache 'write through' /dev/mapper/$0
echo udev_path=/dev/mapper/$0 >$store/control
echo 1 >$store/enable
echo $0 >$store/wwn/vpd_unit_serial
ln -s $store $group/lun/lun_0/disk
for portal; do
    ip addr add $portal/32 dev lo
    mkdir $group/np/$portal:3260
done
echo 0 >$group/attrib/authentication
for node in node1 node2; do
    acl=$group/acls/{IQN}:$node
    mkdir -p $acl/lun_0
    ln -s $group/lun/lun_0 $acl/lun_0/disk
done
echo 1 >$group/enable
"""
# `docs/recipes/MULTIPATH.md` recommends these two files.
ISCSID_CONF = """\
node.conn[0].timeo.noop_out_interval = 2
node.conn[0].timeo.noop_out_timeout = 2
node.session.timeo.replacement_timeout = 2
"""
MULTIPATH_CONF = """\
defaults {
    find_multipaths greedy
    polling_interval 2
    max_polling_interval 4
}
overrides {
    path_grouping_policy multibus
    path_checker tur
    fast_io_fail_tmo 2
    no_path_retry fail
}
"""
ALIAS = "multipath {{\n wwid 36001405{0:0<25}\n alias {0}\n}}\n"


class MultipathCluster(VmCluster):
    """A cluster of all guests but the last, which simulates both boxes with one disk each."""

    iscsid_conf, multipath_conf = ISCSID_CONF, MULTIPATH_CONF

    def __init__(self, lab: Lab, settings="") -> None:
        self.target = lab.guests[-1]
        super().__init__(lab.without(self.target.name), settings)
        for disk, portals in PORTALS.items():
            self.target.run(["sh", "-ec", EXPORT, disk, *portals], timeout_s=TIMEOUT_S)

    def configure(self, guest: Guest, *, timing: Mapping[str, int] | None = None) -> None:
        super().configure(guest, timing=timing)
        path = "/etc/mdcluster.toml"
        text = guest.read_text(path).replace("[policy]\n", "[policy]\nauto_re_add = true\n")
        guest.write_text(path, text)

    def log_in(self, guest: Guest) -> None:
        aliases = "".join(map(ALIAS.format, PORTALS))
        guest.write_text(
            "/etc/multipath.conf", f"{self.multipath_conf}multipaths {{\n{aliases}}}\n"
        )
        guest.write_text("/etc/iscsi/iscsid.conf", self.iscsid_conf)
        guest.write_text("/etc/iscsi/initiatorname.iscsi", f"InitiatorName={IQN}:{guest.name}\n")
        modules = "iscsi_tcp sd_mod dm_multipath dm_service_time"
        modules += "" if uses_uml() else " scsi_dh_alua"
        guest.run(f"mkdir -p /run/lock/iscsi; modprobe -a {modules}", timeout_s=TIMEOUT_S)
        guest.spawn("iscsid", "exec iscsid --foreground")
        guest.spawn("multipathd", "exec multipathd -d >/run/multipathd.log 2>&1")
        discover = f"iscsiadm -m discovery -t sendtargets -p {PORTALS['d1'][0]}"
        self.until(lambda: guest.run(discover, check=False).ok, "discovery")
        guest.run(f"iscsiadm -m discovery -t sendtargets -p {PORTALS['d2'][0]}")
        guest.run("iscsiadm -m node --login", timeout_s=TIMEOUT_S)

    def members(self, array: str = "data", via: str = "") -> dict[str, str]:
        """Return the states by multipath alias, even if the daemon uses `/dev/disk/by-id` links."""
        found = super().members(array, via).items()
        return {name.removeprefix("dm-uuid-mpath-36001405").rstrip("0"): s for name, s in found}

    def unplug(self, *portals: str) -> None:
        """Make the portals drop packets silently, without resetting any connection."""
        self.target.run("; ".join(f"ip addr del {one}/32 dev lo" for one in portals))

    def plug(self, *portals: str) -> None:
        self.target.run("; ".join(f"ip addr add {one}/32 dev lo" for one in portals))

    def until_paths(self, **wanted: int) -> float:
        """Wait until every node has the wanted number of active paths to each disk."""

        def active(guest: Guest) -> dict[str, int]:
            lines = guest.run("sleep 0.5; dmsetup status --target multipath").out.splitlines()
            maps = (line for line in lines if not line.startswith(GATE_PREFIX))
            return {line.split(":")[0]: _active_paths(line.split()) for line in maps}

        return self.until(
            lambda: all(active(guest) == wanted for guest in self.lab.guests), f"paths {wanted}"
        )

    def path_logs(self) -> str:
        show = "multipath -ll; tail -n 25 /run/multipathd.log; dmesg | tail -n 30"
        return "\n".join(guest.run(show, check=False).out for guest in self.lab.guests)


def _active_paths(status: list[str]) -> int:
    """Count active paths. In `dmsetup status`, each is MAJOR:MINOR followed by A (F if failed)."""
    return sum(":" in one and state == "A" for one, state in pairwise(status))
