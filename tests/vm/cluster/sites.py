"""A cluster on two sites. Each site is one guest with a host and an iSCSI box, so the network
between the guests is the link between the sites. Both sites reach the quorum disk."""

from itertools import permutations

from mdcluster.witness.initialize import initialize
from tests.vm.cluster.caches import SET_CACHE
from tests.vm.cluster.harness import TIMEOUT_S, VmCluster
from tests.vm.cluster.iscsi import CONFIG, IQN

DISK_AT = {"node1": "d1", "node2": "d2"}
SITE_OF = {"node1": "east", "node2": "west"}
SITES = '[sites]\neast = ["/dev/mapper/d1"]\nwest = ["/dev/mapper/d2"]\n'
ATTACH = {name: (f"{disk}:box", "quorum") for name, disk in DISK_AT.items()}
"""A box's backing disk is `/dev/mapper/box`. Hosts reach the members only by iSCSI."""
EXPORT = f"""{SET_CACHE}
modprobe -a configfs target_core_mod target_core_iblock iscsi_target_mod iscsi_tcp sd_mod raid1
mount -t configfs none /sys/kernel/config
store={CONFIG}/core/iblock_0/$0
group={CONFIG}/iscsi/{IQN}:$0/tpgt_1
ip addr add $1/24 dev eth0
mkdir -p /run/lock/iscsi /etc/target/pr /var/target/pr
mkdir -p $store $group/lun/lun_0 $group/np/0.0.0.0:3260
set_cache 'write through' /dev/mapper/box
echo udev_path=/dev/mapper/box >$store/control
echo 1 >$store/enable
echo $0 >$store/wwn/vpd_unit_serial
ln -s $store $group/lun/lun_0/disk
echo 0 >$group/attrib/authentication
for node in node1 node2; do
    acl=$group/acls/{IQN}:$node
    mkdir -p $acl/lun_0
    ln -s $group/lun/lun_0 $acl/lun_0/disk
done
echo 1 >$group/enable
"""
LOG_IN = f"""
iscsiadm -m node -o new -T {IQN}:$0 -p $1
until iscsiadm -m node -T {IQN}:$0 --login; do sleep 0.5; done
session=$(dirname $(grep -l :$0 /sys/class/iscsi_session/*/targetname))
until name=$(ls $session/device/target*/*/block) && test -b /dev/$name; do sleep 0.3; done
ln -s /dev/$name /dev/mapper/$0
"""
# Requests to a silent box fail after 4 to 6 s, as `docs/recipes/MULTIPATH.md` recommends.
ISCSID_CONF = """\
node.conn[0].timeo.noop_out_interval = 2
node.conn[0].timeo.noop_out_timeout = 2
node.conn[0].timeo.login_timeout = 5
node.session.timeo.replacement_timeout = 2
node.session.reopen_max = 0
"""
# A single script keeps round trips to the guest from lengthening the outage.
OUTAGE = """
table=$(dmsetup table box)
dmsetup load box --table "0 $1 error"
dmsetup resume --noflush --nolockfs box
sleep $0 &
dmsetup load box --table "$table"
wait
dmsetup resume --noflush --nolockfs box
"""


class TwoSiteCluster(VmCluster):
    """`fencing` is "agent", "watchdog" or "reservations". `named` puts sites in the settings."""

    def __init__(self, lab, fencing="agent", *, named=False):
        settings = '[quorum]\ndisk = "/dev/mapper/quorum"\n' + SITES * named
        watchdog_ms = 10_000 * (fencing == "watchdog")
        driver = 'members = ["/dev/mapper/d?"]\n'
        super().__init__(lab, settings, driver=driver, watchdog_ms=watchdog_ms)
        self.fencing, self.named = fencing, named

    def _options(self, name):
        return f" site={SITE_OF[name]}" * self.named

    def _fencing(self):
        reservations = '[fence]\nreservations = ["/dev/mapper/d?"]\n'
        return reservations if self.fencing == "reservations" else super()._fencing()

    def storage_link(self, *, up):
        """Cut or restore each host's route to the remote box. Other traffic is unaffected."""
        for name, other in permutations(DISK_AT):
            self.lab[name].run(
                f"ip route {'del' if up else 'add'} blackhole {self._box_address(other)}"
            )

    def _box_address(self, name):
        network, _, host = self.lab[name].address.rpartition(".")
        return f"{network}.{int(host) + 100}"

    def written_sectors(self, site):
        """Return the number of sectors written to this site's box since it was powered on."""
        number = "$(stat -L -c %Hr:%Lr /dev/mapper/box)"
        return int(self.lab[site].run(f"cat /sys/dev/block/{number}/stat").out.split()[6])

    def start_all(self):
        initialize(str(self.image("quorum")))
        self.lab.each(self.export)
        self.lab.each(self.log_in)
        writer = super().start_all()
        self.until_all_vote()
        return writer

    def until_all_vote(self):
        self.until(
            lambda: all(self.status(name).quorum.alive == 3 for name in DISK_AT), "three votes"
        )

    def boot_and_start(self, *names):
        for name in names:
            self.lab[name].boot()
            self.export(self.lab[name])
            self.log_in(self.lab[name])
        self.start(*names)

    def export(self, guest):
        words = DISK_AT[guest.name], self._box_address(guest.name)
        guest.run(["sh", "-ec", EXPORT, *words], timeout_s=TIMEOUT_S)

    def log_in(self, guest):
        guest.write_text("/etc/iscsi/iscsid.conf", ISCSID_CONF)
        guest.write_text("/etc/iscsi/initiatorname.iscsi", f"InitiatorName={IQN}:{guest.name}\n")
        guest.spawn("iscsid", "exec iscsid --foreground")
        for name, disk in DISK_AT.items():
            guest.run(["sh", "-ec", LOG_IN, disk, self._box_address(name)], timeout_s=TIMEOUT_S)

    def reaches(self, host, site):
        """Whether the host's session with the site's box is up. If it is down, I/O fails."""
        return self._scsi_attribute(host, site, "state") == "running"

    def errors(self, host, site):
        """Return the number of failed SCSI commands from the host to the site's box."""
        return int(self._scsi_attribute(host, site, "ioerr_cnt"), 16)

    def _scsi_attribute(self, host, site, attribute):
        number = f"$(stat -L -c %Hr:%Lr /dev/mapper/{DISK_AT[site]})"
        return self.lab[host].run(f"cat /sys/dev/block/{number}/device/{attribute}").out.strip()

    def outage(self, guest, seconds):
        """Make this guest's box fail every request for `seconds`."""
        sectors = guest.disks[DISK_AT[guest.name]].sectors
        guest.run(["sh", "-ec", OUTAGE, str(seconds), str(sectors)], timeout_s=seconds + TIMEOUT_S)
