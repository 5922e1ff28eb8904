"""Two installed hosts with libvirt, and the nested guests web and db on one volume group.

Both guests run `counter.s`. Their serial ports lead to their host's console, so the test keeps
their acknowledgements through a power cut or a cut network. The guest db also has a TPM, and a
flash chip for UEFI variables. Its firmware is SeaBIOS nevertheless, which boots far faster.
"""

import time
from contextlib import suppress

from mdcluster.failover.guests.libvirt.domain import GuestError
from mdcluster.failover.guests.pool.bundles import decode
from tests.vm.cluster import counter
from tests.vm.cluster.installed import InstalledCluster, installed_lab_args
from tests.vm.cluster.recipes import LIMIT_S, shell
from tests.vm.lab.packages import add_packages

LAB = installed_lab_args(48)
PORTS = {"web": 7001, "db": 7002, "mail": 7003, "dns": 7004}
NAMES = ("web", "db")
"""The guests of `Hypervisors`. The others belong to `three_hosts.py`."""
PACKAGES = (
    *("libvirt-daemon-system", "libvirt-clients", "qemu-system-x86"),
    *("swtpm-tools", "openssh-server", "lvm2"),
)
VARIABLES = "/var/lib/libvirt/qemu/nvram/db_VARS.fd"
TPM_STATE = "/var/lib/libvirt/swtpm/*/tpm2/tpm2-00.permall"

# This replaces the packages' installation scripts. libvirt would spend seconds on probing the
# second emulator, and swtpm on certificates. User-Mode Linux has no firmware with a host UUID.
# The filter spares libvirt 9 several hundred monitor commands at each start, which take 12 s here.
LIBVIRT = """
systemd-sysusers --inline 'g kvm' 'g libvirt' 'u libvirt-qemu 64055' 'u tss -' 'u sshd -'
install -d -o libvirt-qemu -g libvirt-qemu /var/lib/libvirt/qemu
rm -f /usr/bin/qemu-system-i386 /etc/init.d/libvirt* /etc/init.d/ssh
echo 'create_certs_tool = /usr/bin/fake-certs' >/etc/swtpm_setup.conf
install /dev/stdin /usr/bin/fake-certs <<'END'
#!/bin/sh
until [ "$1" = --dir ]; do shift; done
echo "certificate $(cat /proc/sys/kernel/random/uuid)" | tee "$2/ek.cert" >"$2/platform.cert"
END
echo 'host_uuid_source = "machine-id"' >>/etc/libvirt/libvirtd.conf
truncate -s 128K /usr/share/seabios/blank_VARS.fd
if grep -q ^12 /etc/debian_version; then
    echo 'capability_filters = ["cpu-unavailable-features"]' >>/etc/libvirt/qemu.conf
else
    ln -sf xtables-nft-multi /usr/sbin/iptables
fi
"""
# Every login would run the host's .bashrc, which can take seconds.
SSH = """
rm -rf /root/.bashrc /root/.ssh /etc/ssh/ssh_host_*; mkdir -m 700 /root/.ssh
ssh-keygen -qt ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key
ssh-keygen -qt ed25519 -N '' -f /root/.ssh/id_ed25519
printf 'StrictHostKeyChecking accept-new\\nKexAlgorithms curve25519-sha256\\n' >/root/.ssh/config
echo 'PermitRootLogin prohibit-password' >/etc/ssh/sshd_config; usermod -p '*' root
"""
START = """
cd /etc/systemd/system
units="$(echo counter-*.socket) virtlogd.socket libvirtd.socket ssh"
systemctl -q enable $units libvirtd libvirt-guests; systemctl try-reload-or-restart dbus
systemctl restart $units; systemctl start --no-block libvirtd libvirt-guests
"""
# QEMU sends each byte as a datagram, and the shell reads single bytes.
RELAY = """
cd /etc/systemd/system
printf '[Socket]\\nListenDatagram=127.0.0.1:{port}\\n[Install]\\nWantedBy=sockets.target\\n' \
    >counter-{name}.socket
cat >counter-{name}.service <<'END'
[Service]
ExecStart=sh -c 'while read -r line; do echo counter {name} "$$line" >/dev/console; done'
StandardInput=socket
StandardOutput=null
Nice=-10
END
"""
DOMAIN = """<domain type='qemu'>
<name>{name}</name><memory unit='MiB'>32</memory>
<os><type arch='x86_64' machine='pc'>hvm</type>{firmware}</os><features><acpi/></features>
<devices>
{disk}<target dev='hda' bus='ide'/></disk>
<serial type='udp'><source mode='connect' host='127.0.0.1' service='{port}'/></serial>
<controller type='usb' model='none'/><memballoon model='none'/>{tpm}
</devices>
</domain>"""
VOLUME = "<disk type='block'><driver name='qemu' type='raw' cache='none'/><source dev='{}'/>"
IMAGE = "<disk type='file'><driver name='qemu' type='qcow2'/><source file='{}'/>"
FIRMWARE = f"""<loader readonly='yes' type='pflash'>/usr/share/seabios/bios-256k.bin</loader>
<nvram template='/usr/share/seabios/blank_VARS.fd'>{VARIABLES}</nvram>"""
TPM = "<tpm model='tpm-tis'><backend type='emulator' version='2.0'/></tpm>"
POOL = """
mdcadm --create /dev/md/pool -R -l1 -n2 --assume-clean --exclusive /dev/mapper/d[12]
vgcreate -q guests /dev/md_pool
for name in web db; do lvcreate -q -n $name -L4M guests; done
"""
WRITE_VARIABLES = f"head -c 128K /dev/urandom | install -D -m 600 /dev/stdin {VARIABLES}"


def disk_of(name):
    return f"/dev/guests/{name}"


def _define(host, name, disk):
    firmware, tpm = (FIRMWARE, TPM) if name == "db" else ("", "")
    xml = DOMAIN.format(name=name, disk=disk, port=PORTS[name], firmware=firmware, tpm=tpm)
    host.write_text(f"/root/{name}.xml", xml)
    shell(host, f"virsh define /root/{name}.xml")


def define_on_volume(host, name):
    host.write_direct(disk_of(name), 0, counter.boot_sector().ljust(4096, b"\0"))
    _define(host, name, VOLUME.format(disk_of(name)))


def define_on_image(host, name):
    image = f"/var/lib/libvirt/images/{name}.qcow2"
    add_packages(host, "qemu-utils")
    host.write_bytes("/root/disk", counter.boot_sector().ljust(4096, b"\0"))
    shell(host, f"qemu-img convert -f raw -O qcow2 /root/disk {image}")
    _define(host, name, IMAGE.format(image))


def migration(name, target, options):
    return (
        f"virsh migrate --live --persistent --p2p {options} {name} qemu+ssh://{target.name}/system"
    )


def stored_definitions(host, name):
    """Return the guest's definitions that this host has read from the guest area, as one text."""
    uuid, found = shell(host, f"virsh domuuid {name}").strip(), ""
    for path in host.run("ls /run/mdcluster/failover-*/bundles/*").out.split():
        with suppress(GuestError):  # It belongs to another guest.
            found += decode(host.read_bytes(path), uuid).xml
    return found


def install_libvirt(lab):
    """Install libvirt and LVM on all hosts, and let root log in from each host to the others."""

    def install(host):
        add_packages(host, *PACKAGES)
        relays = "".join(RELAY.format(name=name, port=port) for name, port in PORTS.items())
        host.run(["bash", "-ec", relays + LIBVIRT + SSH + START], timeout_s=LIMIT_S)
        return host.read_text("/root/.ssh/id_ed25519.pub")

    keys = "".join(lab.each(install))
    lab.each(lambda host: host.write_text("/root/.ssh/authorized_keys", keys))


class Hypervisors(InstalledCluster):
    """After `install`, node1 has the array, and runs both guests without a failover."""

    def __init__(self, lab):
        super().__init__(lab)
        self.recorder = counter.Recorder({host.name: host.machine.console for host in lab.guests})

    def install(self):
        self.install_hosts()
        first = self.lab["node1"]
        shell(first, POOL)
        for name in NAMES:
            define_on_volume(first, name)
        self.start_guests(first)

    def install_hosts(self):
        install_libvirt(self.lab)
        self.install_daemons()

    def install_daemons(self):
        self.use_keys()
        super().install()
        self.each("systemctl start libvirt-guests")  # This waits for the start that has begun.

    def start_guests(self, host):
        shell(host, WRITE_VARIABLES + "".join(f"; virsh start {name}" for name in NAMES))
        self.until_counting(host)
        self.each("sync -f /")

    def close(self):
        self.recorder.close()

    def share_pool(self, host):
        """Activate the volumes on a second host, for a migration by hand."""
        shell(host, "mdcadm --activate --migrate /dev/md/pool; vgchange -ay guests")

    def identity(self, host):
        """Return db's variables, and the certificate in its TPM. Blank ones would differ."""
        certificate = host.run(f"grep -aoh -m1 'certificate [0-9a-f-]\\{{36\\}}' {TPM_STATE}").out
        return host.read_bytes(VARIABLES), certificate

    def until_counting(self, host, names=NAMES):
        """Wait until each guest has acknowledged three more writes on this host."""
        since_s = time.monotonic()

        def counted(name):
            lines = self.lines_since(name, since_s)
            return [(line.host, line.kind) for line in lines].count((host.name, "W")) >= 3

        self.until(lambda: all(map(counted, names)), f"{names} count on {host.name}", LIMIT_S)

    def lines_since(self, name, since_s):
        return [line for line in self.recorder.lines(name) if line.at_s > since_s]

    def starts_since(self, since_s):
        """Return the guest and the host of each boot. A live migration causes none."""
        lines = ((name, line) for name in PORTS for line in self.lines_since(name, since_s))
        return [(name, line.host) for name, line in lines if line.kind == "S"]

    def longest_pause_s(self, since_s, names=NAMES):
        return max(counter.longest_pause_s(self.recorder.lines(name), since_s) for name in names)

    def violations(self, host, name):
        lines = self.recorder.lines(name)
        stored = counter.stored_number(host.read_direct(disk_of(name), 0, 4096))
        return counter.violations(lines, stored)

    def verify(self, host):
        """Both guests count on this host, no write is lost, and no guest has ever run twice."""
        self.until_counting(host)
        assert {name: self.violations(host, name) for name in NAMES} == {"web": [], "db": []}

    def slow_migrations(self, host, names=NAMES):
        """Make the next migration of each guest from this host take at least 4 s."""
        shell(host, "; ".join(f"virsh migrate-setspeed {name} 1" for name in names))

    def until_migrating(self, host, name):
        """Wait until the guest's memory is being copied from this host."""
        job = f"virsh domjobinfo {name} | grep -E 'Memory processed: +[0-9.]+ MiB'"
        self.until(lambda: host.run(job, check=False).ok, f"{name} is leaving {host.name}", LIMIT_S)
